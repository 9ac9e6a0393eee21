//! ISR changes to propose to the controller, and replicas that fall behind.
//!
//! A partition is watched while one of its replicas is behind or out of sync. One timer checks all
//! watched partitions, and exists only while there are any.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use metadata::{ControllerError, IsrChange, TopicId};
use parking_lot::Mutex;
use records::Offset;

use super::Replicator;
use crate::partition::{Partition, PartitionId};

/// How often watched partitions are checked.
const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait before an ISR change is proposed again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A partition is stuck if records wait so long while its high watermark does not move.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// Partitions that need another ISR.
#[derive(Debug, Default)]
pub(super) struct IsrChanges {
    lists: Mutex<IsrChangeLists>,
}

#[derive(Debug, Default)]
struct IsrChangeLists {
    /// The partitions of the last proposed changes. An update of a partition does not remove it,
    /// because that update need not be the result of the change.
    in_flight: HashMap<(TopicId, i32), Weak<Partition>>,
    /// Partitions whose ISR a task checks again after a moment.
    awaiting_retry: Vec<Arc<Partition>>,
}

/// Partitions with replicas that are behind.
#[derive(Debug, Default)]
pub(super) struct WatchedPartitions {
    /// Held during a check. No partition takes it.
    partitions: Mutex<Vec<CommitProgress>>,
    /// As of the last check.
    stuck: Mutex<Vec<PartitionId>>,
}

/// A watched partition, and when its high watermark last moved.
#[derive(Debug)]
struct CommitProgress {
    partition: Arc<Partition>,
    high_watermark: Offset,
    /// When the high watermark last moved, or no record waited for it.
    last_progress_at: Duration,
}

impl WatchedPartitions {
    pub fn clear(&self) {
        self.partitions.lock().clear();
    }
}

impl CommitProgress {
    fn update(&mut self, now: Duration) {
        let high_watermark = self.partition.high_watermark();
        if high_watermark != self.high_watermark || !self.partition.has_uncommitted_records() {
            self.high_watermark = high_watermark;
            self.last_progress_at = now;
        }
    }
}

impl Replicator {
    /// Waits until leaders on this node need other ISRs, and takes the changes to propose to the
    /// controller (AlterPartition). Each change has to be followed by new metadata for its
    /// partition or by [`Replicator::on_isr_change_failed`], which has to come before the next
    /// call.
    pub async fn next_isr_changes(&self) -> Vec<IsrChange> {
        self.isr_changes.lists.lock().in_flight = HashMap::new();
        loop {
            let mut changes = Vec::new();
            for partition in self.context.isr_change_queue.take_all() {
                if let Some(change) = partition.take_isr_change() {
                    let key = (change.topic, change.partition);
                    let weak_partition = Arc::downgrade(&partition);
                    self.isr_changes
                        .lists
                        .lock()
                        .in_flight
                        .insert(key, weak_partition);
                    changes.push(change);
                }
            }

            if !changes.is_empty() {
                return changes;
            }
            self.context.isr_change_queue.wait_for_wakeup().await;
        }
    }

    /// Handles an ISR change that the controller rejected, or did not respond to (`None`). If it is
    /// still needed, it is proposed again after a moment. An unanswered change may have been made,
    /// so the high watermark waits for its replicas until it is decided.
    pub fn on_isr_change_failed(
        self: &Arc<Self>,
        change: &IsrChange,
        error: Option<&ControllerError>,
    ) {
        let key = (change.topic, change.partition);
        let partition = self
            .isr_changes
            .lists
            .lock()
            .in_flight
            .remove(&key)
            .and_then(|partition| partition.upgrade());
        let Some(partition) = partition else { return };
        let should_retry = partition.on_isr_change_failed(change, error);
        if should_retry {
            self.schedule_isr_retry(partition);
        }
    }

    /// Checks the partition's ISR again after [`RETRY_AFTER`]. One task serves all partitions that
    /// are added meanwhile.
    fn schedule_isr_retry(self: &Arc<Self>, partition: Arc<Partition>) {
        let is_first = {
            let mut lists = self.isr_changes.lists.lock();
            lists.awaiting_retry.push(partition);
            lists.awaiting_retry.len() == 1
        };
        if is_first {
            let replicator = self.clone();
            self.context.env.supervisor.spawn(async move {
                env::clock::sleep(RETRY_AFTER).await;
                let partitions =
                    std::mem::take(&mut replicator.isr_changes.lists.lock().awaiting_retry);
                for partition in &partitions {
                    partition.recheck_isr();
                }
            });
        }
    }

    /// The partitions that this node leads, and that have committed none of their waiting records
    /// for some seconds.
    #[must_use]
    pub fn stuck_partitions(&self) -> Vec<PartitionId> {
        self.watched.stuck.lock().clone()
    }

    /// Periodically checks the watched partitions for lagging followers, and sleeps while there are
    /// none. Runs until aborted.
    pub(super) async fn run_lag_checks(self: Arc<Self>) {
        loop {
            if self.watched.partitions.lock().is_empty() {
                self.context.lag_watch_queue.wait_for_wakeup().await;
            }
            env::clock::sleep(LAG_CHECK_INTERVAL).await;
            self.check_watched_partitions();
        }
    }

    /// Checks the watched partitions for lagging followers, and stops watching those that have
    /// caught up. Also updates the list of stuck partitions, whose high watermark does not move,
    /// and warns when the first one appears.
    pub(super) fn check_watched_partitions(&self) {
        let now = self.context.env.clock.monotonic();
        let max_lag = Duration::from_millis(self.max_lag_ms.load(Ordering::Relaxed));
        let mut watched = self.watched.partitions.lock();
        let start_watching = |partition| CommitProgress {
            partition,
            high_watermark: Offset::ZERO,
            last_progress_at: now,
        };
        watched.extend(
            self.context
                .lag_watch_queue
                .take_all()
                .into_iter()
                .map(start_watching),
        );

        watched.retain(|entry| entry.partition.check_follower_lag(now, max_lag));
        for entry in watched.iter_mut() {
            entry.update(now);
        }

        let stuck = watched
            .iter()
            .filter(|entry| now >= entry.last_progress_at + STUCK_AFTER);
        let stuck = Vec::from_iter(stuck.map(|entry| entry.partition.id().clone()));

        let previously_stuck = std::mem::replace(&mut *self.watched.stuck.lock(), stuck.clone());
        if previously_stuck.is_empty()
            && let Some(first) = stuck.first()
        {
            tracing::warn!(
                count = stuck.len(), topic = %first.topic, partition = first.index,
                "partitions have acknowledged no records for five seconds; check the disks of their replicas, and the network"
            );
        }
    }
}
