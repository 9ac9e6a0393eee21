//! The progress of a queue's records, as ranges.
//!
//! Adding keeps the higher progress of each record, so the order of additions does not matter.
//! Ranges do not overlap, none begins below the start, and neighbours with the same progress are
//! one range.

use std::collections::BTreeMap;
use std::ops::Range;

use records::Offset;
use records::delivery::{RecordDeliveryState, StateRange};

/// The progress of a queue: its start offset, below which all records are done, and the progress of
/// ranges after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ProgressRanges {
    start: Option<Offset>,
    /// The end and the progress of each range, by its first offset.
    ranges: BTreeMap<Offset, (Offset, RecordDeliveryState)>,
    done_count: i64,
    hold_count: usize,
}

impl ProgressRanges {
    pub(super) fn start(&self) -> Option<Offset> {
        self.start
    }

    /// Nothing is known about records from this offset on.
    pub(super) fn end(&self) -> Offset {
        self.ranges
            .last_key_value()
            .map(|(_, (end, _))| *end)
            .or(self.start)
            .unwrap_or_default()
    }

    /// The number of ranges plus the number of their holds, because a hold takes about as many
    /// bytes as a range.
    pub(super) fn len(&self) -> usize {
        self.ranges.len() + self.hold_count
    }

    /// How many records from the start on are done.
    pub(super) fn done_count(&self) -> i64 {
        self.done_count
    }

    /// The offset ranges that are not done, in order: the gaps between the done ranges. Some may be
    /// empty.
    pub(super) fn unfinished_ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        let done = self
            .ranges
            .iter()
            .filter(|(_, (_, progress))| *progress == RecordDeliveryState::Done);
        let done = done
            .map(|(first, (end, _))| *first..*end)
            .chain([Offset::MAX..Offset::MAX]);
        done.scan(self.start.unwrap_or_default(), |gap_start, done| {
            Some(std::mem::replace(gap_start, done.end)..done.start)
        })
    }

    /// Whether a record waits for its dead letter.
    pub(super) fn has_dead_records(&self) -> bool {
        let mut states = self.ranges.values();
        states.any(|(_, progress)| matches!(progress, RecordDeliveryState::Dead(_)))
    }

    pub(super) fn ranges(&self) -> Vec<StateRange> {
        let range = |(&first, &(end, progress))| StateRange {
            offsets: first..end,
            progress,
        };
        self.ranges.iter().map(range).collect()
    }

    /// Merges stored delivery states into these. First raises the start offset to `start`, and
    /// drops the ranges below it. Then each offset of `ranges` keeps the more advanced of its two
    /// states.
    pub(super) fn merge(&mut self, start: Option<Offset>, ranges: &[StateRange]) {
        self.start = self.start.max(start);
        if let Some(start) = self.start {
            while let Some((offsets, progress)) = self.take_last_overlapping(Offset::ZERO..start) {
                // Put back the part from `start` on. An empty range is ignored.
                self.insert_range(start..offsets.end, progress);
            }
        }
        for range in ranges {
            self.add(range.offsets.clone(), range.progress);
        }
    }

    /// Advances the delivery state (`progress`) of `offsets`. An offset whose state is further
    /// advanced keeps it. Ranges that overlap only in part are split.
    pub(super) fn add(&mut self, offsets: Range<Offset>, progress: RecordDeliveryState) {
        let mut cursor = offsets.start.max(self.start.unwrap_or_default());
        let end = offsets.end;
        let overlapping: Vec<_> =
            std::iter::from_fn(|| self.take_last_overlapping(cursor..end)).collect();
        for (old_range, old_progress) in overlapping.into_iter().rev() {
            let overlap = old_range.start.max(cursor)..old_range.end.min(end);
            // Insert the old part before the overlap, the gap before it, the overlap, and the old
            // part after it. Empty ranges are ignored.
            self.insert_range(old_range.start..cursor, old_progress);
            self.insert_range(cursor..old_range.start, progress);
            cursor = overlap.end;
            self.insert_range(overlap, old_progress.max(progress));
            self.insert_range(end..old_range.end, old_progress);
        }
        self.insert_range(cursor..end, progress);
    }

    /// Removes and returns the last range that overlaps `offsets`, with its delivery state. Updates
    /// the counts of done records and of holds (leases or retry delays).
    fn take_last_overlapping(
        &mut self,
        offsets: Range<Offset>,
    ) -> Option<(Range<Offset>, RecordDeliveryState)> {
        let (&first, &(end, progress)) = self.ranges.range(..offsets.end).next_back()?;
        if offsets.is_empty() || end <= offsets.start {
            return None;
        }
        self.ranges.remove(&first);
        self.hold_count -= count_holds(progress);
        if progress == RecordDeliveryState::Done {
            self.done_count -= end - first;
        }
        Some((first..end, progress))
    }

    /// Inserts a range that overlaps no other, and merges it with neighbours that have the same
    /// delivery state (`progress`). Updates the counts of done records and of holds (leases or
    /// retry delays).
    fn insert_range(&mut self, mut offsets: Range<Offset>, progress: RecordDeliveryState) {
        if offsets.is_empty() {
            return;
        }
        if progress == RecordDeliveryState::Done {
            self.done_count += offsets.end - offsets.start;
        }

        if let Some(&(end, _)) = self
            .ranges
            .get(&offsets.end)
            .filter(|next| next.1 == progress)
        {
            self.ranges.remove(&offsets.end);
            self.hold_count -= count_holds(progress);
            offsets.end = end;
        }

        match self.ranges.range_mut(..offsets.start).next_back() {
            Some((_, previous)) if *previous == (offsets.start, progress) => {
                previous.0 = offsets.end;
            }
            _ => {
                self.ranges.insert(offsets.start, (offsets.end, progress));
                self.hold_count += count_holds(progress);
            }
        }
    }
}

/// How many of `offsets` a share group has not finished, given its start offset and the stored
/// progress `ranges` after it.
#[must_use]
pub fn count_unfinished(start: Offset, ranges: &[StateRange], offsets: Range<Offset>) -> i64 {
    let from = offsets.start.max(start);
    let end = offsets.end;
    let done = ranges
        .iter()
        .filter(|range| range.progress == RecordDeliveryState::Done);
    let done =
        done.map(|range| (range.offsets.end.min(end) - range.offsets.start.max(from)).max(0));
    (end - from).max(0) - done.sum::<i64>()
}

/// 1 if the progress has a hold (a lease or a retry delay), otherwise 0.
fn count_holds(progress: RecordDeliveryState) -> usize {
    matches!(progress, RecordDeliveryState::Failed(_, Some(_))).into()
}
