//! The internal topics, each with the settings that its state needs.
//!
//! The controller gives each new topic its settings, refuses to change them, and refuses to delete
//! the topic while it holds state. Front ends refuse to write to one or to trim it.

use std::collections::BTreeMap;

use subjects::service::Mode;

use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::image::topic::TopicImage;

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
/// The consumers of JetStream's streams, and which messages they still have.
pub const JETSTREAM_TOPIC: &str = "__jetstream";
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
    description: &'static str,
    /// Settings that nobody can change, beside [`FSYNC_DURABILITY`].
    fixed_settings: &'static [Setting],
    /// Settings that it gets unless its creator has chosen others.
    default_settings: &'static [Setting],
}

const FSYNC_DURABILITY: Setting = ("durability", "fsync");
const COMPACTED: Setting = ("cleanup.policy", "compact");
/// Unclean elections are off. No internal topic may switch them on for itself. The two topics that
/// do not list this setting follow the broker's default, as in Kafka.
const NO_UNCLEAN_ELECTION: Setting = ("unclean.leader.election.enable", "false");
const PRODUCER_COMPRESSION: Setting = ("compression.type", "producer");
/// A record can hold messages of the largest size, or the state of a long queue.
const LARGE_RECORDS: Setting = ("max.message.bytes", "50331648");
const SMALL_SEGMENTS: Setting = ("segment.bytes", "67108864");

/// All internal topics.
pub static INTERNAL_TOPICS: [InternalTopic; 8] = [
    InternalTopic {
        name: OFFSETS_TOPIC,
        description: "the offsets of all groups",
        fixed_settings: &[COMPACTED],
        default_settings: &[PRODUCER_COMPRESSION],
    },
    InternalTopic {
        name: TRANSACTION_STATE_TOPIC,
        description: "the state of all transactions",
        fixed_settings: &[COMPACTED, NO_UNCLEAN_ELECTION],
        default_settings: &[("compression.type", "uncompressed")],
    },
    InternalTopic {
        name: SHARE_STATE_TOPIC,
        description: "the progress of all queues and share groups",
        // Its shards delete what their snapshots have replaced.
        fixed_settings: &[
            ("cleanup.policy", "delete"),
            ("retention.bytes", "-1"),
            ("retention.ms", "-1"),
            LARGE_RECORDS,
        ],
        default_settings: &[PRODUCER_COMPRESSION],
    },
    InternalTopic {
        name: SESSIONS_TOPIC,
        description: "the sessions and the retained messages of MQTT",
        fixed_settings: &[COMPACTED, NO_UNCLEAN_ELECTION, LARGE_RECORDS],
        default_settings: &[PRODUCER_COMPRESSION, SMALL_SEGMENTS],
    },
    InternalTopic {
        name: ACTORS_TOPIC,
        description: "the states of actors",
        fixed_settings: &[COMPACTED, NO_UNCLEAN_ELECTION, LARGE_RECORDS],
        default_settings: &[PRODUCER_COMPRESSION, SMALL_SEGMENTS],
    },
    InternalTopic {
        name: JETSTREAM_TOPIC,
        description: "the consumers and the removals of all streams",
        fixed_settings: &[COMPACTED, NO_UNCLEAN_ELECTION, LARGE_RECORDS],
        default_settings: &[PRODUCER_COMPRESSION, SMALL_SEGMENTS],
    },
    // An erased user has to leave the journal and the segments.
    InternalTopic {
        name: NOTIFY_TOPIC,
        description: "consents and notices",
        fixed_settings: &[
            COMPACTED,
            NO_UNCLEAN_ELECTION,
            LARGE_RECORDS,
            SMALL_SEGMENTS,
            ("journal.enable", "false"),
        ],
        default_settings: &[("max.compaction.lag.ms", "86400000")],
    },
    InternalTopic {
        name: SCHEMAS_TOPIC,
        description: "the schema registry",
        fixed_settings: &[
            COMPACTED,
            NO_UNCLEAN_ELECTION,
            ("max.message.bytes", "67108864"),
            ("segment.bytes", "134217728"),
        ],
        default_settings: &[],
    },
];

