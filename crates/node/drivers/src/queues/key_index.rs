//! The offsets of each key in a partition, for its keyed queues.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use coordinators::queue::keyed::KeyIndex;
use parking_lot::Mutex;
use records::delivery::QueueId;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use super::leader_queue::LeaderQueue;

/// The most offset spans in all indexes of a node, and the most keys that it remembers as finished.
/// Each takes up to 150 bytes.
pub(super) const INDEX_SPANS_MAX: usize = 1 << 20;
pub(super) const FINISHED_KEYS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct KeyIndexes(
    pub(super) Mutex<HashMap<(QueueId, LeaderEpoch), Arc<PartitionKeyIndex>>>,
);

/// Where the records of each key are in one partition, and how far the groups that read by key have
/// come.
#[derive(Debug)]
pub(super) struct PartitionKeyIndex {
    pub(super) partition: Arc<Partition>,
    /// Held by the one task that extends `keys`.
    pub(super) update_lock: tokio::sync::Mutex<()>,
    pub(super) keys: Mutex<KeyIndex>,
    /// The progress of each group that reads by key. Locked before `keys`.
    pub(super) groups: Mutex<HashMap<Arc<str>, GroupProgress>>,
}

#[derive(Debug, Default)]
pub(super) struct GroupProgress {
    /// For each key, the offset below which the group has finished its records.
    pub(super) finished_keys: HashMap<Arc<str>, Offset>,
    /// The start offset last stored in the group's marker queue, which has an empty key.
    pub(super) stored_log_start: Offset,
    pub(super) idle_sweeps: u32,
}

impl KeyIndexes {
    /// The first offset at or after `from` that may have the key.
    pub(super) fn next_offset_of_key(
        &self,
        queue: &LeaderQueue,
        key: &str,
        from: Offset,
    ) -> Option<Offset> {
        let index = self.0.lock().get(&(queue.id, queue.epoch))?.clone();
        index.keys.lock().next_candidate_offset(key, from)
    }

    /// Forgets which keys a group has finished.
    pub(super) fn forget_group(&self, group: &str, ids: &BTreeSet<QueueId>) {
        let indexes = self.0.lock().clone();
        for (_, index) in indexes.iter().filter(|((id, _), _)| ids.contains(id)) {
            index.groups.lock().remove(group);
        }
    }

    /// Returns the index of a partition's record keys for its current leader epoch, which it
    /// creates empty if necessary. Also returns the number of indexes on this node, which share one
    /// memory limit.
    pub(super) fn get_or_create(
        &self,
        partition: &Arc<Partition>,
    ) -> (Arc<PartitionKeyIndex>, usize) {
        let mut indexes = self.0.lock();
        let index = indexes
            .entry((queue_id(partition), partition.leader_epoch()))
            .or_insert_with(|| {
                Arc::new(PartitionKeyIndex {
                    partition: partition.clone(),
                    update_lock: Default::default(),
                    keys: Default::default(),
                    groups: Default::default(),
                })
            });
        (index.clone(), indexes.len())
    }
}

pub(super) fn queue_id(partition: &Partition) -> QueueId {
    QueueId {
        partition: partition.id().index,
        topic: partition.id().topic_id.0.into_bytes(),
    }
}
