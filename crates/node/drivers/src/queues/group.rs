//! The open queues of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use records::delivery::QueueId;

use super::led::{LedQueue, Signals};
use super::terms::ConsumerStyle;

/// The first wait after a failure. It doubles.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Failures in a row until a warning, and between warnings: about five seconds, and a minute.
const WARN_AFTER: u32 = 15;
const WARN_EVERY: u32 = 120;

/// The open queues of a group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: Arc<str>,
    pub(super) queues: Mutex<BTreeMap<QueueId, Arc<LedQueue>>>,
    pub(super) signals: Arc<Signals>,
    pub(super) has_leases: AtomicBool,
    pub(super) is_direct: bool,
    /// Why its dead letters have not been written for some seconds.
    pub(super) letter_failure: Mutex<Option<String>>,
}

/// Counts failures in a row.
#[derive(Default)]
pub(super) struct Retries {
    failures: u32,
}

impl Retries {
    /// Whether the failures go on for longer than a change of leader explains.
    pub(super) fn is_lasting(&self) -> bool {
        self.failures >= WARN_AFTER
    }

    /// Pauses after a failure, and warns if failures go on. Resets the count after a success.
    pub(super) async fn after(&mut self, group: &str, what: &str, failure: Option<String>) {
        let Some(error) = failure else {
            self.failures = 0;
            return;
        };

        if self.failures % WARN_EVERY == WARN_AFTER {
            tracing::warn!(group, error, "cannot {what}; trying again");
        }
        env::clock::sleep(env::doubled(RETRY_MIN, RETRY_MAX, self.failures)).await;
        self.failures = self.failures.wrapping_add(1);
    }
}

impl Group {
    /// How the group's consumers take records. If some use batches and some leases, leases win, because they never discard a record.
    pub(super) fn style(&self) -> ConsumerStyle {
        if self.is_direct {
            ConsumerStyle::Direct
        } else if self.has_leases.load(Ordering::Relaxed) {
            ConsumerStyle::Leases
        } else {
            ConsumerStyle::Batches
        }
    }

    /// The queues that are open and still led by this broker.
    pub(super) fn queues(&self) -> Vec<Arc<LedQueue>> {
        self.queues.lock().values().filter(|queue| queue.is_current()).cloned().collect()
    }

    /// Closes some queues. Their consumers open them anew.
    pub(super) fn close(&self, ids: &BTreeSet<QueueId>) {
        for queue in &self.queues() {
            if ids.contains(&queue.id) {
                queue.close();
            }
        }
        self.signals.store.notify_one();
    }
}
