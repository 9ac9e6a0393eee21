//! Counts the records that wait, where offsets alone do not tell that: with priorities, limits, delays or transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use broker::entries::Window;
use broker::topology::Rules;
use records::Offset;

use crate::message::Facts;

/// Counts each record from the end of its priority's progress up to `end`.
#[derive(Default)]
pub(super) struct Backlog {
    pub end: Offset,
    /// The records and the bytes of each priority. Empty if they have to be counted anew.
    pub sums: Vec<(i64, i64)>,
    /// Only for a queue with a limit on bytes.
    returned: Option<Returned>,
}

/// The ready records below the ends of the priorities: they were put back, or a selector has passed over them.
#[derive(Default)]
struct Returned {
    sizes: BTreeMap<Offset, i64>,
    bytes: i64,
    /// The sizes of the ready records among these offsets have yet to be read.
    unread: Vec<Range<Offset>>,
}

impl Backlog {
    pub(super) fn begin(ends: &[Offset], rules: &Rules) -> Backlog {
        let mut backlog = Backlog {
            end: ends.iter().copied().min().unwrap_or_default(),
            sums: vec![(0, 0); ends.len()],
            returned: rules.bytes_max.map(|_| Returned::default()),
        };
        backlog.note_returned(Offset::ZERO..Offset::MAX);
        backlog
    }

    /// `ends` are those of the priorities.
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

    /// The progress of a priority has passed a record.
    pub(super) fn remove(&mut self, level: usize, facts: Facts) {
        if let Some((count, bytes)) = self.sums.get_mut(level) {
            *count -= 1;
            *bytes -= facts.bytes;
        }
    }

    /// Some of these records may be ready again.
    pub(super) fn note_returned(&mut self, offsets: Range<Offset>) {
        self.returned.iter_mut().for_each(|it| it.unread.push(offsets.clone()));
    }

    /// A record below the end of its priority is ready.
    pub(super) fn add_returned(&mut self, offset: Offset, facts: Facts) {
        if let Some(Returned { sizes, bytes, .. }) = &mut self.returned {
            *bytes += facts.bytes - sizes.insert(offset, facts.bytes).unwrap_or(0);
        }
    }

    /// None of these records is ready any more.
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

    /// The records that were never delivered, and the bytes of all ready ones.
    pub(super) fn total(&self) -> (i64, i64) {
        let returned = self.returned.as_ref().map_or(0, |it| it.bytes);
        self.sums.iter().fold((0, returned), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }

    /// The next offsets whose ready records have no size yet.
    pub(super) fn take_unread(&mut self) -> Option<Range<Offset>> {
        self.returned.as_mut()?.unread.pop()
    }
}
