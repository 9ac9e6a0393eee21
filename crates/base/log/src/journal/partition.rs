//! The state of a partition in the journal.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use records::Offset;
use uuid::Uuid;

use super::entry::JournalRecord;

/// The state that the journal keeps for a partition.
#[derive(Debug)]
pub(crate) struct JournalPartition {
    /// The short id that stands for the partition in journal entries.
    pub(super) log_id: u32,
    pub(super) topic: String,
    pub(super) index: i32,
    pub(super) topic_id: Uuid,
    /// The id of the last commit group that has something of the partition.
    pub(super) last_group_id: AtomicU64,
    /// Size of its batches in that group.
    pub(super) bytes_in_group: AtomicUsize,
    /// The end offset of what was added to the journal, and the end offset of what the journal has
    /// made durable.
    pub(super) appended_end: AtomicI64,
    pub(super) committed_end: AtomicI64,
    /// The end offset that was last recorded for the partition ([`super::durable_ends`]).
    pub(super) recorded_end: AtomicI64,
    /// The partition became durable further since the journal last stored its checkpoint offsets
    /// ([`super::proof`]).
    pub(super) awaits_proof: AtomicBool,
}

impl JournalPartition {
    /// Creates the state of a partition that has nothing in the write-ahead journal yet. `log_id`
    /// stands for it in journal entries.
    pub(super) fn new(log_id: u32, topic: &str, index: i32, topic_id: Uuid) -> JournalPartition {
        JournalPartition {
            log_id,
            topic: topic.to_owned(),
            index,
            topic_id,
            last_group_id: AtomicU64::new(0),
            bytes_in_group: AtomicUsize::new(0),
            appended_end: AtomicI64::new(0),
            committed_end: AtomicI64::new(0),
            recorded_end: AtomicI64::new(0),
            awaits_proof: AtomicBool::new(false),
        }
    }

    /// Everything before this offset that was added to the journal is durable.
    pub fn committed_end(&self) -> Offset {
        Offset(self.committed_end.load(Ordering::Acquire))
    }

    pub(super) fn definition(&self) -> JournalRecord<'_> {
        let log_id = self.log_id;
        let topic_id = self.topic_id;
        let partition = self.index;
        JournalRecord::Define {
            log_id,
            topic_id,
            partition,
            topic: &self.topic,
        }
    }
}
