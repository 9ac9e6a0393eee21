//! Counts the waiting records of a queue whose offsets do not tell that number, because of
//! priorities, limits, delays or transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use broker::entries::RecordWindow;
use broker::topology::QueueArguments;
use records::Offset;

use crate::message::DispatchInfo;

/// The counts of the records that were never delivered: those from the end of each priority's
/// progress up to `end`.
#[derive(Default)]
pub(super) struct Backlog {
    pub counted_end: Offset,
    /// The records and the bytes of each priority. Empty if they have to be counted anew.
    pub count_and_bytes_by_level: Vec<(i64, i64)>,
    /// Only for a queue with a limit on bytes.
    requeued: Option<RequeuedRecords>,
}

/// The sizes of the ready records below the end of their priority's progress. They were requeued,
/// or a selector has skipped them.
#[derive(Default)]
struct RequeuedRecords {
    sizes: BTreeMap<Offset, i64>,
    bytes: i64,
    /// The sizes of the ready records among these offsets have yet to be read.
    unmeasured_ranges: Vec<Range<Offset>>,
}

impl Backlog {
    /// Creates an empty count of a queue's waiting records. `progress_ends` has, for each priority
    /// level, the offset from which its records were never delivered. Counting starts at the lowest
    /// of them.
    pub(super) fn new(progress_ends: &[Offset], queue_arguments: &QueueArguments) -> Backlog {
        let mut backlog = Backlog {
            counted_end: progress_ends.iter().copied().min().unwrap_or_default(),
            count_and_bytes_by_level: vec![(0, 0); progress_ends.len()],
            requeued: queue_arguments
                .bytes_max
                .map(|_| RequeuedRecords::default()),
        };
        backlog.mark_requeued(Offset::ZERO..Offset::MAX);
        backlog
    }

    /// Adds the never-delivered records of a read from the log to the counts, and moves
    /// `counted_end` past that read. `progress_ends` has, for each priority level, the offset from
    /// which its records were never delivered.
    pub(super) fn count_window(
        &mut self,
        window: &RecordWindow,
        progress_ends: &[Offset],
        queue_arguments: &QueueArguments,
    ) {
        for entry in &window.entries {
            let info = DispatchInfo::from_record(&entry.record());
            let priority_level = usize::from(queue_arguments.priority_level(info.priority));
            if entry.offset >= progress_ends[priority_level] {
                let (count, bytes) = &mut self.count_and_bytes_by_level[priority_level];
                *count += 1;
                *bytes += info.body_bytes;
            }
        }
        self.counted_end = window.offsets.end;
    }

    /// Subtracts a record that no longer counts as never delivered.
    pub(super) fn remove_undelivered(&mut self, priority_level: usize, info: DispatchInfo) {
        if let Some((count, bytes)) = self.count_and_bytes_by_level.get_mut(priority_level) {
            *count -= 1;
            *bytes -= info.body_bytes;
        }
    }

    /// Records that some records in this range may be ready again, so that their sizes are read
    /// later.
    pub(super) fn mark_requeued(&mut self, offsets: Range<Offset>) {
        if let Some(returned) = &mut self.requeued {
            returned.unmeasured_ranges.push(offsets);
        }
    }

    /// Counts the bytes of a ready record that was requeued, or that a selector has skipped.
    pub(super) fn add_requeued(&mut self, offset: Offset, info: DispatchInfo) {
        if let Some(RequeuedRecords { sizes, bytes, .. }) = &mut self.requeued {
            *bytes += info.body_bytes - sizes.insert(offset, info.body_bytes).unwrap_or(0);
        }
    }

    /// Subtracts the bytes of the requeued records in this range, which are no longer ready.
    pub(super) fn remove_requeued(&mut self, offsets: Range<Offset>) {
        if let Some(RequeuedRecords { sizes, bytes, .. }) = &mut self.requeued
            && !offsets.is_empty()
        {
            *bytes -= sizes
                .extract_if(offsets, |_, _| true)
                .map(|(_, size)| size)
                .sum::<i64>();
        }
    }

    pub(super) fn undelivered_count(&self, priority_level: usize) -> i64 {
        self.count_and_bytes_by_level
            .get(priority_level)
            .map_or(0, |(count, _)| *count)
    }

    /// Returns the number of records that were never delivered, and the bytes of all ready records.
    pub(super) fn count_and_bytes(&self) -> (i64, i64) {
        let requeued_bytes = self.requeued.as_ref().map_or(0, |returned| returned.bytes);
        self.count_and_bytes_by_level.iter().fold(
            (0, requeued_bytes),
            |(total_count, total_bytes), (count, bytes)| (total_count + count, total_bytes + bytes),
        )
    }

    /// Removes and returns the next range of offsets whose requeued records have no known size yet.
    pub(super) fn pop_unmeasured_range(&mut self) -> Option<Range<Offset>> {
        self.requeued.as_mut()?.unmeasured_ranges.pop()
    }
}
