//! Follows the settings of topics. A change that would delete records here waits for a person.

use std::collections::{BTreeMap, BTreeSet};

use broker::TopicImage;
use broker::config::{is_without_effect, validate_topic_override};
use client::{Admin, ConfigChange, ConfigResource};
use metadata::mirrors::MirrorChange;

use super::sync_context::{ErrorAsText, SyncContext, run_concurrently};

type Settings = BTreeMap<String, String>;

/// These settings are copied even where the source has its default, because this cluster's default
/// may retain less.
const RETENTION_KEYS: [&str; 5] = [
    "cleanup.policy",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// The prefixes of the settings for replication, durability and tiers, which each cluster chooses
/// itself.
const LOCAL_CONFIG_PREFIXES: [&str; 10] = [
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
const SOURCE_DEFAULT_CONFIG: i8 = 5;
/// Kafka's `ConfigSource` for a topic's own setting.
const SOURCE_TOPIC_CONFIG: i8 = 1;

/// Reads the configs of a topic at the source cluster. Returns two maps: all configs that a mirror
/// copies, and those of them that a new local topic needs as topic-level overrides.
///
/// A value that the topic inherits in both clusters gets no override. For a retention, an override
/// would also delete messages that wait in a queue.
pub(super) async fn read_source_configs(
    sync: &SyncContext<'_>,
    topic: &str,
) -> Result<(Settings, Settings), String> {
    let entries = sync
        .source_admin()
        .describe_configs(&ConfigResource::topic(topic), None)
        .await
        .err_to_string()?;
    let defaults = sync
        .mirrors
        .node()
        .config()
        .describe_topic(&Settings::new());
    let mut configs = Settings::new();
    let mut overrides = Settings::new();
    for entry in entries {
        let value = entry
            .value
            .and_then(|value| validate_topic_override(&entry.name, &value).ok());
        let Some(value) = value.filter(|value| !is_without_effect(&entry.name, value)) else {
            continue;
        };

        // Skip defaults, except for retention, where the local default may keep less. Also skip
        // replication, durability and tiering, which each cluster chooses itself.
        if (entry.source == SOURCE_DEFAULT_CONFIG && !RETENTION_KEYS.contains(&&*entry.name))
            || LOCAL_CONFIG_PREFIXES
                .iter()
                .any(|prefix| entry.name.starts_with(prefix))
        {
            continue;
        }

        let is_local_default = defaults
            .iter()
            .any(|default| default.name == entry.name && default.value.as_ref() == Some(&value));
        if entry.source == SOURCE_TOPIC_CONFIG || !is_local_default {
            overrides.insert(entry.name.clone(), value.clone());
        }
        configs.insert(entry.name, value);
    }
    Ok((configs, overrides))
}

/// Whether changing the setting `key` from `before` to `after` makes a topic retain fewer records.
fn retains_less(key: &str, before: &str, after: &str) -> bool {
    // The cast makes -1, which means unlimited, the largest value.
    let amount = |value: &str| value.parse::<i64>().ok().map(i64::cast_unsigned);
    match key {
        "cleanup.policy" => after
            .split(',')
            .any(|policy| !before.contains(policy.trim())),
        _ => RETENTION_KEYS.contains(&key) && amount(after) < amount(before),
    }
}

/// Describes the source's changes to a topic's settings that wait for an operator, because they
/// would delete records here.
pub(crate) fn describe_waiting_changes(topic: &TopicImage) -> impl Iterator<Item = String> {
    let settings = topic.mirror.iter().flat_map(|mirrored| {
        mirrored
            .settings
            .iter()
            .filter(|(key, _)| mirrored.pending_keys.contains(*key))
    });
    settings.map(|(key, value)| {
        format!(
            "{} has {key}={value} at the source, which would delete records here; 'walser config set' takes it over",
            topic.name
        )
    })
}

/// Copies the settings of all topics of the mirror. Returns the problems.
pub(super) async fn sync_topic_configs(sync: &SyncContext<'_>) -> Vec<String> {
    let image = sync.image();
    let following = image
        .topics_of_mirror(sync.mirror_name)
        .map(|topic| sync_configs_of_topic(sync, topic));
    run_concurrently(Vec::from_iter(following))
        .await
        .into_iter()
        .filter_map(Result::err)
        .collect()
}

/// Applies the source cluster's changes to the configs of one mirrored topic. A change that would
/// delete records is only recorded as waiting for an operator.
async fn sync_configs_of_topic(sync: &SyncContext<'_>, topic: &TopicImage) -> Result<(), String> {
    let Some(mirrored) = &topic.mirror else {
        return Ok(());
    };
    let name = &*topic.name;
    // If the source has deleted the topic, its partitions report that themselves.
    match sync.source.cluster.topic(name).await {
        Ok(source) if mirrored.is_copy_of(source.id.unwrap_or_default()) => {}
        _ => return Ok(()),
    }

    let to_problem = |error| format!("the settings of {name} are not copied: {error}");
    let (source, _) = read_source_configs(sync, name).await.map_err(to_problem)?;
    if source == mirrored.settings && mirrored.pending_keys.is_empty() {
        return Ok(());
    }

    let local_admin = Admin::new(&sync.local_cluster);
    let resource = ConfigResource::topic(name);
    let local_configs = local_admin
        .describe_configs(&resource, Some(&RETENTION_KEYS))
        .await
        .err_to_string()
        .map_err(to_problem)?;
    let mut changes = Vec::new();
    let mut waiting = BTreeSet::new();
    for (key, value) in source.iter().filter(|(key, value)| {
        mirrored.settings.get(*key) != Some(value) || mirrored.pending_keys.contains(*key)
    }) {
        // A value that the topic inherits here stays inherited.
        let local_value = local_configs
            .iter()
            .find(|entry| entry.name == *key)
            .and_then(|entry| entry.value.as_deref());
        if local_value.is_some_and(|current| retains_less(key, current, value)) {
            if !mirrored.pending_keys.contains(key) {
                tracing::warn!(
                    topic = name,
                    key,
                    value,
                    "the mirror leaves out a setting that would delete records"
                );
            }
            waiting.insert(key.clone());
        } else if local_value != Some(value.as_str()) {
            changes.push((key.as_str(), ConfigChange::Set(value.clone())));
        }
    }

    let removed = mirrored
        .settings
        .keys()
        .filter(|key| !source.contains_key(*key) && !RETENTION_KEYS.contains(&key.as_str()));
    changes.extend(removed.map(|key| (key.as_str(), ConfigChange::Delete)));
    if !changes.is_empty() {
        local_admin
            .alter_configs(&resource, &changes)
            .await
            .err_to_string()
            .map_err(to_problem)?;
    }
    if (&source, &waiting) != (&mirrored.settings, &mirrored.pending_keys) {
        sync.submit_change(MirrorChange::SetTopicSettings(topic.id, source, waiting))
            .await?;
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
