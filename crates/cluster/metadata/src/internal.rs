//! The internal topics, each with the settings that its state needs.
//!
//! The controller gives each new topic its settings, refuses to change them, and refuses to delete the topic while
//! it holds state. Front ends refuse to write to one or to trim it.

use std::collections::BTreeMap;

use subjects::service::Mode;

use crate::image::Image;
use crate::image::topic::TopicImage;
use crate::refusal::Refusal;

/// Groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The state of transactions.
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
/// The progress of all queues.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";
/// The sessions and the retained messages of MQTT.
pub const SESSIONS_TOPIC: &str = "__mqtt_state";
/// The states and the reminders of actors.
pub const ACTORS_TOPIC: &str = "__actors";
/// The consents and the notices of all users.
pub const NOTIFY_TOPIC: &str = "__notify";
/// The schema registry.
pub const SCHEMAS_TOPIC: &str = "__schemas";

type Setting = (&'static str, &'static str);
type Overrides = BTreeMap<String, String>;

/// An internal topic and its settings: one row of [`INTERNAL_TOPICS`].
#[derive(Debug)]
pub struct InternalTopic {
    /// Its name.
    pub name: &'static str,
    /// What it holds, for messages.
    holds: &'static str,
    /// Settings that nobody can change, beside [`SYNCED`].
    fixed: &'static [Setting],
    /// Settings that it gets unless its creator has chosen others.
    usual: &'static [Setting],
}

const SYNCED: Setting = ("durability", "fsync");
const COMPACTED: Setting = ("cleanup.policy", "compact");
/// Unclean elections are off. No internal topic may switch them on for itself. The two topics that do not list this setting
/// follow the broker's default, as in Kafka.
const CLEAN: Setting = ("unclean.leader.election.enable", "false");
const AS_WRITTEN: Setting = ("compression.type", "producer");
/// A record can hold messages of the largest size, or the state of a long queue.
const LARGE_RECORDS: Setting = ("max.message.bytes", "50331648");
const SMALL_SEGMENTS: Setting = ("segment.bytes", "67108864");

/// All internal topics.
pub static INTERNAL_TOPICS: [InternalTopic; 7] = [
    InternalTopic {
        name: OFFSETS_TOPIC,
        holds: "the offsets of all groups",
        fixed: &[COMPACTED],
        usual: &[AS_WRITTEN],
    },
    InternalTopic {
        name: TRANSACTION_STATE_TOPIC,
        holds: "the state of all transactions",
        fixed: &[COMPACTED, CLEAN],
        usual: &[("compression.type", "uncompressed")],
    },
    InternalTopic {
        name: SHARE_STATE_TOPIC,
        holds: "the progress of all queues and share groups",
        // Its shards delete what their snapshots have replaced.
        fixed: &[
            ("cleanup.policy", "delete"),
            ("retention.bytes", "-1"),
            ("retention.ms", "-1"),
            LARGE_RECORDS,
        ],
        usual: &[AS_WRITTEN],
    },
    InternalTopic {
        name: SESSIONS_TOPIC,
        holds: "the sessions and the retained messages of MQTT",
        fixed: &[COMPACTED, CLEAN, LARGE_RECORDS],
        usual: &[AS_WRITTEN, SMALL_SEGMENTS],
    },
    InternalTopic {
        name: ACTORS_TOPIC,
        holds: "the states of actors",
        fixed: &[COMPACTED, CLEAN, LARGE_RECORDS],
        usual: &[AS_WRITTEN, SMALL_SEGMENTS],
    },
    // An erased user has to leave the journal and the segments.
    InternalTopic {
        name: NOTIFY_TOPIC,
        holds: "consents and notices",
        fixed: &[COMPACTED, CLEAN, LARGE_RECORDS, SMALL_SEGMENTS, ("journal.enable", "false")],
        usual: &[("max.compaction.lag.ms", "86400000")],
    },
    InternalTopic {
        name: SCHEMAS_TOPIC,
        holds: "the schema registry",
        fixed: &[
            COMPACTED,
            CLEAN,
            ("max.message.bytes", "67108864"),
            ("segment.bytes", "134217728"),
        ],
        usual: &[],
    },
];

impl InternalTopic {
    /// The row for a name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static InternalTopic> {
        INTERNAL_TOPICS.iter().find(|row| row.name == name)
    }

    /// The definition of an internal topic. A topic that a user created under an earlier release has none, whatever its name.
    pub(crate) fn of(topic: &TopicImage) -> Option<&'static InternalTopic> {
        if topic.internal { InternalTopic::named(&topic.name) } else { None }
    }

    fn fixed(&self) -> impl Iterator<Item = Setting> {
        self.fixed.iter().copied().chain([SYNCED])
    }

    /// Completes the `settings` of a new topic: adds the usual values where none is set, and enforces the fixed ones.
    pub fn complete(&self, settings: &mut Overrides) {
        for (key, value) in self.usual {
            settings.entry((*key).to_owned()).or_insert_with(|| (*value).to_owned());
        }
        self.enforce(settings);
    }

    /// Overwrites `settings` with the fixed values of this topic, and switches unclean elections off if they are set at all.
    pub(crate) fn enforce(&self, settings: &mut Overrides) {
        let clean = settings.contains_key(CLEAN.0).then_some(CLEAN);
        let fixed = self.fixed().chain(clean);
        settings.extend(fixed.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }

    /// Refuses a change that weakens the topic. With `may_omit`, a setting that `after` lacks counts as unchanged.
    pub(crate) fn check(
        &self,
        before: &Overrides,
        after: &Overrides,
        may_omit: bool,
    ) -> Result<(), Refusal> {
        let is_weakened = |(key, value): &Setting| match after.get(*key) {
            Some(new) => new != value && before.get(*key) != Some(new),
            None => !may_omit && before.contains_key(*key),
        };
        let clean = after.contains_key(CLEAN.0).then_some(CLEAN);
        match self.fixed().chain(clean).find(is_weakened) {
            None => Ok(()),
            Some((key, value)) => Err(Refusal::InvalidConfig {
                reason: format!(
                    "The {key} of this topic cannot be changed: it holds {}, and needs {key}={value}.",
                    self.holds
                ),
            }),
        }
    }
}

/// Refuses to delete a topic that holds state. The metadata knows only of actors and notices whether any are left.
pub(crate) fn check_deletion(image: &Image, topic: &TopicImage) -> Result<(), Refusal> {
    let reason = match &*topic.name {
        ACTORS_TOPIC => {
            let with_actors = image.services().iter().find(|it| matches!(it.1, Mode::Keyed(_)));
            with_actors.map(|(pattern, _)| format!(
                "The topic holds the actors of the service {pattern}. Delete all services with actors first."
            ))
        }
        NOTIFY_TOPIC => image.catalog().apps().next().map(|app| {
            format!(
                "The topic holds the users of the application {}. Delete all applications first.",
                app.name
            )
        }),
        _ => InternalTopic::of(topic)
            .map(|row| format!("The topic holds {}, and cannot be deleted.", row.holds)),
    };
    reason.map_or(Ok(()), |reason| Err(Refusal::PolicyViolation { reason }))
}
