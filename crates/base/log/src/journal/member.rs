//! The state of a partition in the journal.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use records::Offset;
use uuid::Uuid;

use super::entry::Record;

/// The state that the journal keeps for a partition.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) number: u32,
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) topic_id: Uuid,
    /// Number of the last commit group that has something of the partition.
    pub(super) group: AtomicU64,
    /// Size of its batches in that group.
    pub(super) bytes: AtomicUsize,
    /// The end offset of what was added to the journal, and the end offset of what the journal has made durable.
    pub(super) written: AtomicI64,
    pub(super) committed: AtomicI64,
    /// The end offset that was last recorded for the partition ([`super::durable_ends`]).
    pub(super) recorded: AtomicI64,
    /// The partition became durable further since the journal last marked it ([`super::proof`]).
    pub(super) unmarked: AtomicBool,
}

impl Member {
    /// Creates the state of a partition that is not in the journal yet.
    pub(super) fn new(number: u32, topic: &str, partition: i32, topic_id: Uuid) -> Member {
        Member {
            number,
            topic: topic.to_owned(),
            partition,
            topic_id,
            group: AtomicU64::new(0),
            bytes: AtomicUsize::new(0),
            written: AtomicI64::new(0),
            committed: AtomicI64::new(0),
            recorded: AtomicI64::new(0),
            unmarked: AtomicBool::new(false),
        }
    }

    /// Everything before this offset that was added to the journal is durable.
    pub fn committed(&self) -> Offset {
        Offset(self.committed.load(Ordering::Acquire))
    }

    pub(super) fn definition(&self) -> Record<'_> {
        let log = self.number;
        let topic_id = self.topic_id;
        let partition = self.partition;
        Record::Define { log, topic_id, partition, topic: &self.topic }
    }
}
