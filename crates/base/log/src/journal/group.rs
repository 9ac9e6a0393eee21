//! The stages of a commit group: it collects records, gets its position in the ring, and is
//! written.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::buffer::EntryBuffer;
use super::entry::{EntryHeader, HEADER_LEN};
use super::partition::JournalPartition;
use super::ring::EntryLocation;
use crate::error::LogError;
use crate::timeline::WorkTiming;

/// Size of a definition without the topic's name.
const DEFINITION_LEN: usize = 1 + 4 + 16 + 4 + 2;

/// What the next commit writes.
#[derive(Debug)]
pub(super) struct PendingGroup {
    /// The id of this commit group. Ids count up from 1.
    pub(super) id: u64,
    pub(super) body: EntryBuffer,
    /// The partitions with something in this group, each once.
    pub(super) partitions: Vec<Arc<JournalPartition>>,
    /// Bytes that the definitions of all these partitions would take.
    pub(super) definitions_len: usize,
    /// The entry has something that a later entry must prove.
    pub(super) needs_proof: bool,
    /// The entry is to prove the ones before it, so it is written even if it has no records.
    pub(super) is_proof: bool,
}

/// A commit group that is being written, and the offsets at which its partitions end.
#[derive(Debug)]
pub(super) struct CommitGroup {
    pub(super) pending: PendingGroup,
    pub(super) end_offsets: Vec<i64>,
}

/// An entry that has its number and its position in the ring, and is ready to be written.
#[derive(Debug)]
pub struct JournalCommit {
    pub(super) header: EntryHeader,
    pub(super) definitions: Vec<u8>,
    pub(super) group: CommitGroup,
    pub(super) location: EntryLocation,
}

/// A commit that the disk has finished.
#[derive(Debug)]
pub(super) struct WrittenCommit {
    pub(super) commit: JournalCommit,
    /// By how many bytes its file grew.
    pub(super) grown_bytes: Result<u64, LogError>,
    pub(super) timing: WorkTiming,
}

impl PendingGroup {
    /// A group of journal records that has nothing to commit yet. `body` is an empty buffer to
    /// reuse.
    pub(super) fn empty(id: u64, body: EntryBuffer) -> PendingGroup {
        let partitions = Vec::new();
        PendingGroup {
            id,
            body,
            partitions,
            definitions_len: 0,
            needs_proof: false,
            is_proof: false,
        }
    }

    /// Adds a partition to this group of journal records, unless it is already in it. The partition
    /// remembers its last group, so this needs no search.
    pub(super) fn add_partition(&mut self, partition: &Arc<JournalPartition>) {
        let previous_group = partition.last_group_id.swap(self.id, Ordering::Relaxed);
        if previous_group != self.id {
            partition.bytes_in_group.store(0, Ordering::Relaxed);
            self.partitions.push(partition.clone());
            self.definitions_len += DEFINITION_LEN + partition.topic.len();
        }
    }

    /// Size of the partition's batches in this group.
    pub(super) fn bytes_of(&self, partition: &JournalPartition) -> usize {
        let is_in_group = partition.last_group_id.load(Ordering::Relaxed) == self.id;
        if is_in_group {
            partition.bytes_in_group.load(Ordering::Relaxed)
        } else {
            0
        }
    }

    /// The largest size that this group can have as an entry.
    pub(super) fn len_max(&self) -> u64 {
        u64::try_from(HEADER_LEN + self.definitions_len + self.body.len()).unwrap_or(u64::MAX)
    }

    /// Whether the group stays within `bytes_max` with `len` more bytes of `partition`, and with
    /// that partition's definition.
    pub(super) fn fits(&self, bytes_max: usize, len: usize, partition: &JournalPartition) -> bool {
        let definitions_len = self.definitions_len + DEFINITION_LEN + partition.topic.len();
        self.body.len() + len + definitions_len <= bytes_max
    }
}
