//! Wanted changes of in-sync sets, and replicas that fall behind.
//!
//! A partition is watched while one of its replicas is behind or out of sync. One timer checks all watched
//! partitions, and exists only while there are any.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use metadata::{IsrChange, Refusal, TopicId};
use parking_lot::Mutex;
use records::Offset;

use super::Replicator;
use crate::partition::{Partition, PartitionId};

/// How often watched partitions are checked.
const CHECK_EACH: Duration = Duration::from_secs(1);

/// How long to wait before a change is asked for again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A partition is stuck if records wait so long while its high watermark does not move.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// Partitions that want another in-sync set.
#[derive(Debug, Default)]
pub(super) struct Changes {
    lists: Mutex<Lists>,
}

#[derive(Debug, Default)]
struct Lists {
    /// The partitions of the last requested changes. An update of a partition does not remove it, because that update need not be
    /// the answer to the change.
    asked: HashMap<(TopicId, i32), Weak<Partition>>,
    /// Partitions to ask about again. A task reviews them after a moment.
    later: Vec<Arc<Partition>>,
}

/// Partitions with replicas that are behind.
#[derive(Debug, Default)]
pub(super) struct WatchedPartitions {
    /// Held during a check. No partition takes it.
    partitions: Mutex<Vec<Progress>>,
    /// As of the last check.
    stuck: Mutex<Vec<PartitionId>>,
}

/// A watched partition, and when its high watermark last moved.
#[derive(Debug)]
struct Progress {
    partition: Arc<Partition>,
    high_watermark: Offset,
    /// When the high watermark last moved, or no record waited for it.
    at: Duration,
}

impl WatchedPartitions {
    pub fn clear(&self) {
        self.partitions.lock().clear();
    }
}

impl Progress {
    fn update(&mut self, now: Duration) {
        let high_watermark = self.partition.high_watermark();
        if high_watermark != self.high_watermark || !self.partition.has_waiting_records() {
            self.high_watermark = high_watermark;
            self.at = now;
        }
    }
}

impl Replicator {
    /// Waits until leaders on this node want other in-sync sets, and takes the changes, for
    /// `Operation::AlterPartitions`. Each change has to be followed by an update of its partition or by
    /// [`Replicator::change_failed`], which has to come before the next call.
    pub async fn wanted_changes(&self) -> Vec<IsrChange> {
        self.changes.lists.lock().asked = HashMap::new();
        loop {
            let mut changes = Vec::new();
            for partition in self.context.changes.take() {
                if let Some(change) = partition.take_change() {
                    let key = (change.topic, change.partition);
                    let asked = Arc::downgrade(&partition);
                    self.changes.lists.lock().asked.insert(key, asked);
                    changes.push(change);
                }
            }

            if !changes.is_empty() {
                return changes;
            }
            self.context.changes.woken().await;
        }
    }

    /// A change was refused, or not answered (`None`). If it is still wanted, it comes again after a
    /// moment. A change that was not answered may have been made: its replicas count until it is decided.
    pub fn change_failed(self: &Arc<Self>, change: &IsrChange, refusal: Option<&Refusal>) {
        let key = (change.topic, change.partition);
        let partition = self.changes.lists.lock().asked.remove(&key).and_then(|it| it.upgrade());
        if let Some(partition) = partition
            && partition.note_failed_change(change, refusal)
        {
            self.want_change_later(partition);
        }
    }

    /// Reviews the partition's in-sync set again after [`RETRY_AFTER`]. One task serves all partitions that are added meanwhile.
    fn want_change_later(self: &Arc<Self>, partition: Arc<Partition>) {
        let is_first = {
            let mut lists = self.changes.lists.lock();
            lists.later.push(partition);
            lists.later.len() == 1
        };
        if is_first {
            let replicator = self.clone();
            self.context.env.supervisor.spawn(async move {
                env::clock::sleep(RETRY_AFTER).await;
                let later = std::mem::take(&mut replicator.changes.lists.lock().later);
                for partition in &later {
                    partition.review_in_sync();
                }
            });
        }
    }

    /// The partitions that this node leads, and that have committed none of their waiting records for some seconds.
    #[must_use]
    pub fn stuck_partitions(&self) -> Vec<PartitionId> {
        self.watched.stuck.lock().clone()
    }

    /// Checks partitions for replicas that fall behind, while there are any.
    pub(super) async fn watch(self: Arc<Self>) {
        loop {
            if self.watched.partitions.lock().is_empty() {
                self.context.to_watch.woken().await;
            }
            env::clock::sleep(CHECK_EACH).await;
            self.check_watched();
        }
    }

    /// Checks all watched partitions, and forgets those whose replicas are all in sync.
    pub(super) fn check_watched(&self) {
        let now = self.context.env.clock.monotonic();
        let lag_max = Duration::from_millis(self.lag_max_ms.load(Ordering::Relaxed));
        let mut watched = self.watched.partitions.lock();
        let begin = |partition| Progress { partition, high_watermark: Offset::ZERO, at: now };
        watched.extend(self.context.to_watch.take().into_iter().map(begin));

        watched.retain(|it| it.partition.check(now, lag_max));
        for entry in watched.iter_mut() {
            entry.update(now);
        }

        let stuck = watched.iter().filter(|it| now >= it.at + STUCK_AFTER);
        let stuck = Vec::from_iter(stuck.map(|it| it.partition.id().clone()));

        let before = std::mem::replace(&mut *self.watched.stuck.lock(), stuck.clone());
        if before.is_empty()
            && let Some(first) = stuck.first()
        {
            tracing::warn!(
                count = stuck.len(), topic = %first.topic, partition = first.index,
                "partitions have acknowledged no records for five seconds; check the disks of their replicas, and the network"
            );
        }
    }
}
