//! How far the summaries of a stream have got.
//!
//! A summary is a page of the index in the checkpoints. A replay takes old messages from there, so
//! it reads only the end of the log, and needs no tiered storage.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::SUMMARY_DELAY_MS;
use crate::sequence::Sequence;
use crate::time::Now;

#[derive(Debug, Default)]
pub(super) struct Summaries {
    /// They have all messages below this sequence.
    pub end: Sequence,
    /// The next checkpoints move `end` up to here.
    pub due_end: Sequence,
    /// When `due_end` moves next, and at most how far. Messages that go sooner cost no summary.
    next_step: Option<(i64, Sequence)>,
    /// The rows of each stored summary, with those of removed messages.
    pub row_counts: BTreeMap<u64, usize>,
    /// The pages whose summaries are written again, because most of their rows are outdated.
    pub outdated: BTreeSet<u64>,
}

impl Summaries {
    /// Follows the clock. The stream's messages are below `committed_end`, and a replay needs the
    /// ids of those from `first_with_id` on.
    pub fn advance(&mut self, committed_end: Sequence, first_with_id: Option<Sequence>, now: Now) {
        if let Some((_, end)) = self.next_step.take_if(|(due_ms, _)| *due_ms <= now.ms) {
            self.due_end = end.min(first_with_id.unwrap_or(end));
        }
        if self.next_step.is_none() && self.due_end.max(self.end).max(1) < committed_end {
            self.next_step = Some((now.ms + SUMMARY_DELAY_MS, committed_end));
        }
    }

    pub fn next_step_ms(&self) -> Option<i64> {
        self.next_step.map(|(due_ms, _)| due_ms)
    }

    pub fn is_due(&self) -> bool {
        self.end < self.due_end || !self.outdated.is_empty()
    }

    /// Notes how many messages a page has left.
    pub fn on_page_changed(&mut self, page: u64, message_count: usize) {
        let row_count = self.row_counts.get(&page);
        if row_count.is_some_and(|row_count| *row_count >= 2 * message_count) {
            self.outdated.insert(page);
        }
    }
}
