//! The progress of a queue's records, as ranges.
//!
//! Adding keeps the higher progress of each record, so the order of additions does not matter. Ranges do
//! not overlap, none begins below the start, and neighbours with the same progress are one range.

use std::collections::BTreeMap;
use std::ops::Range;

use records::Offset;
use records::delivery::{Progress, StateRange};

/// The progress of a queue: its start offset, below which all records are done, and the progress of ranges after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    start: Option<Offset>,
    /// The end and the progress of each range, by its first offset.
    ranges: BTreeMap<Offset, (Offset, Progress)>,
    done: i64,
    holds: usize,
}

impl Ledger {
    pub(super) fn start(&self) -> Option<Offset> {
        self.start
    }

    /// Nothing is known about records from this offset on.
    pub(super) fn end(&self) -> Offset {
        self.ranges.last_key_value().map(|(_, (end, _))| *end).or(self.start).unwrap_or_default()
    }

    /// The number of ranges plus the number of their holds, because a hold takes about as many bytes as a range.
    pub(super) fn len(&self) -> usize {
        self.ranges.len() + self.holds
    }

    /// How many records from the start on are done.
    pub(super) fn done(&self) -> i64 {
        self.done
    }

    /// The offsets that are not done, in order. Some ranges may be empty.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = Range<Offset>> {
        let done = self.ranges.iter().filter(|(_, (_, progress))| *progress == Progress::Done);
        let done = done.map(|(first, (end, _))| *first..*end).chain([Offset::MAX..Offset::MAX]);
        done.scan(self.start.unwrap_or_default(), |from, done| {
            Some(std::mem::replace(from, done.end)..done.start)
        })
    }

    pub(super) fn ranges(&self) -> Vec<StateRange> {
        let range = |(&first, &(end, progress))| StateRange { offsets: first..end, progress };
        self.ranges.iter().map(range).collect()
    }

    /// Raises the start, and adds ranges.
    pub(super) fn merge(&mut self, start: Option<Offset>, ranges: &[StateRange]) {
        self.start = self.start.max(start);
        if let Some(start) = self.start {
            while let Some((offsets, progress)) = self.take_last(Offset::ZERO..start) {
                self.put(start..offsets.end, progress);
            }
        }
        for range in ranges {
            self.add(range.offsets.clone(), range.progress);
        }
    }

    /// Raises the progress of `offsets` to at least `progress`. Splits the ranges that overlap only in part.
    pub(super) fn add(&mut self, offsets: Range<Offset>, progress: Progress) {
        let mut at = offsets.start.max(self.start.unwrap_or_default());
        let end = offsets.end;
        let overlapping: Vec<_> = std::iter::from_fn(|| self.take_last(at..end)).collect();
        for (old, before) in overlapping.into_iter().rev() {
            let overlap = old.start.max(at)..old.end.min(end);
            self.put(old.start..at, before);
            self.put(at..old.start, progress);
            at = overlap.end;
            self.put(overlap, before.max(progress));
            self.put(end..old.end, before);
        }
        self.put(at..end, progress);
    }

    /// Removes the last range that has one of the offsets.
    fn take_last(&mut self, offsets: Range<Offset>) -> Option<(Range<Offset>, Progress)> {
        let (&first, &(end, progress)) = self.ranges.range(..offsets.end).next_back()?;
        if offsets.is_empty() || end <= offsets.start {
            return None;
        }
        self.ranges.remove(&first);
        self.holds -= holds(progress);
        if progress == Progress::Done {
            self.done -= end - first;
        }
        Some((first..end, progress))
    }

    /// Inserts a range that overlaps no other, and merges it with neighbours that have the same progress.
    fn put(&mut self, mut offsets: Range<Offset>, progress: Progress) {
        if offsets.is_empty() {
            return;
        }
        if progress == Progress::Done {
            self.done += offsets.end - offsets.start;
        }

        if let Some(&(end, _)) = self.ranges.get(&offsets.end).filter(|next| next.1 == progress) {
            self.ranges.remove(&offsets.end);
            self.holds -= holds(progress);
            offsets.end = end;
        }

        match self.ranges.range_mut(..offsets.start).next_back() {
            Some((_, before)) if *before == (offsets.start, progress) => before.0 = offsets.end,
            _ => {
                self.ranges.insert(offsets.start, (offsets.end, progress));
                self.holds += holds(progress);
            }
        }
    }
}

/// How many of some offsets are not done, given a queue's start and its ranges.
#[must_use]
pub fn unfinished(start: Offset, ranges: &[StateRange], offsets: Range<Offset>) -> i64 {
    let from = offsets.start.max(start);
    let end = offsets.end;
    let done = ranges.iter().filter(|range| range.progress == Progress::Done);
    let done =
        done.map(|range| (range.offsets.end.min(end) - range.offsets.start.max(from)).max(0));
    (end - from).max(0) - done.sum::<i64>()
}

fn holds(progress: Progress) -> usize {
    matches!(progress, Progress::Failed(_, Some(_))).into()
}
