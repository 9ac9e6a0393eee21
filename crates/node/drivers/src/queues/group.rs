//! The open queues of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use records::delivery::QueueId;

use super::common::ConsumerStyle;
use super::leader_queue::{GroupSignals, LeaderQueue};

/// The first wait after a failure. It doubles.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(10);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Failures in a row until a warning, and between warnings: about five seconds, and a minute.
const FAILURES_UNTIL_WARNING: u32 = 15;
const FAILURES_BETWEEN_WARNINGS: u32 = 120;

/// The open queues (share partitions) of a group on this broker.
#[derive(Debug)]
pub(super) struct QueueGroup {
    pub(super) id: Arc<str>,
    pub(super) queues: Mutex<BTreeMap<QueueId, Arc<LeaderQueue>>>,
    pub(super) signals: Arc<GroupSignals>,
    pub(super) has_leases: AtomicBool,
    /// Whether its consumer delivers the records itself, which only AMQP queues do.
    pub(super) is_amqp_queue: bool,
    /// Why its dead letters have not been written for some seconds.
    pub(super) dead_letter_error: Mutex<Option<String>>,
}

/// Counts failures in a row.
#[derive(Default)]
pub(super) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Whether the failures go on for longer than a change of leader explains.
    pub(super) fn is_persistent(&self) -> bool {
        self.failures >= FAILURES_UNTIL_WARNING
    }

    /// Takes the outcome of an attempt to do `action`. After a failure, sleeps with exponential
    /// backoff, and warns if failures go on. A success (`None`) resets the count.
    pub(super) async fn after_attempt(
        &mut self,
        group: &str,
        action: &str,
        failure: Option<String>,
    ) {
        let Some(error) = failure else {
            self.failures = 0;
            return;
        };

        if self.failures % FAILURES_BETWEEN_WARNINGS == FAILURES_UNTIL_WARNING {
            tracing::warn!(group, error, "cannot {action}; trying again");
        }
        env::clock::sleep(env::exponential_backoff(
            RETRY_BACKOFF_MIN,
            RETRY_BACKOFF_MAX,
            self.failures,
        ))
        .await;
        self.failures = self.failures.wrapping_add(1);
    }
}

impl QueueGroup {
    /// How the group's consumers take records. If some use batches and some leases, leases win,
    /// because they never discard a record.
    pub(super) fn consumer_style(&self) -> ConsumerStyle {
        if self.is_amqp_queue {
            ConsumerStyle::Direct
        } else if self.has_leases.load(Ordering::Relaxed) {
            ConsumerStyle::Leases
        } else {
            ConsumerStyle::Batches
        }
    }

    /// The queues that are open and still led by this broker.
    pub(super) fn current_queues(&self) -> Vec<Arc<LeaderQueue>> {
        self.queues
            .lock()
            .values()
            .filter(|queue| queue.is_current())
            .cloned()
            .collect()
    }

    /// Closes some of the group's queues (share partitions), and wakes its task, which removes
    /// them. Their consumers open them anew.
    pub(super) fn close_queues(&self, ids: &BTreeSet<QueueId>) {
        for queue in &self.current_queues() {
            if ids.contains(&queue.id) {
                queue.close();
            }
        }
        self.signals.store.notify_one();
    }
}
