//! The messages that a consumer has not delivered yet, and their exact number.
//!
//! Invariant: it awaits the messages in `upcoming` that the stream still has, and all matching ones
//! from `searched_end` on. `pending` is their number.

use std::collections::VecDeque;

use crate::filters::Filters;
use crate::index::{Indexed, MessageIndex};
use crate::limits::LOOKAHEAD;
use crate::sequence::Sequence;

/// The capacity of `upcoming` that an idle consumer keeps.
const IDLE_CAPACITY: usize = 8;

#[derive(Debug)]
pub(super) struct Cursor {
    filters: Filters,
    /// The sequence after its last delivery.
    next: Sequence,
    pending: u64,
    upcoming: VecDeque<Sequence>,
    searched_end: Sequence,
    /// Whether no message from `searched_end` on matches. A new one then needs no search.
    is_search_complete: bool,
    /// Up to this sequence, only the last message of each subject counts.
    snapshot_end: Sequence,
}

impl Cursor {
    pub fn new(
        filters: Filters,
        next: Sequence,
        snapshot_end: Sequence,
        index: &MessageIndex,
    ) -> Cursor {
        let mut upcoming = Vec::new();
        if next <= snapshot_end {
            upcoming.extend(index.subjects_matching(&filters).filter_map(|subject| {
                let count = subject
                    .sequences
                    .partition_point(|sequence| *sequence <= snapshot_end);
                let last = *subject.sequences.get(count.checked_sub(1)?)?;
                (last >= next).then_some(last)
            }));
            upcoming.sort_unstable();
        }

        let searched_end = next.max(snapshot_end + 1);
        let unsearched = index.count_matching(&filters, searched_end);
        Cursor {
            filters,
            next,
            pending: upcoming.len() as u64 + unsearched,
            upcoming: upcoming.into(),
            searched_end,
            is_search_complete: unsearched == 0,
            snapshot_end,
        }
    }

    pub fn filters(&self) -> &Filters {
        &self.filters
    }

    pub fn next(&self) -> Sequence {
        self.next
    }

    pub fn pending(&self) -> u64 {
        self.pending
    }

    pub fn memory_bytes(&self) -> usize {
        self.upcoming.capacity() * size_of::<Sequence>()
    }

    pub fn snapshot_end(&self) -> Sequence {
        self.snapshot_end
    }

    /// Whether a message that its filters select is still to be delivered.
    pub fn awaits(&self, sequence: Sequence) -> bool {
        sequence >= self.searched_end || self.upcoming.binary_search(&sequence).is_ok()
    }

    pub fn on_commit(&mut self, sequence: Sequence) {
        if sequence < self.searched_end {
            return;
        }
        self.pending += 1;
        self.is_search_complete &= self.upcoming.len() < LOOKAHEAD;
        if self.is_search_complete {
            self.upcoming.push_back(sequence);
            self.searched_end = sequence + 1;
        }
    }

    pub fn on_remove(&mut self, sequence: Sequence) {
        if self.awaits(sequence) {
            self.count_one_less();
        }
    }

    /// The next message.
    pub fn peek<'a>(&mut self, index: &'a MessageIndex) -> Option<Indexed<'a>> {
        while self.pending > 0 {
            if self.upcoming.is_empty() {
                let found = index.next_matching(&self.filters, self.searched_end, LOOKAHEAD);
                self.searched_end = found.last()? + 1;
                self.is_search_complete = found.len() as u64 == self.pending;
                self.upcoming = found.into();
            }
            if let Some(message) = index.get(*self.upcoming.front()?) {
                return Some(message);
            }
            self.upcoming.pop_front();
        }
        None
    }

    /// The next message, without keeping the result of the search.
    pub fn first<'a>(&self, index: &'a MessageIndex) -> Option<Indexed<'a>> {
        if self.pending == 0 {
            return None;
        }
        let mut upcoming = self.upcoming.iter();
        upcoming
            .find_map(|sequence| index.get(*sequence))
            .or_else(|| {
                let found = index.next_matching(&self.filters, self.searched_end, 1);
                index.get(*found.first()?)
            })
    }

    /// Moves past the message of [`Cursor::peek`].
    pub fn advance(&mut self) {
        if let Some(sequence) = self.upcoming.pop_front() {
            self.next = sequence + 1;
            self.count_one_less();
        }
    }

    fn count_one_less(&mut self) {
        self.pending -= 1;
        if self.pending == 0 {
            self.upcoming.clear();
            self.upcoming.shrink_to(IDLE_CAPACITY);
            self.is_search_complete = true;
        }
    }
}
