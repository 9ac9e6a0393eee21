//! The offsets of each key in a partition, for its keyed queues.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use coordinators::queue::keyed::KeyIndex;
use parking_lot::Mutex;
use records::delivery::QueueId;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use super::led::LedQueue;

/// Spans in all indexes of a node, and keys that it remembers as finished. Each takes up to 150 bytes.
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
    /// By group. Locked before `keys`.
    pub(super) readers: Mutex<HashMap<Arc<str>, Reader>>,
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The group has finished the records of a key below this offset.
    pub(super) finished: HashMap<Arc<str>, Offset>,
    /// The start of the group's mark.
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

    /// The index of a partition, and how many share the memory.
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
