//! Counts the waiting records of a queue whose offsets do not tell that number, because of priorities, limits, delays or transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use broker::entries::Window;
use broker::topology::Rules;
use records::Offset;

use crate::message::Facts;

/// The counts of the records that were never delivered: those from the end of each priority's progress up to `end`.
#[derive(Default)]
pub(super) struct Backlog {
    pub end: Offset,
    /// The records and the bytes of each priority. Empty if they have to be counted anew.
    pub sums: Vec<(i64, i64)>,
    /// Only for a queue with a limit on bytes.
    returned: Option<Returned>,
}

/// The sizes of the ready records below the end of their priority's progress. They were requeued, or a selector has skipped them.
#[derive(Default)]
struct Returned {
    sizes: BTreeMap<Offset, i64>,
    bytes: i64,
    /// The sizes of the ready records among these offsets have yet to be read.
    unread: Vec<Range<Offset>>,
}

impl Backlog {
    /// An empty backlog that counts from the lowest of `ends`, which has the end of each priority's progress.
    pub(super) fn begin(ends: &[Offset], rules: &Rules) -> Backlog {
        let mut backlog = Backlog {
            end: ends.iter().copied().min().unwrap_or_default(),
            sums: vec![(0, 0); ends.len()],
            returned: rules.bytes_max.map(|_| Returned::default()),
        };
        backlog.note_returned(Offset::ZERO..Offset::MAX);
        backlog
    }

    /// Counts the records of a window, and moves `end` past it. `ends` has the end of each priority's progress.
    pub(super) fn extend(&mut self, window: &Window, ends: &[Offset], rules: &Rules) {
        for entry in &window.entries {
            let facts = Facts::of(&entry.record());
            let level = usize::from(rules.level_of(facts.priority));
            if entry.offset >= ends[level] {
                self.sums[level] = (self.sums[level].0 + 1, self.sums[level].1 + facts.bytes);
            }
        }
        self.end = window.offsets.end;
    }

    /// Subtracts a record that the progress of its priority has just passed.
    pub(super) fn remove(&mut self, level: usize, facts: Facts) {
        if let Some((count, bytes)) = self.sums.get_mut(level) {
            *count -= 1;
            *bytes -= facts.bytes;
        }
    }

    /// Notes that some records in this range may be ready again, so that their sizes are read later.
    pub(super) fn note_returned(&mut self, offsets: Range<Offset>) {
        self.returned.iter_mut().for_each(|it| it.unread.push(offsets.clone()));
    }

    /// Counts the bytes of a ready record that lies below the end of its priority's progress.
    pub(super) fn add_returned(&mut self, offset: Offset, facts: Facts) {
        if let Some(Returned { sizes, bytes, .. }) = &mut self.returned {
            *bytes += facts.bytes - sizes.insert(offset, facts.bytes).unwrap_or(0);
        }
    }

    /// Subtracts the bytes of the returned records in this range, which are no longer ready.
    pub(super) fn remove_returned(&mut self, offsets: Range<Offset>) {
        if let Some(Returned { sizes, bytes, .. }) =
            self.returned.as_mut().filter(|_| !offsets.is_empty())
        {
            *bytes -= sizes.extract_if(offsets, |_, _| true).map(|it| it.1).sum::<i64>();
        }
    }

    pub(super) fn count(&self, level: usize) -> i64 {
        self.sums.get(level).map_or(0, |it| it.0)
    }

    /// Returns the number of records that were never delivered, and the bytes of all ready records.
    pub(super) fn total(&self) -> (i64, i64) {
        let returned = self.returned.as_ref().map_or(0, |it| it.bytes);
        self.sums.iter().fold((0, returned), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }

    /// The next offsets whose ready records have no size yet.
    pub(super) fn take_unread(&mut self) -> Option<Range<Offset>> {
        self.returned.as_mut()?.unread.pop()
    }
}
