//! The ids of the recent messages of a stream, by which it knows a duplicate.
//!
//! An id is kept for the whole `duplicate_window`, also if its message is removed.

use std::collections::{HashMap, VecDeque};

use siphasher::sip128::SipHasher13;

use crate::sequence::Sequence;

/// About the memory of one id, with the slack of both collections.
const BYTES_PER_ID: usize = 80;

type Digest = [u8; 16];

#[derive(Debug, Default)]
pub(crate) struct MessageIds {
    sequences: HashMap<Digest, Sequence>,
    /// In the order of the log.
    recent: VecDeque<RecentId>,
}

#[derive(Debug)]
struct RecentId {
    digest: Digest,
    sequence: Sequence,
    time_ms: i64,
}

fn digest_of(id: &str) -> Digest {
    SipHasher13::new().hash(id.as_bytes()).as_bytes()
}

impl MessageIds {
    /// The sequence of the message that had this id.
    pub fn find(&self, id: &str) -> Option<Sequence> {
        self.sequences.get(&digest_of(id)).copied()
    }

    /// Remembers the id of the newest message, unless it is known.
    pub fn insert(&mut self, id: &str, sequence: Sequence, time_ms: i64) {
        let digest = digest_of(id);
        // The ids expire from the front, also if a clock has gone back.
        let time_ms = time_ms.max(self.newest_time_ms().unwrap_or(i64::MIN));
        if *self.sequences.entry(digest).or_insert(sequence) == sequence {
            self.recent.push_back(RecentId {
                digest,
                sequence,
                time_ms,
            });
        }
    }

    /// Forgets the messages from `first` on, which the log has not taken.
    pub fn truncate(&mut self, first: Sequence) {
        while let Some(id) = self.recent.pop_back_if(|id| id.sequence >= first) {
            self.sequences.remove(&id.digest);
        }
    }

    /// Forgets the messages up to this time.
    pub fn expire(&mut self, until_ms: i64) {
        while let Some(id) = self.recent.pop_front_if(|id| id.time_ms <= until_ms) {
            self.sequences.remove(&id.digest);
        }
        if self.recent.is_empty() && self.recent.capacity() > 0 {
            *self = MessageIds::default();
        }
    }

    pub fn oldest_sequence(&self) -> Option<Sequence> {
        self.recent.front().map(|id| id.sequence)
    }

    pub fn newest_time_ms(&self) -> Option<i64> {
        self.recent.back().map(|id| id.time_ms)
    }

    pub fn memory_bytes(&self) -> usize {
        self.recent.len() * BYTES_PER_ID
    }
}
