//! The configuration of a stream.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{SHORTEST_PERIOD, normalize_limit};
use crate::errors::{ApiError, NEGATIVE_REPLICAS, STREAM_CONFIG, STREAM_MISMATCH};
use crate::json::{self, is_default};
use crate::limits::{FILTERS_MAX, REPLICAS_MAX};
use crate::time::NANOS_PER_SECOND;

const DUPLICATE_WINDOW_DEFAULT: i64 = 120 * NANOS_PER_SECOND;
/// The first tokens of the subjects that are private, or the broker's.
const RESERVED_TOKENS: [&str; 4] = ["_INBOX", "_CALL", "$ACTOR", "$WALSER"];

/// A stream's configuration. One that [`StreamConfig::parse`] returns has its defaults filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConfig {
    /// The name of the stream and of its topic.
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) description: String,
    /// The filters of the subjects that it stores.
    pub subjects: Vec<String>,
    pub(crate) retention: Retention,
    pub(crate) max_consumers: i64,
    pub(crate) max_msgs: i64,
    pub(crate) max_bytes: i64,
    pub(crate) max_age: i64,
    pub(crate) max_msgs_per_subject: i64,
    pub(crate) max_msg_size: i64,
    pub(crate) discard: Discard,
    /// Whether its messages are synced.
    pub storage: Storage,
    /// The replication factor of its topic.
    pub num_replicas: i64,
    /// Whether publishers get no answer.
    #[serde(skip_serializing_if = "is_default")]
    pub no_ack: bool,
    pub(crate) duplicate_window: i64,
    /// How its batches are stored.
    pub compression: Compression,
    /// Whether it answers direct gets.
    pub allow_direct: bool,
    /// Only mirrors use it, but clients set it for every key-value bucket.
    pub(crate) mirror_direct: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) discard_new_per_subject: bool,
    pub(crate) sealed: bool,
    pub(crate) deny_delete: bool,
    pub(crate) deny_purge: bool,
    pub(crate) allow_rollup_hdrs: bool,
    pub(crate) consumer_limits: ConsumerLimits,
    pub(crate) allow_msg_ttl: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) subject_delete_marker_ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    unsupported: Map<String, Value>,
}

/// What removes a message, beside the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Retention {
    #[default]
    Limits,
    /// It goes once no consumer needs it.
    Interest,
    /// It goes with its acknowledgement.
    WorkQueue,
}

/// What gives way at a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Discard {
    #[default]
    Old,
    New,
}

/// The durability of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    /// Each message is synced.
    #[default]
    File,
    /// The topic is relaxed.
    Memory,
}

/// The compression of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// None.
    #[default]
    None,
    /// Snappy, from which S2 derives.
    S2,
}

/// The defaults and the upper bounds for a stream's consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
}

impl StreamConfig {
    /// Reads and checks the configuration that a request has for the stream `name`.
    pub fn parse(name: &str, body: &[u8]) -> Result<StreamConfig, ApiError> {
        let mut config: StreamConfig = json::parse(body)?;
        STREAM_MISMATCH.ensure(config.name == name)?;
        super::refuse_unsupported(&mut config.unsupported, STREAM_CONFIG)?;
        NEGATIVE_REPLICAS.ensure(config.num_replicas >= 0)?;

        config.fill_defaults();
        config.check_values()?;
        config.check_subjects()?;
        super::check_size(&config, STREAM_CONFIG)?;
        Ok(config)
    }

    /// Reads what [`StreamConfig::to_json`] has written.
    pub fn from_json(text: &str) -> Result<StreamConfig, ApiError> {
        json::parse(text.as_bytes())
    }

    /// The configuration as it is stored.
    #[must_use]
    pub fn to_json(&self) -> String {
        super::to_json(self)
    }

    /// Rejects the configuration of a new stream that only an update may set.
    pub fn check_new(&self) -> Result<(), ApiError> {
        STREAM_CONFIG.ensure_because(
            !self.sealed,
            "stream configuration for create can not be sealed",
        )
    }

    /// Rejects an update from `old` that would change what is fixed, or take back a promise.
    pub fn check_update(&self, old: &StreamConfig) -> Result<(), ApiError> {
        let is_queue = |config: &StreamConfig| config.retention == Retention::WorkQueue;
        let changes = [
            (self.storage != old.storage, "change storage type"),
            (
                is_queue(self) != is_queue(old),
                "change retention policy to/from workqueue",
            ),
            (old.sealed && !self.sealed, "unseal a sealed stream"),
            (
                old.deny_delete && !self.deny_delete,
                "cancel deny message deletes",
            ),
            (old.deny_purge && !self.deny_purge, "cancel deny purge"),
            (
                old.allow_msg_ttl && !self.allow_msg_ttl,
                "disable message TTLs",
            ),
        ];
        changes.iter().try_for_each(|(is_changed, change)| {
            STREAM_CONFIG.ensure_because(
                !is_changed,
                format_args!("stream configuration update can not {change}"),
            )
        })
    }

