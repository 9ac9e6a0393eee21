//! The logs whose compaction has failed, and when each is tried again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::checkpoint::TopicPartition;
use crate::error::CompactionError;
use crate::log::Log;

/// The backoff after the first failure. It doubles up to `BACKOFF_MAX`, because an attempt may read
/// the whole log.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// A partition whose last compaction has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionFailure {
    /// The name of its topic.
    pub topic: String,
    /// The partition number.
    pub partition: i32,
    /// How many attempts in a row have failed.
    pub attempts: u32,
    /// The last error.
    pub error: String,
}

#[derive(Debug, Default)]
pub(super) struct CompactionFailures(BTreeMap<TopicPartition, FailedLog>);

#[derive(Debug)]
struct FailedLog {
    log: Weak<Log>,
    failure: CompactionFailure,
    retry_at: Duration,
}

impl FailedLog {
    /// `None` if the partition was deleted or has moved, which ends its failure.
    fn log_if_open(&self) -> Option<Arc<Log>> {
        self.log.upgrade().filter(|log| !log.is_closed())
    }
}

impl CompactionFailures {
    /// Records a failed compaction at the monotonic time `now`, and schedules the retry with
    /// exponential backoff. Logs only the first failure of a series.
    pub fn record(
        &mut self,
        key: TopicPartition,
        log: &Arc<Log>,
        error: &CompactionError,
        now: Duration,
    ) {
        let (topic, partition) = key.clone();
        let earlier_attempts = self
            .0
            .get(&key)
            .map_or(0, |failed_log| failed_log.failure.attempts);
        if earlier_attempts == 0 {
            tracing::error!(
                topic, partition, %error,
                "cannot compact this partition; the broker keeps trying; check the disk"
            );
        }

        let backoff = BACKOFF_MIN
            .saturating_mul(2_u32.saturating_pow(earlier_attempts))
            .min(BACKOFF_MAX);
        let attempts = earlier_attempts.saturating_add(1);
        let failure = CompactionFailure {
            topic,
            partition,
            attempts,
            error: error.to_string(),
        };
        self.0.insert(
            key,
            FailedLog {
                log: Arc::downgrade(log),
                failure,
                retry_at: now + backoff,
            },
        );
    }

    pub fn clear(&mut self, key: &TopicPartition) {
        self.0.remove(key);
    }

    /// Whether the log's last compaction has failed and its backoff is not over. Keeps the log from
    /// being closed as idle meanwhile, because only open logs are compacted. Forgets the failure of
    /// a log that was closed.
    pub fn is_backing_off(&mut self, key: &TopicPartition, now: Duration) -> bool {
        let Some(failed_log) = self.0.get(key) else {
            return false;
        };
        let Some(log) = failed_log.log_if_open() else {
            self.clear(key);
            return false;
        };

        log.touch();
        now < failed_log.retry_at
    }

    pub fn current(&mut self) -> Vec<CompactionFailure> {
        self.0
            .retain(|_, failed_log| failed_log.log_if_open().is_some());
        self.0
            .values()
            .map(|failed_log| failed_log.failure.clone())
            .collect()
    }
}
