//! Follows the settings of topics. A change that would delete records here waits for a person.

use std::collections::{BTreeMap, BTreeSet};

use broker::TopicImage;
use broker::config::{is_without_effect, validate_topic_override};
use client::{Admin, ConfigChange, ConfigResource};
use metadata::mirrors::MirrorChange;

use super::round::{ErrorAsText, Round, all};

type Settings = BTreeMap<String, String>;

/// These settings are copied even where the source has its default, because this cluster's default may retain less.
const RETENTION_KEYS: [&str; 5] = [
    "cleanup.policy",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// The prefixes of the settings for replication, durability and tiers, which each cluster chooses itself.
const LOCAL_PREFIXES: [&str; 10] = [
    "durability",
    "flush.",
    "follower.",
    "journal.",
    "leader.",
    "local.",
    "min.insync.",
    "preallocate",
    "remote.",
    "unclean.",
];
/// Kafka's `ConfigSource` for a setting that has its default value.
const DEFAULT: i8 = 5;
/// Kafka's `ConfigSource` for a topic's own setting.
const OF_TOPIC: i8 = 1;

/// Reads the settings of a topic at the source that a mirror copies, in their normal form. Also returns the subset that a new copy needs
/// as topic-level overrides.
///
/// A retention that a topic inherits in both clusters stays inherited, because a topic-level one also deletes what waits in a queue.
pub(super) async fn read(round: &Round<'_>, topic: &str) -> Result<(Settings, Settings), String> {
    let entries =
        round.theirs().describe_configs(&ConfigResource::topic(topic), None, false).await.text()?;
    let defaults = round.mirrors.node().config().describe_topic(&Settings::new());
    let mut all = Settings::new();
    let mut own = Settings::new();
    for it in entries {
        let value = it.value.and_then(|value| validate_topic_override(&it.name, &value).ok());
        let Some(value) = value.filter(|value| !is_without_effect(&it.name, value)) else {
            continue;
        };

        if (it.source == DEFAULT && !RETENTION_KEYS.contains(&&*it.name))
            || LOCAL_PREFIXES.iter().any(|own| it.name.starts_with(own))
        {
            continue;
        }

        let is_usual =
            defaults.iter().any(|ours| ours.name == it.name && ours.value.as_ref() == Some(&value));
        if it.source == OF_TOPIC || !is_usual {
            own.insert(it.name.clone(), value.clone());
        }
        all.insert(it.name, value);
    }
    Ok((all, own))
}

/// Whether changing the setting `key` from `before` to `after` makes a topic retain fewer records.
fn retains_less(key: &str, before: &str, after: &str) -> bool {
    let amount = |it: &str| it.parse::<i64>().ok().map(i64::cast_unsigned);
    match key {
        "cleanup.policy" => after.split(',').any(|it| !before.contains(it.trim())),
        _ => RETENTION_KEYS.contains(&key) && amount(after) < amount(before),
    }
}

/// Describes the source's changes to a topic's settings that wait for an operator, because they would delete records here.
pub(crate) fn waiting(topic: &TopicImage) -> impl Iterator<Item = String> {
    let settings = topic
        .mirror
        .iter()
        .flat_map(|known| known.settings.iter().filter(|(key, _)| known.waiting.contains(*key)));
    settings.map(|(key, value)| {
        format!(
            "{} has {key}={value} at the source, which would delete records here; 'walser config set' takes it over",
            topic.name
        )
    })
}

/// Copies the settings of all topics of the mirror. Returns the problems.
pub(super) async fn follow(round: &Round<'_>) -> Vec<String> {
    let image = round.image();
    let following = image.topics_of_mirror(round.name).map(|it| follow_one(round, it));
    all(Vec::from_iter(following)).await.into_iter().filter_map(Result::err).collect()
}

/// Applies the source's changes to the settings of one topic. A change that would delete records is only recorded as waiting.
async fn follow_one(round: &Round<'_>, topic: &TopicImage) -> Result<(), String> {
    let Some(known) = &topic.mirror else { return Ok(()) };
    let name = &*topic.name;
    // If the source has deleted the topic, its partitions report that themselves.
    match round.source.cluster.topic(name).await {
        Ok(theirs) if known.is_of(theirs.id.unwrap_or_default()) => {}
        _ => return Ok(()),
    }

    let failed = |error| format!("the settings of {name} are not copied: {error}");
    let (theirs, _) = read(round, name).await.map_err(failed)?;
    if theirs == known.settings && known.waiting.is_empty() {
        return Ok(());
    }

    let own = Admin::new(&round.own);
    let resource = ConfigResource::topic(name);
    let with_documentation = false;
    let ours = own
        .describe_configs(&resource, Some(&RETENTION_KEYS), with_documentation)
        .await
        .text()
        .map_err(failed)?;
    let mut changes = Vec::new();
    let mut waiting = BTreeSet::new();
    for (key, value) in theirs.iter().filter(|(key, value)| {
        known.settings.get(*key) != Some(value) || known.waiting.contains(*key)
    }) {
        // A value that the topic inherits here stays inherited.
        let present = ours.iter().find(|it| it.name == *key).and_then(|it| it.value.as_deref());
        if present.is_some_and(|it| retains_less(key, it, value)) {
            if !known.waiting.contains(key) {
                tracing::warn!(
                    topic = name,
                    key,
                    value,
                    "the mirror leaves out a setting that would delete records"
                );
            }
            waiting.insert(key.clone());
        } else if present != Some(value.as_str()) {
            changes.push((key.as_str(), ConfigChange::Set(value.clone())));
        }
    }

    let removed = known
        .settings
        .keys()
        .filter(|it| !theirs.contains_key(*it) && !RETENTION_KEYS.contains(&it.as_str()));
    changes.extend(removed.map(|it| (it.as_str(), ConfigChange::Delete)));
    if !changes.is_empty() {
        let validate_only = false;
        own.alter_configs(&resource, &changes, validate_only).await.text().map_err(failed)?;
    }
    if (&theirs, &waiting) != (&known.settings, &known.waiting) {
        round.change(MirrorChange::Settings(topic.id, theirs, waiting)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_deletes_is_recognised() {
        for (key, before, after, expected) in [
            ("retention.ms", "1000", "999", true),
            ("retention.ms", "-1", "1000", true),
            ("retention.bytes", "1000", "-1", false),
            ("delete.retention.ms", "1000", "999", true),
            ("min.compaction.lag.ms", "1000", "0", true),
            ("cleanup.policy", "compact", "compact,delete", true),
            ("cleanup.policy", "compact,delete", "compact", false),
            ("cleanup.policy", "delete", "", false),
            ("segment.ms", "1000", "1", false),
        ] {
            assert_eq!(
                retains_less(key, before, after),
                expected,
                "{key} from {before} to {after}"
            );
        }
    }
}
