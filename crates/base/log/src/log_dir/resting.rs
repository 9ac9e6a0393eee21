//! Answers questions about partitions *at rest*, whose logs were closed cleanly, from the catalogue and without opening them.

use records::{Offset, Timestamp};
use uuid::Uuid;

use super::LogDir;
use crate::config::LogConfig;
use crate::names;

/// The state of a partition at rest, as it was when its log was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedLogState {
    /// The first offset in the log.
    pub log_start: Offset,
    /// The offset after the last record.
    pub log_end: Offset,
    /// The size of all segments in bytes.
    pub bytes: u64,
    /// The time from which the age of the first segment counts. Unknown if an older version closed
    /// the log.
    pub oldest: Option<Timestamp>,
    /// Whether a transaction is open. The last stable offset is then below the log end, and only the
    /// log knows it.
    pub has_open_transaction: bool,
}

impl ClosedLogState {
    /// Whether retention might delete a segment at the wall-clock time `now_ms`.
    #[must_use]
    pub fn may_be_deleted(&self, config: &LogConfig, now_ms: i64) -> bool {
        let age = |oldest: Timestamp| u64::try_from(now_ms.saturating_sub(oldest.0)).unwrap_or(0);
        let (retention_ms, bytes) = config.local_retention();
        let is_too_old =
            retention_ms.is_some_and(|limit| self.oldest.is_none_or(|oldest| age(oldest) > limit));
        self.bytes > 0 && (is_too_old || bytes.is_some_and(|limit| self.bytes > limit))
    }
}

impl LogDir {
    /// The state of a partition whose log was closed cleanly. `None` if the log is open, needs recovery or does not exist.
    #[must_use]
    pub fn resting(&self, topic_id: Uuid, partition: i32) -> Option<ClosedLogState> {
        let logs = self.logs.lock();
        let listed = logs.catalogue.get((topic_id, partition))?;
        let rest = listed.rest?;
        Some(ClosedLogState {
            log_start: listed.marks.log_start,
            log_end: listed.marks.recovery_point,
            bytes: rest.bytes,
            oldest: rest.oldest,
            has_open_transaction: rest.has_open_transaction,
        })
    }

    /// Whether the partition was in use when a process ended uncleanly, and has not been opened
    /// since.
    #[must_use]
    pub fn is_unrecovered(&self, topic_id: Uuid, partition: i32) -> bool {
        let logs = self.logs.lock();
        logs.catalogue.get((topic_id, partition)).is_some_and(|listed| listed.rest.is_none())
    }

    /// Whether the partition was never written to. Such a partition has no directory.
    #[must_use]
    pub fn is_unused(&self, topic: &str, topic_id: Uuid, partition: i32) -> bool {
        let key = (topic_id, partition);
        let is_known = {
            let logs = self.logs.lock();
            logs.busy.contains(&key)
                || logs.open.contains_key(&key)
                || logs.catalogue.get(key).is_some()
        };
        // A process that was killed may have created the directory without listing it in the
        // catalogue.
        !is_known && !self.env.disk.exists(&self.path.join(names::partition_dir(topic, partition)))
    }
}
