//! Counts the waiting records of a queue whose offsets do not tell that number, because of priorities, limits, delays or transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use broker::entries::Window;
use broker::topology::QueueArguments;
use records::Offset;

use crate::message::DispatchInfo;

/// The counts of the records that were never delivered: those from the end of each priority's progress up to `end`.
#[derive(Default)]
pub(super) struct Backlog {
    pub end: Offset,
    /// The records and the bytes of each priority. Empty if they have to be counted anew.
    pub sums: Vec<(i64, i64)>,
    /// Only for a queue with a limit on bytes.
    returned: Option<ReturnedRecords>,
}

/// The sizes of the ready records below the end of their priority's progress. They were requeued, or a selector has skipped them.
#[derive(Default)]
struct ReturnedRecords {
    sizes: BTreeMap<Offset, i64>,
    bytes: i64,
    /// The sizes of the ready records among these offsets have yet to be read.
    unread: Vec<Range<Offset>>,
}

impl Backlog {
    /// An empty backlog that counts from the lowest of `ends`, which has the end of each priority's progress.
    pub(super) fn begin(ends: &[Offset], rules: &QueueArguments) -> Backlog {
        let mut backlog = Backlog {
            end: ends.iter().copied().min().unwrap_or_default(),
            sums: vec![(0, 0); ends.len()],
            returned: rules.bytes_max.map(|_| ReturnedRecords::default()),
        };
        backlog.note_returned(Offset::ZERO..Offset::MAX);
        backlog
    }

    /// Counts the records of a window, and moves `end` past it. `ends` has the end of each priority's progress.
    pub(super) fn extend(&mut self, window: &Window, ends: &[Offset], rules: &QueueArguments) {
        for entry in &window.entries {
            let info = DispatchInfo::of(&entry.record());
            let level = usize::from(rules.level_of(info.priority));
            if entry.offset >= ends[level] {
                let (count, bytes) = &mut self.sums[level];
                *count += 1;
                *bytes += info.bytes;
            }
        }
        self.end = window.offsets.end;
    }

    /// Subtracts a record that the progress of its priority has just passed.
    pub(super) fn remove(&mut self, level: usize, info: DispatchInfo) {
        if let Some((count, bytes)) = self.sums.get_mut(level) {
            *count -= 1;
            *bytes -= info.bytes;
        }
    }

    /// Notes that some records in this range may be ready again, so that their sizes are read later.
    pub(super) fn note_returned(&mut self, offsets: Range<Offset>) {
        if let Some(returned) = &mut self.returned {
            returned.unread.push(offsets);
        }
    }

    /// Counts the bytes of a ready record that lies below the end of its priority's progress.
    pub(super) fn add_returned(&mut self, offset: Offset, info: DispatchInfo) {
        if let Some(ReturnedRecords { sizes, bytes, .. }) = &mut self.returned {
            *bytes += info.bytes - sizes.insert(offset, info.bytes).unwrap_or(0);
        }
    }

    /// Subtracts the bytes of the returned records in this range, which are no longer ready.
    pub(super) fn remove_returned(&mut self, offsets: Range<Offset>) {
        if let Some(ReturnedRecords { sizes, bytes, .. }) = &mut self.returned
            && !offsets.is_empty()
        {
            *bytes -= sizes.extract_if(offsets, |_, _| true).map(|(_, size)| size).sum::<i64>();
        }
    }

    pub(super) fn count(&self, level: usize) -> i64 {
        self.sums.get(level).map_or(0, |(count, _)| *count)
    }

    /// Returns the number of records that were never delivered, and the bytes of all ready records.
    pub(super) fn total(&self) -> (i64, i64) {
        let returned = self.returned.as_ref().map_or(0, |it| it.bytes);
        self.sums.iter().fold((0, returned), |(total_count, total_bytes), (count, bytes)| {
            (total_count + count, total_bytes + bytes)
        })
    }

    /// The next offsets whose ready records have no size yet.
    pub(super) fn take_unread(&mut self) -> Option<Range<Offset>> {
        self.returned.as_mut()?.unread.pop()
    }
}
