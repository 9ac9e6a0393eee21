//! The key index of records that only the bucket has.
//!
//! The first filtered read of an object downloads it, and indexes it in memory. That index outlives
//! the object in the cache of downloads, so later readers skip the objects without their records.
//! Nothing is stored.
//!
//! `state` is held for look-ups. `building` is taken before it, and held while an object is indexed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::RemoteLogCache;
use env::Clock;
use env::thread::LongLock;
use log::{Candidates, KeySelection, MemoryRun};
use metadata::TopicId;
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use super::reads::{get_object, mark_read_to_end};
use crate::error::PartitionReadError;

/// No further object is indexed while the indexes have this size. Evicting instead would make each
/// reader of a long range index every object again, which costs more than a scan.
const INDEXES_BYTES_MAX: usize = 64 << 20;

/// An index that nobody has used for this long is dropped.
const EXPIRES_AFTER: Duration = Duration::from_secs(300);

/// The indexes of one node.
#[derive(Debug)]
pub(crate) struct RemoteKeyIndexes {
    clock: Arc<dyn Clock>,
    /// Devices that return together would otherwise each build the same index. They scan a little
    /// instead of waiting, because other cold reads need their threads.
    building: LongLock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    indexes: BTreeMap<ObjectId, ObjectIndex>,
    bytes: usize,
}

/// Sorts the objects of a partition by their offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ObjectId {
    topic: TopicId,
    partition: i32,
    /// After a truncation, other records may have the same offsets.
    epoch: LeaderEpoch,
    end: Offset,
}

#[derive(Debug)]
struct ObjectIndex {
    run: Arc<MemoryRun>,
    last_used: Duration,
}

impl RemoteKeyIndexes {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> RemoteKeyIndexes {
        RemoteKeyIndexes {
            clock,
            building: LongLock::default(),
            state: Mutex::default(),
        }
    }

    /// The candidates at the beginning of `offsets`, which lie in tiered storage. Fails with
    /// `Downloading` if their object has no index yet and is not in the cache `downloads`.
    pub(crate) fn next_candidates(
        &self,
        downloads: &RemoteLogCache,
        partition: &Partition,
        selection: &KeySelection<'_>,
        offsets: Range<Offset>,
    ) -> Result<Candidates, PartitionReadError> {
        let id = ObjectId {
            topic: partition.id().topic_id,
            partition: partition.id().index,
            epoch: partition.leader_epoch(),
            end: offsets.start.next(),
        };
        let run = if let Some(run) = self.find(id, offsets.start) {
            run
        } else {
            let object = get_object(downloads, partition, offsets.start)?;
            let end = object.offsets.end;
            let building = self.building.try_lock();
            if building.is_none() || self.state.lock().bytes >= INDEXES_BYTES_MAX {
                let end = end.min(offsets.end);
                return Ok(Candidates::Unindexed { end });
            }

            let batches = object.batches(object.offsets.start);
            let run = Arc::new(selection.index_in_memory(object.offsets.clone(), batches));
            self.insert(ObjectId { end, ..id }, run.clone());
            run
        };

        // The reader skips the object's last batch, so no read would let the cache evict it. The
        // least recently used objects go first, so the reader still finds this one.
        mark_read_to_end(downloads, partition, run.offsets().end);
        Ok(selection.next_candidates_in(&run, offsets))
    }

    /// The index that has `offset`. `first_id` is the lowest id that it can have.
    fn find(&self, first_id: ObjectId, offset: Offset) -> Option<Arc<MemoryRun>> {
        let last_id = ObjectId {
            end: Offset::MAX,
            ..first_id
        };
        let mut state = self.state.lock();
        let (_, index) = state.indexes.range_mut(first_id..=last_id).next()?;
        if !index.run.offsets().contains(&offset) {
            return None;
        }

        index.last_used = self.clock.monotonic();
        Some(index.run.clone())
    }

    fn insert(&self, id: ObjectId, run: Arc<MemoryRun>) {
        let last_used = self.clock.monotonic();
        let mut state = self.state.lock();
        state.bytes += run.size_bytes();
        if let Some(replaced) = state.indexes.insert(id, ObjectIndex { run, last_used }) {
            state.bytes -= replaced.run.size_bytes();
        }
    }

    /// Drops the indexes that nobody has used for a while.
    pub(crate) fn evict_expired(&self) {
        let now = self.clock.monotonic();
        let State { indexes, bytes } = &mut *self.state.lock();
        indexes.retain(|_, index| now.saturating_sub(index.last_used) < EXPIRES_AFTER);
        *bytes = indexes.values().map(|index| index.run.size_bytes()).sum();
    }
}
