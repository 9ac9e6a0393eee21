//! Typed topic settings. [`crate::topic_overrides`] applies a topic's own values to them.

use std::collections::BTreeMap;

use log::{CleanupPolicy, Compression, Durability, LogConfig, Tiering};
use metadata::SyncReplicas;
use records::{Codec, TimestampType};

use super::settings::Settings;
use crate::reader::{SettingsReader, has_item, inherited_default};
use crate::topic_keys::TOPIC_KEYS;

/// Describes what an acknowledgement means for a topic with these settings, as a continuation of
/// "acknowledged". Takes the values that `DescribeConfigs` reports. `None` if the durability is
/// unknown.
#[must_use]
pub fn describe_acknowledgement(
    durability: &str,
    flush_messages: &str,
    flush_ms: &str,
) -> Option<String> {
    let parse_limit = |text: &str| text.parse::<i64>().ok().filter(|bound| *bound < i64::MAX);
    let messages = parse_limit(flush_messages);
    let ms = parse_limit(flush_ms);
    match durability {
        "fsync" => Some("once on stable storage".to_owned()),
        "relaxed" if messages == Some(1) || ms == Some(0) => {
            Some("once on stable storage, as flush.messages or flush.ms ask".to_owned())
        }
        "relaxed" => {
            let mut text = "once in the page cache; a loss of power may take ".to_owned();
            let records = messages.map(|bound| format!("the last {} of a partition", bound - 1));
            let time = ms.map(|bound| format!("what came in the last {bound} ms"));
            match (records, time) {
                (None, None) => text.push_str("what came last"),
                (Some(one), None) | (None, Some(one)) => text.push_str(&one),
                (Some(one), Some(other)) => {
                    text.push_str(&format!("{one}, and of them only {other}"));
                }
            }
            Some(text)
        }
        _ => None,
    }
}

/// The settings in force for a topic.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// The settings of its logs.
    pub log: LogConfig,
    /// `min.insync.replicas`, if it is set. Otherwise it depends on the number of replicas.
    pub min_insync_replicas: Option<i32>,
    /// `unclean.leader.election.enable`.
    pub unclean_leader_election_enable: bool,
    /// `sync.replicas`, or [`SyncReplicas::All`] if the other settings allow no straggler.
    pub sync_replicas: SyncReplicas,
    /// `delivery.delay`.
    pub delivery_delay: bool,
    /// `confluent.key.schema.validation`.
    pub requires_key_schema: bool,
    /// `confluent.value.schema.validation`.
    pub requires_value_schema: bool,
    /// `errors.deadletterqueue.group.enable`.
    pub dead_letter_enabled: bool,
    /// `leader.replication.throttled.replicas`.
    pub throttled_leaders: crate::balance::ThrottledReplicas,
    /// `follower.replication.throttled.replicas`.
    pub throttled_followers: crate::balance::ThrottledReplicas,
}

/// The headers that `key.index.enable` covers beside the record key.
const INDEXED_HEADERS: log::IndexedHeaders = &["rocketmq.id", "rocketmq.key"];

/// `min.insync.replicas` of a topic that has not set it: of three copies, one may be missing.
#[must_use]
pub fn default_min_in_sync(replicas: usize) -> i32 {
    i32::try_from(metadata::ControllerDefaults::default_min_isr(replicas)).unwrap_or(i32::MAX)
}

impl TopicConfig {
    /// Turns on the key index, with a term for each level of a key.
    pub fn index_key_levels(&mut self, separator: u8) {
        self.log.key_index = Some(INDEXED_HEADERS);
        self.log.key_level_separator = Some(separator);
    }

    /// `min.insync.replicas` for this number of replicas.
    #[must_use]
    pub fn min_in_sync(&self, replicas: usize) -> usize {
        let min = self
            .min_insync_replicas
            .unwrap_or_else(|| default_min_in_sync(replicas));
        usize::try_from(min).unwrap_or_default()
    }

    pub(crate) fn from_defaults(settings: &Settings) -> TopicConfig {
        TopicConfig::build(settings, &BTreeMap::new())
    }

