//! The offsets of each key in a partition, for its keyed queues.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use coordinators::queue::keyed::KeyIndex;
use parking_lot::Mutex;
use records::delivery::QueueId;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use super::led::LedQueue;

/// The most offset spans in all indexes of a node, and the most keys that it remembers as finished. Each takes up to 150 bytes.
pub(super) const SPANS_MAX: usize = 1 << 20;
pub(super) const FINISHED_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct Indexes(pub(super) Mutex<HashMap<(QueueId, LeaderEpoch), Arc<Index>>>);

#[derive(Debug)]
pub(super) struct Index {
    pub(super) partition: Arc<Partition>,
    /// Held by the one task that extends `keys`.
    pub(super) reading: tokio::sync::Mutex<()>,
    pub(super) keys: Mutex<KeyIndex>,
    /// The progress of each group that reads by key. Locked before `keys`.
    pub(super) readers: Mutex<HashMap<Arc<str>, GroupProgress>>,
}

#[derive(Debug, Default)]
pub(super) struct GroupProgress {
    /// For each key, the offset below which the group has finished its records.
    pub(super) finished: HashMap<Arc<str>, Offset>,
    /// The start offset last stored in the group's marker queue, which has an empty key.
    pub(super) marked: Offset,
    pub(super) idle_sweeps: u32,
}

impl Indexes {
    /// The first offset at or after `from` that may have the key.
    pub(super) fn next(&self, queue: &LedQueue, key: &str, from: Offset) -> Option<Offset> {
        let index = self.0.lock().get(&(queue.id, queue.epoch))?.clone();
        index.keys.lock().next(key, from)
    }

    /// Forgets which keys a group has finished.
    pub(super) fn forget(&self, group: &str, ids: &BTreeSet<QueueId>) {
        let all = self.0.lock().clone();
        for (_, index) in all.iter().filter(|((id, _), _)| ids.contains(id)) {
            index.readers.lock().remove(group);
        }
    }

    /// Returns the index of a partition, which it creates if necessary, and the number of indexes that share the memory limit.
    pub(super) fn of(&self, partition: &Arc<Partition>) -> (Arc<Index>, usize) {
        let mut all = self.0.lock();
        let index =
            all.entry((queue_id(partition), partition.leader_epoch())).or_insert_with(|| {
                Arc::new(Index {
                    partition: partition.clone(),
                    reading: Default::default(),
                    keys: Default::default(),
                    readers: Default::default(),
                })
            });
        (index.clone(), all.len())
    }
}

pub(super) fn queue_id(partition: &Partition) -> QueueId {
    QueueId { partition: partition.id().index, topic: partition.id().topic_id.0.into_bytes() }
}
