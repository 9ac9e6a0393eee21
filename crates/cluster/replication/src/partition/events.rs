//! What the replicas of a node have to tell the broker: high watermarks that have moved, logs that
//! were truncated, leaders that have to be replaced, and replicas that cannot write or are damaged.
//! Nothing here has a timer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use metadata::PartitionAtEpoch;
use metadata::TopicId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::partition::{Partition, PartitionId};

/// Events that partitions record, and that tasks of the broker wait for. Each kind has one such
/// task.
#[derive(Debug, Default)]
pub(super) struct ReplicaEvents {
    replicated_commit: Signal,
    any_commit: Signal,
    /// The partitions that have lost committed records.
    truncated: Mutex<Vec<PartitionId>>,
    election_requests: Mutex<Vec<PartitionAtEpoch>>,
    election_requested: Notify,
    unwritable: Mutex<BTreeMap<(TopicId, i32), PartitionAtEpoch>>,
    became_unwritable: Notify,
    damaged: Mutex<BTreeMap<PartitionId, Weak<Partition>>>,
    became_damaged: Notify,
}

/// Wakes one task. Raising it costs one atomic load, except for the first time after the task has
/// woken.
#[derive(Debug, Default)]
struct Signal {
    is_raised: AtomicBool,
    raised: Notify,
}

impl Signal {
    fn raise(&self) {
        if self.is_raised.load(Ordering::Relaxed) {
            return;
        }
        let was_raised = self.is_raised.swap(true, Ordering::AcqRel);
        if !was_raised {
            self.raised.notify_one();
        }
    }

    async fn until_raised(&self) {
        self.raised.notified().await;
        self.is_raised.store(false, Ordering::SeqCst);
    }
}

impl ReplicaEvents {
    /// Records that the high watermark of a partition has moved. Only that of a replicated
    /// partition has to be checkpointed.
    pub(super) fn record_commit(&self, replica_count: usize) {
        self.any_commit.raise();
        if replica_count > 1 {
            self.replicated_commit.raise();
        }
    }

    /// Records that a follower has truncated committed records.
    pub(super) fn record_committed_truncation(&self, partition: &PartitionId) {
        self.truncated.lock().push(partition.clone());
        self.replicated_commit.raise();
        self.any_commit.raise();
    }

    pub(super) async fn wait_for_any_commit(&self) {
        self.any_commit.until_raised().await;
    }

    /// Returns the partitions whose committed records were truncated since the last call.
    pub(super) async fn wait_for_replicated_commit(&self) -> Vec<PartitionId> {
        self.replicated_commit.until_raised().await;
        std::mem::take(&mut self.truncated.lock())
    }

    pub(super) fn record_unwritable_follower(&self, partition: PartitionAtEpoch) {
        self.unwritable
            .lock()
            .insert((partition.topic, partition.partition), partition);
        self.became_unwritable.notify_one();
    }

    pub(super) async fn wait_for_unwritable_followers(&self) -> Vec<PartitionAtEpoch> {
        self.became_unwritable.notified().await;
        std::mem::take(&mut *self.unwritable.lock())
            .into_values()
            .collect()
    }

    pub(super) fn record_damaged_replica(&self, partition: &Arc<Partition>) {
        self.damaged
            .lock()
            .insert(partition.id().clone(), Arc::downgrade(partition));
        self.became_damaged.notify_one();
    }

    pub(super) async fn wait_for_damaged_replicas(&self) -> Vec<Arc<Partition>> {
        self.became_damaged.notified().await;
        let damaged = std::mem::take(&mut *self.damaged.lock());
        damaged.values().filter_map(Weak::upgrade).collect()
    }

    /// Has the broker ask the controller to replace the partition's leader, which lacks committed
    /// records or cannot use its log.
    pub(super) fn request_election(&self, partition: PartitionAtEpoch) {
        let mut requests = self.election_requests.lock();
        if !requests.contains(&partition) {
            requests.push(partition);
        }
        self.election_requested.notify_one();
    }

    pub(super) async fn wait_for_election_requests(&self) -> Vec<PartitionAtEpoch> {
        self.election_requested.notified().await;
        std::mem::take(&mut self.election_requests.lock())
    }
}