    fn fill_defaults(&mut self) {
        super::drop_server_metadata(&mut self.metadata);
        if self.subjects.is_empty() {
            self.subjects.push(self.name.clone());
        }
        self.num_replicas = self.num_replicas.max(1);
        for limit in [
            &mut self.max_consumers,
            &mut self.max_msgs,
            &mut self.max_bytes,
            &mut self.max_msgs_per_subject,
            &mut self.max_msg_size,
        ] {
            normalize_limit(limit);
        }

        if self.duplicate_window == 0 {
            self.duplicate_window = match self.max_age {
                1.. => DUPLICATE_WINDOW_DEFAULT.min(self.max_age),
                _ => DUPLICATE_WINDOW_DEFAULT,
            };
        }
        if self.subject_delete_marker_ttl > 0 {
            self.allow_msg_ttl = true;
            self.allow_rollup_hdrs = true;
            self.deny_purge = false;
        }
        if self.sealed {
            self.max_age = 0;
            self.discard = Discard::New;
            self.deny_delete = true;
            self.deny_purge = true;
            self.allow_rollup_hdrs = false;
        }
    }

    fn check_values(&self) -> Result<(), ApiError> {
        let require =
            |condition, description: &str| STREAM_CONFIG.ensure_because(condition, description);
        let is_off_or_at_least = |value: i64, least: i64| value == 0 || value >= least;

        require(
            super::is_valid_name(&self.name),
            "stream name is required and can not contain dots, wildcards or path separators",
        )?;
        require(self.num_replicas <= REPLICAS_MAX, "maximum replicas is 5")?;
        // Clients read these as 32-bit numbers, and could list no stream otherwise.
        require(
            self.max_msg_size.max(self.max_consumers) <= i32::MAX.into(),
            "max_msg_size and max_consumers need to be <= 2147483647",
        )?;
        require(
            is_off_or_at_least(self.max_age, SHORTEST_PERIOD),
            "max age needs to be >= 100ms",
        )?;
        require(
            self.duplicate_window >= SHORTEST_PERIOD,
            "duplicates window needs to be >= 100ms",
        )?;
        require(
            is_off_or_at_least(self.max_age, self.duplicate_window),
            "duplicates window can not be larger than max age",
        )?;
        require(
            is_off_or_at_least(self.subject_delete_marker_ttl, NANOS_PER_SECOND),
            "subject delete marker TTL must be at least 1 second",
        )?;
        require(
            !(self.deny_purge && self.allow_rollup_hdrs),
            "roll-ups require the purge permission",
        )?;
        require(
            !self.discard_new_per_subject || self.discard == Discard::New,
            "discard new per subject requires discard new policy to be set",
        )?;
        require(
            !self.discard_new_per_subject || self.max_msgs_per_subject > 0,
            "discard new per subject requires max msgs per subject > 0",
        )
    }

    fn check_subjects(&self) -> Result<(), ApiError> {
        STREAM_CONFIG.ensure_because(
            self.subjects.len() <= FILTERS_MAX,
            format_args!("a stream has at most {FILTERS_MAX} subjects"),
        )?;
        for (index, subject) in self.subjects.iter().enumerate() {
            STREAM_CONFIG.ensure_because(subjects::is_valid_filter(subject), "invalid subject")?;
            let first_token = subject.split('.').next().unwrap_or_default();
            STREAM_CONFIG.ensure_because(
                !RESERVED_TOKENS.contains(&first_token),
                format_args!("a stream can not store the subjects under {first_token}"),
            )?;
            let overlaps_api =
                subjects::overlap("$JS.>", subject) && !subjects::covers("$JS.EVENT.>", subject);
            STREAM_CONFIG.ensure_because(
                !overlaps_api || (self.no_ack && first_token != "$JS"),
                "subjects that overlap with jetstream api require no-ack and a leading wildcard",
            )?;

            let mut earlier = self.subjects.iter().take(index);
            if let Some(other) = earlier.find(|other| subjects::overlap(other, subject)) {
                let description = format!("subject {other:?} overlaps with {subject:?}");
                return Err(STREAM_CONFIG.because(description));
            }
        }
        Ok(())
    }
}
