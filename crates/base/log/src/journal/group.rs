//! The stages of a commit group: it collects records, gets its position in the ring, and is written.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::buffer::Buffer;
use super::entry::{HEADER_LEN, Header};
use super::member::Member;
use super::ring::EntryLocation;
use crate::error::LogError;
use crate::timeline::Timing;

/// Size of a definition without the topic's name.
const DEFINITION_LEN: usize = 1 + 4 + 16 + 4 + 2;

/// What the next commit writes.
#[derive(Debug)]
pub(super) struct Pending {
    /// Number of this commit group. The first one is 1.
    pub(super) number: u64,
    pub(super) body: Buffer,
    /// The partitions with something in this group, each once.
    pub(super) members: Vec<Arc<Member>>,
    /// Bytes that the definitions of all members would take.
    pub(super) definitions: usize,
    /// The entry has something that a later entry must prove.
    pub(super) needs_proof: bool,
    /// The entry is to prove the ones before it, so it is written even if it has no records.
    pub(super) is_proof: bool,
}

/// A commit group that is being written, and the offsets at which its members end.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) pending: Pending,
    pub(super) ends: Vec<i64>,
}

/// An entry that has its number and its position in the ring, and is ready to be written.
#[derive(Debug)]
pub struct Commit {
    pub(super) header: Header,
    pub(super) definitions: Vec<u8>,
    pub(super) group: Group,
    pub(super) place: EntryLocation,
}

/// A commit that the disk has finished.
#[derive(Debug)]
pub(super) struct WrittenCommit {
    pub(super) commit: Commit,
    /// By how many bytes its file grew.
    pub(super) grown: Result<u64, LogError>,
    pub(super) timing: Timing,
}

impl Pending {
    pub(super) fn empty(number: u64, body: Buffer) -> Pending {
        let members = Vec::new();
        Pending { number, body, members, definitions: 0, needs_proof: false, is_proof: false }
    }

    /// Adds a partition to this group, unless it is already in it.
    pub(super) fn add_member(&mut self, member: &Arc<Member>) {
        if member.group.swap(self.number, Ordering::Relaxed) != self.number {
            member.bytes.store(0, Ordering::Relaxed);
            self.members.push(member.clone());
            self.definitions += DEFINITION_LEN + member.topic.len();
        }
    }

    /// Size of the partition's batches in this group.
    pub(super) fn bytes_of(&self, member: &Member) -> usize {
        let is_in = member.group.load(Ordering::Relaxed) == self.number;
        if is_in { member.bytes.load(Ordering::Relaxed) } else { 0 }
    }

    /// The largest size that this group can have as an entry.
    pub(super) fn len_max(&self) -> u64 {
        u64::try_from(HEADER_LEN + self.definitions + self.body.len()).unwrap_or(u64::MAX)
    }

    /// Whether the group stays within `bytes_max` with `len` more bytes of `member`, and with that member's definition.
    pub(super) fn has_room(&self, bytes_max: usize, len: usize, member: &Member) -> bool {
        let definitions = self.definitions + DEFINITION_LEN + member.topic.len();
        self.body.len() + len + definitions <= bytes_max
    }
}
