//! Which open records have to be processed one after the other.
//!
//! Records with the same ordering key form a line. Lines are not stored: a new leader meets the open records in
//! the order of their offsets, and learns their keys again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use records::Offset;

/// The hash of an ordering key. Keys that collide share a line, which only costs concurrency.
pub type Line = u64;

/// The open records that have an ordering key.
#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    by_offset: BTreeMap<Offset, Line>,
    by_line: BTreeSet<(Line, Offset)>,
    /// Records that an earlier leader has leased, whose keys are not known yet.
    pub(super) unread: BTreeSet<Offset>,
}

impl Lines {
    /// Adds a record, unless it is in a line already.
    pub(super) fn join(&mut self, offset: Offset, line: Line) {
        self.by_line.insert((*self.by_offset.entry(offset).or_insert(line), offset));
    }

    /// The previous open record with the same ordering key.
    pub(super) fn before(&self, offset: Offset) -> Option<Offset> {
        let line = *self.by_offset.get(&offset)?;
        Some(self.by_line.range((line, Offset::ZERO)..(line, offset)).next_back()?.1)
    }

    /// The next open record with the same ordering key.
    pub(super) fn after(&self, offset: Offset) -> Option<Offset> {
        let line = *self.by_offset.get(&offset)?;
        Some(self.by_line.range((line, offset.next())..=(line, Offset::MAX)).next()?.1)
    }

    /// Removes `offsets` from `unread`, because their ordering keys are no longer needed.
    pub(super) fn pass(&mut self, offsets: &Range<Offset>) {
        while let Some(&offset) = self.unread.range(offsets.start..).next()
            && offset < offsets.end
        {
            self.unread.remove(&offset);
        }
    }

    /// Removes the records at `offsets` from their lines. A line is the open records with one ordering key. Returns the records that have
    /// become the first of their lines.
    pub(super) fn leave(&mut self, offsets: &Range<Offset>) -> Vec<Offset> {
        self.pass(offsets);
        let mut heads = Vec::new();
        while let Some((&offset, &line)) = self.by_offset.range(offsets.start..).next()
            && offset < offsets.end
        {
            if self.before(offset).is_none() {
                heads.extend(self.after(offset));
            }
            self.by_offset.remove(&offset);
            self.by_line.remove(&(line, offset));
        }
        heads
    }
}
