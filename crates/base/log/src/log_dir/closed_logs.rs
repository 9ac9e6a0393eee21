//! Describes partitions whose logs were closed cleanly, from the catalogue and without opening
//! them.

use records::{Offset, Timestamp};
use uuid::Uuid;

use super::LogDir;
use crate::config::LogConfig;
use crate::names;

/// The state of a partition whose log was closed cleanly, as it was then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedLogState {
    /// The first offset in the log.
    pub log_start: Offset,
    /// The offset after the last record.
    pub log_end: Offset,
    /// The size of all segments in bytes.
    pub size_bytes: u64,
    /// The time from which the age of the first segment counts. Unknown if an older version closed
    /// the log.
    pub retention_timestamp: Option<Timestamp>,
    /// Whether a transaction is open. The last stable offset is then below the log end, and only
    /// the log knows it.
    pub has_open_transaction: bool,
}

impl ClosedLogState {
    /// Whether retention might delete a segment at the wall-clock time `now_ms`.
    #[must_use]
    pub fn may_exceed_retention(&self, config: &LogConfig, now_ms: i64) -> bool {
        let age_ms =
            |timestamp: Timestamp| u64::try_from(now_ms.saturating_sub(timestamp.0)).unwrap_or(0);
        let (retention_ms, retention_bytes) = config.local_retention();
        let is_too_old = retention_ms.is_some_and(|limit| {
            self.retention_timestamp
                .is_none_or(|timestamp| age_ms(timestamp) > limit)
        });
        self.size_bytes > 0
            && (is_too_old || retention_bytes.is_some_and(|limit| self.size_bytes > limit))
    }
}

impl LogDir {
    /// The stored state of a partition whose log was closed cleanly, without opening it. `None` if
    /// the log is open, needs recovery or does not exist.
    #[must_use]
    pub fn closed_log_state(&self, topic_id: Uuid, partition: i32) -> Option<ClosedLogState> {
        let logs = self.logs.lock();
        let entry = logs.catalogue.get((topic_id, partition))?;
        let clean_close = entry.clean_close?;
        Some(ClosedLogState {
            log_start: entry.offsets.log_start,
            // A clean close syncs everything, so the recovery point is the log end.
            log_end: entry.offsets.recovery_point,
            size_bytes: clean_close.total_bytes,
            retention_timestamp: clean_close.retention_timestamp,
            has_open_transaction: clean_close.has_open_transaction,
        })
    }

    /// Whether the partition was in use when a process ended uncleanly, and has not been opened
    /// since.
    #[must_use]
    pub fn needs_recovery(&self, topic_id: Uuid, partition: i32) -> bool {
        let logs = self.logs.lock();
        logs.catalogue
            .get((topic_id, partition))
            .is_some_and(|entry| entry.clean_close.is_none())
    }

    /// Whether the partition was never written to. Such a partition has no directory.
    #[must_use]
    pub fn is_unused(&self, topic: &str, topic_id: Uuid, partition: i32) -> bool {
        let key = (topic_id, partition);
        let is_known = {
            let logs = self.logs.lock();
            logs.in_transition.contains(&key)
                || logs.open.contains_key(&key)
                || logs.catalogue.get(key).is_some()
        };
        // A process that was killed may have created the directory without storing the partition's
        // state.
        !is_known
            && !self
                .env
                .disk
                .exists(&self.path.join(names::partition_dir(topic, partition)))
    }
}
