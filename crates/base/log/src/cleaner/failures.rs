//! The logs whose compaction has failed, and when each is tried again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::checkpoint::Key;
use crate::error::CompactionError;
use crate::log::Log;

/// The pause after the first failure. It doubles up to `PAUSE_MAX`, because an attempt may read the
/// whole log.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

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
pub(super) struct Failures(BTreeMap<Key, FailedLog>);

#[derive(Debug)]
struct FailedLog {
    log: Weak<Log>,
    failure: CompactionFailure,
    retry_at: Duration,
}

impl FailedLog {
    /// `None` if the partition was deleted or has moved, which ends its failure.
    fn open_log(&self) -> Option<Arc<Log>> {
        self.log.upgrade().filter(|log| !log.is_closed())
    }
}

impl Failures {
    /// Records a failed attempt at the monotonic time `now`, and logs the first of a series.
    pub fn record(&mut self, key: Key, log: &Arc<Log>, error: &CompactionError, now: Duration) {
        let (topic, partition) = key.clone();
        let before = self.0.get(&key).map_or(0, |failed| failed.failure.attempts);
        if before == 0 {
            tracing::error!(
                topic, partition, %error,
                "cannot compact this partition; the broker keeps trying; check the disk"
            );
        }

        let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(before)).min(PAUSE_MAX);
        let attempts = before.saturating_add(1);
        let failure = CompactionFailure { topic, partition, attempts, error: error.to_string() };
        self.0.insert(key, FailedLog { log: Arc::downgrade(log), failure, retry_at: now + pause });
    }

    pub fn clear(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Whether the next attempt has to wait. Keeps the log open meanwhile, because only open logs
    /// are compacted.
    pub fn is_pausing(&mut self, key: &Key, now: Duration) -> bool {
        let Some(failed) = self.0.get(key) else { return false };
        let Some(log) = failed.open_log() else {
            self.clear(key);
            return false;
        };

        log.touch();
        now < failed.retry_at
    }

    pub fn current(&mut self) -> Vec<CompactionFailure> {
        self.0.retain(|_, failed| failed.open_log().is_some());
        self.0.values().map(|failed| failed.failure.clone()).collect()
    }
}