    /// Builds a topic's typed settings from its `overrides`, which must be checked already, and
    /// from the broker's defaults.
    pub(crate) fn build(
        settings: &Settings,
        overrides: &BTreeMap<&'static str, String>,
    ) -> TopicConfig {
        let values: BTreeMap<&'static str, String> = TOPIC_KEYS
            .iter()
            .map(|key| match overrides.get(key.name) {
                Some(value) => (key.name, value.clone()),
                None => (key.name, inherited_default(settings, key).0),
            })
            .collect();

        let text = |name: &str| match values.get(name) {
            Some(value) => value.as_str(),
            None => unreachable!("{name} is read but not in the registry"),
        };
        let long = |name: &str| match text(name).parse::<i64>() {
            Ok(number) => number,
            Err(_) => unreachable!("{name} was checked to be a number"),
        };
        let int = |name: &str| i32::try_from(long(name)).unwrap_or(i32::MAX);
        let bytes = |name: &str| u32::try_from(long(name)).unwrap_or_default();
        // A negative value means no limit.
        let limit = |name: &str| u64::try_from(long(name)).ok();
        let ms = |name: &str| limit(name).unwrap_or_default();
        let double = |name: &str| match text(name).parse::<f64>() {
            Ok(number) => number,
            Err(_) => unreachable!("{name} was checked to be a number"),
        };
        let delivery_delay = text("delivery.delay") == "true";
        let tiering = (text("remote.storage.enable") == "true").then(|| {
            let is_uploading = text("remote.log.copy.disable") != "true";
            // Without uploads, the local limit does not apply.
            let local = |local_key: &str, total_key: &str| {
                let local_limit = if is_uploading { limit(local_key) } else { None };
                local_limit.into_iter().chain(limit(total_key)).min()
            };
            Tiering {
                local_retention_ms: local("local.retention.ms", "retention.ms"),
                local_retention_bytes: local("local.retention.bytes", "retention.bytes"),
                is_uploading,
            }
        });

        // A topic with delayed delivery or tiered storage is compacted only by its own
        // `cleanup.policy`, because the broker's default can change at any time.
        let may_compact =
            !(delivery_delay || tiering.is_some()) || overrides.contains_key("cleanup.policy");
        let compact = may_compact && has_item(text("cleanup.policy"), "compact");
        let max_compaction_lag_ms = ms("max.compaction.lag.ms");
        let compression = match text("compression.type") {
            "uncompressed" => Compression::Codec(Codec::None, None),
            "gzip" => {
                let level = int("compression.gzip.level");
                Compression::Codec(Codec::Gzip, (level != -1).then_some(level))
            }
            "snappy" => Compression::Codec(Codec::Snappy, None),
            "lz4" => Compression::Codec(Codec::Lz4, None),
            "zstd" => Compression::Codec(Codec::Zstd, Some(int("compression.zstd.level"))),
            _ => Compression::Producer,
        };

        let durability = match text("durability") {
            "relaxed" => Durability::Relaxed,
            _ => Durability::Fsync,
        };
        let allows_unclean = text("unclean.leader.election.enable") == "true";
        let crash_wait_ms = SettingsReader { settings }.parsed::<i64>("crash.recovery.wait.ms");
        // These settings let a crashed replica lead alone, so it must not be a straggler.
        let may_lead_alone =
            allows_unclean || durability == Durability::Relaxed || crash_wait_ms >= 0;
        let sync_replicas = match text("sync.replicas") {
            "majority" if !may_lead_alone => SyncReplicas::Majority,
            _ => SyncReplicas::All,
        };

        TopicConfig {
            log: LogConfig {
                segment_bytes: bytes("segment.bytes"),
                // Only closed segments are compacted.
                segment_ms: if compact {
                    ms("segment.ms").min(max_compaction_lag_ms)
                } else {
                    ms("segment.ms")
                },
                segment_index_bytes: bytes("segment.index.bytes"),
                index_interval_bytes: bytes("index.interval.bytes"),
                retention_ms: limit("retention.ms"),
                retention_bytes: limit("retention.bytes"),
                tiering,
                cleanup: CleanupPolicy {
                    delete: has_item(text("cleanup.policy"), "delete"),
                    compact,
                },
                min_compaction_lag_ms: ms("min.compaction.lag.ms"),
                max_compaction_lag_ms,
                min_cleanable_dirty_ratio: double("min.cleanable.dirty.ratio"),
                delete_retention_ms: ms("delete.retention.ms"),
                timestamp_type: match text("message.timestamp.type") {
                    "LogAppendTime" => TimestampType::LogAppendTime,
                    _ => TimestampType::CreateTime,
                },
                timestamp_before_max_ms: ms("message.timestamp.before.max.ms"),
                timestamp_after_max_ms: ms("message.timestamp.after.max.ms"),
                max_message_bytes: bytes("max.message.bytes"),
                max_decompressed_message_bytes: bytes("max.decompressed.message.bytes"),
                compression,
                file_delete_delay_ms: ms("file.delete.delay.ms"),
                durability,
                uses_journal: text("journal.enable") == "true",
                key_index: (text("key.index.enable") == "true").then_some(INDEXED_HEADERS),
                flush_messages: limit("flush.messages").unwrap_or(u64::MAX),
                flush_ms: limit("flush.ms").filter(|ms| *ms < i64::MAX.unsigned_abs()),
                producer_id_expiration_ms: SettingsReader { settings }
                    .ms("producer.id.expiration.ms"),
                ..LogConfig::default()
            },
            min_insync_replicas: {
                let name = "min.insync.replicas";
                let is_set = overrides.contains_key(name) || !settings.explicit(name).is_empty();
                is_set.then(|| int(name))
            },
            unclean_leader_election_enable: allows_unclean,
            sync_replicas,
            delivery_delay,
            requires_key_schema: text("confluent.key.schema.validation") == "true",
            requires_value_schema: text("confluent.value.schema.validation") == "true",
            dead_letter_enabled: text("errors.deadletterqueue.group.enable") == "true",
            throttled_leaders: crate::balance::ThrottledReplicas::parse(text(
                "leader.replication.throttled.replicas",
            )),
            throttled_followers: crate::balance::ThrottledReplicas::parse(text(
                "follower.replication.throttled.replicas",
            )),
        }
    }
}