impl InternalTopic {
    /// The row for a name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<&'static InternalTopic> {
        INTERNAL_TOPICS.iter().find(|topic| topic.name == name)
    }

    /// The definition of an internal topic. A topic that a user created under an earlier release
    /// has none, whatever its name.
    pub(crate) fn of(topic: &TopicImage) -> Option<&'static InternalTopic> {
        if topic.internal {
            InternalTopic::from_name(&topic.name)
        } else {
            None
        }
    }

    fn all_fixed_settings(&self) -> impl Iterator<Item = Setting> {
        self.fixed_settings
            .iter()
            .copied()
            .chain([FSYNC_DURABILITY])
    }

    /// Completes the `settings` of a new topic: adds the usual values where none is set, and
    /// enforces the fixed ones.
    pub fn apply_defaults(&self, settings: &mut Overrides) {
        for (key, value) in self.default_settings {
            settings
                .entry((*key).to_owned())
                .or_insert_with(|| (*value).to_owned());
        }
        self.enforce_fixed_settings(settings);
    }

    /// Overwrites `settings` with the fixed values of this topic, and switches unclean elections
    /// off if they are set at all.
    pub(crate) fn enforce_fixed_settings(&self, settings: &mut Overrides) {
        let election_setting = settings
            .contains_key(NO_UNCLEAN_ELECTION.0)
            .then_some(NO_UNCLEAN_ELECTION);
        let fixed = self.all_fixed_settings().chain(election_setting);
        settings.extend(fixed.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }

    /// Rejects a config change that alters or removes a fixed setting of this internal topic. With
    /// `may_omit`, a setting that `after` lacks counts as unchanged.
    pub(crate) fn check_config_change(
        &self,
        before: &Overrides,
        after: &Overrides,
        may_omit: bool,
    ) -> Result<(), ControllerError> {
        let is_weakened = |(key, value): &Setting| match after.get(*key) {
            Some(new_value) => new_value != value && before.get(*key) != Some(new_value),
            None => !may_omit && before.contains_key(*key),
        };
        // Unclean elections may stay unset, but must not be switched on.
        let election_setting = after
            .contains_key(NO_UNCLEAN_ELECTION.0)
            .then_some(NO_UNCLEAN_ELECTION);
        match self
            .all_fixed_settings()
            .chain(election_setting)
            .find(is_weakened)
        {
            None => Ok(()),
            Some((key, value)) => Err(ControllerError::InvalidConfig {
                reason: format!(
                    "The {key} of this topic cannot be changed: it holds {}, and needs {key}={value}.",
                    self.description
                ),
            }),
        }
    }
}

/// Rejects the deletion of an internal topic, because it holds state. There are two exceptions. The
/// topic with the states of actors may go once no service has actors (`Mode::Keyed`). The topic of
/// user notifications may go once no application is left.
pub(crate) fn check_deletion(image: &Image, topic: &TopicImage) -> Result<(), ControllerError> {
    let reason = match &*topic.name {
        ACTORS_TOPIC => {
            let actor_service = image
                .services()
                .iter()
                .find(|(_, mode)| matches!(mode, Mode::Keyed(_)));
            actor_service.map(|(pattern, _)| format!(
                "The topic holds the actors of the service {pattern}. Delete all services with actors first."
            ))
        }
        NOTIFY_TOPIC => image.catalog().apps().next().map(|app| {
            format!(
                "The topic holds the users of the application {}. Delete all applications first.",
                app.name
            )
        }),
        _ => InternalTopic::of(topic).map(|internal_topic| {
            format!(
                "The topic holds {}, and cannot be deleted.",
                internal_topic.description
            )
        }),
    };
    reason.map_or(Ok(()), |reason| {
        Err(ControllerError::PolicyViolation { reason })
    })
}
