//! What the replicas of a node have to tell the broker: high watermarks that have moved, logs that were cut, leaders
//! that lack committed records, and replicas that cannot write or are damaged. Nothing here has a timer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use metadata::PartitionAtEpoch;
use metadata::TopicId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::Context;
use crate::partition::{Partition, PartitionId};

#[derive(Debug, Default)]
pub(super) struct Reports {
    committed: Signal,
    progressed: Signal,
    cut: Mutex<Vec<PartitionId>>,
    disputes: Mutex<Vec<PartitionAtEpoch>>,
    disputed: Notify,
    stuck: Mutex<BTreeMap<(TopicId, i32), PartitionAtEpoch>>,
    got_stuck: Notify,
    damaged: Mutex<BTreeMap<PartitionId, Weak<Partition>>>,
    got_damaged: Notify,
    is_folder_doubted: AtomicBool,
}

/// Wakes one task. Raising it costs one atomic load, except for the first time after the task has woken.
#[derive(Debug, Default)]
struct Signal {
    is_raised: AtomicBool,
    raised: Notify,
}

impl Signal {
    fn raise(&self) {
        if !self.is_raised.load(Ordering::Relaxed) && !self.is_raised.swap(true, Ordering::AcqRel) {
            self.raised.notify_one();
        }
    }

    async fn until_raised(&self) {
        self.raised.notified().await;
        self.is_raised.store(false, Ordering::SeqCst);
    }
}

impl Context {
    /// Notes that this node's data directory is an old or unsure copy. To be called before any partition is created.
    pub fn doubt_folder(&self) {
        self.reports.is_folder_doubted.store(true, Ordering::Release);
    }

    pub(crate) fn is_folder_doubted(&self) -> bool {
        self.reports.is_folder_doubted.load(Ordering::Acquire)
    }

    /// Notes that a high watermark has moved. Only that of a replicated partition has to be saved.
    pub(crate) fn note_committed(&self, is_replicated: bool) {
        self.reports.progressed.raise();
        if is_replicated {
            self.reports.committed.raise();
        }
    }

    /// Notes that a follower has removed committed records.
    pub(crate) fn note_cut(&self, partition: &PartitionId) {
        self.reports.cut.lock().push(partition.clone());
        self.reports.committed.raise();
        self.reports.progressed.raise();
    }

    /// Waits until the high watermark of any partition has moved since the last call.
    pub async fn until_progressed(&self) {
        self.reports.progressed.until_raised().await;
    }

    /// Waits until the high watermark of a replicated partition has moved since the last call. Returns the partitions whose
    /// committed records were removed meanwhile.
    pub async fn until_committed(&self) -> Vec<PartitionId> {
        self.reports.committed.until_raised().await;
        std::mem::take(&mut self.reports.cut.lock())
    }

    pub(crate) fn note_stuck(&self, partition: PartitionAtEpoch) {
        self.reports.stuck.lock().insert((partition.topic, partition.partition), partition);
        self.reports.got_stuck.notify_one();
    }

    /// Waits until followers on this node cannot store records, and takes their partitions. They come again while that lasts.
    pub async fn stuck(&self) -> Vec<PartitionAtEpoch> {
        self.reports.got_stuck.notified().await;
        std::mem::take(&mut *self.reports.stuck.lock()).into_values().collect()
    }

    pub(crate) fn note_damaged(&self, partition: &Arc<Partition>) {
        self.reports.damaged.lock().insert(partition.id().clone(), Arc::downgrade(partition));
        self.reports.got_damaged.notify_one();
    }

    /// Waits until replicas on this node seem to be damaged, and takes them.
    pub async fn damaged(&self) -> Vec<Arc<Partition>> {
        self.reports.got_damaged.notified().await;
        let damaged = std::mem::take(&mut *self.reports.damaged.lock());
        damaged.values().filter_map(Weak::upgrade).collect()
    }

    /// Reports that the leader of a partition lacks committed records, so that the broker asks the controller for another one.
    pub(crate) fn dispute(&self, partition: PartitionAtEpoch) {
        let mut disputes = self.reports.disputes.lock();
        if !disputes.contains(&partition) {
            disputes.push(partition);
        }
        self.reports.disputed.notify_one();
    }

    /// Waits until followers on this node have committed records that their leaders lack, and takes their partitions.
    pub async fn disputes(&self) -> Vec<PartitionAtEpoch> {
        self.reports.disputed.notified().await;
        std::mem::take(&mut self.reports.disputes.lock())
    }
}
