//! Which timers of a log are done, and where the others are.
//!
//! The log holds the timers. This machine holds only spans: offset ranges, each with the earliest key in it.
//! So its memory does not grow with the number of timers.
//!
//! Invariants:
//! - a timer is done exactly if a [`Mark`] covers it, and the order in which marks are applied does not matter;
//! - every timer below `scanned` that is not done lies in a span whose `first` is not above its key;
//! - spans are sorted and do not overlap. A span may hold no waiting timer any more; a round then removes it.

use std::ops::Range;

use records::{Offset, Timestamp};

use super::key::Key;
use super::limits::{DELAY_MS_MAX, MARKS_MAX, SPANS_MAX};
use super::pending::Pending;
use crate::schema::cursor::{Malformed, Reader};

/// A timer in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timer {
    /// Its position in the firing order.
    pub key: Key,
    /// Where it is stored now.
    pub offset: Offset,
    /// About how many bytes it takes there.
    pub bytes: u32,
}

/// A mark: all timers below an offset and up to a key are done.
///
/// A key alone would not do: a timer with an earlier key can still arrive, from a transaction that ends late
/// or after the clock was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Exclusive.
    pub below: Offset,
    /// Inclusive.
    pub through: Key,
}

/// An offset range with timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
    pub first: Key,
    pub bytes: u64,
    /// How many of its timers are not done. `None` for a span from a snapshot, which does not store the number.
    pub count: Option<i64>,
}

/// The timers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timers {
    pub(super) spans: Vec<Span>,
    /// Which timers are done. No mark in the list covers another.
    marks: Vec<Mark>,
    scanned: Offset,
    /// Half records and recalls.
    pub pending: Pending,
}

impl Mark {
    /// All timers below an offset are done, because they were moved or deleted.
    #[must_use]
    pub fn all_below(below: Offset) -> Mark {
        Mark { below, through: Key::MAX }
    }

    fn covers(self, other: Mark) -> bool {
        other.below <= self.below && other.through <= self.through
    }

    pub(super) fn numbers(self) -> [i64; 3] {
        [self.below.0, self.through.due.0, self.through.origin.0]
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Mark, Malformed> {
        Ok(Mark { below: Offset(reader.i64()?), through: Key::decode(reader)? })
    }
}

impl Span {
    pub const EMPTY: Span =
        Span { start: Offset::MAX, end: Offset::ZERO, first: Key::MAX, bytes: 0, count: Some(0) };

    pub fn add(&mut self, timer: Timer) {
        let Timer { key, offset, bytes } = timer;
        let bytes = bytes.into();
        let count = Some(1);
        self.merge(Span { start: offset, end: offset.next(), first: key, bytes, count });
    }

    fn merge(&mut self, other: Span) {
        self.start = self.start.min(other.start);
        self.end = self.end.max(other.end);
        self.first = self.first.min(other.first);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.count = self.count.zip(other.count).map(|(own, other)| own + other);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Span, Malformed> {
        let start = Offset(reader.i64()?);
        let end = Offset(reader.i64()?);
        let first = Key::decode(reader)?;
        let bytes = reader.i64()?.cast_unsigned();
        Ok(Span { start, end, first, bytes, count: None })
    }
}

impl Timers {
    /// All timers below this offset have been added.
    #[must_use]
    pub fn scanned(&self) -> Offset {
        self.scanned
    }

    /// Adds the next timer of the log. `batch` is the base offset of its batch: the timers of one batch share a span, because
    /// they are read together.
    pub fn add(&mut self, timer: Timer, batch: Offset) {
        if timer.offset < self.scanned || self.is_done(timer) {
            return;
        }

        self.scanned = timer.offset.next();
        if self.spans.last().is_none_or(|last| last.end <= batch) {
            if self.spans.len() >= SPANS_MAX {
                self.merge_neighbours();
            }
            self.spans.push(Span::EMPTY);
        }

        if let Some(last) = self.spans.last_mut() {
            last.add(timer);
        }
    }

    /// Records that all timers below `end` have been added.
    pub fn scanned_to(&mut self, end: Offset) {
        self.scanned = self.scanned.max(end);
    }

    /// Applies a mark.
    pub fn mark(&mut self, mark: Mark) {
        if self.marks.iter().any(|applied| applied.covers(mark)) {
            return;
        }

        self.marks.retain(|applied| !mark.covers(*applied));
        self.marks.push(mark);
        if mark.through == Key::MAX {
            self.spans.retain(|span| span.end > mark.below);
            if let Some(first) = self.spans.first_mut() {
                first.start = first.start.max(mark.below);
            }
            self.scanned_to(mark.below);
        }
    }

    pub(super) fn is_done(&self, timer: Timer) -> bool {
        self.marks.iter().any(|mark| timer.offset < mark.below && timer.key <= mark.through)
    }

    /// Whether a timer is neither done nor recalled.
    #[must_use]
    pub fn is_waiting(&self, timer: Timer) -> bool {
        !self.is_done(timer) && !self.pending.is_recalled(timer.key)
    }

    /// The offset ranges that contain all waiting timers.
    pub fn ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        self.spans.iter().map(|span| span.start..span.end)
    }

    /// Whether a timer with this key has yet to fire, also by the clocks of earlier leaders.
    #[must_use]
    pub fn is_ahead(&self, key: Key, now: Timestamp) -> bool {
        let has_fired =
            |mark: &Mark| key.origin < mark.below && (key..Key::MAX).contains(&mark.through);
        now < key.due && key.due <= now.plus_ms(DELAY_MS_MAX) && !self.marks.iter().any(has_fired)
    }

    /// Forgets the recalls of timers that are done. The machine must have scanned all moved timers.
    pub fn forget_recalls(&mut self) {
        let first = std::cell::LazyCell::new(|| self.spans.iter().map(|span| span.first).min());
        self.pending
            .forget_recalls(|key| key.origin < self.scanned && key < first.unwrap_or(Key::MAX));
    }

    /// No timer is due before this time.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        self.spans.iter().map(|span| span.first.due).min()
    }

    /// No timer waits below this offset.
    #[must_use]
    pub fn floor(&self) -> Offset {
        self.spans.first().map_or(self.scanned, |span| span.start)
    }

    /// About how many bytes wait below an offset.
    #[must_use]
    pub fn bytes_below(&self, end: Offset) -> u64 {
        let below = self.spans.iter().take_while(|span| span.start < end);
        below.fold(0, |sum, span| sum.saturating_add(span.bytes))
    }

    /// Counts the timers that are not done. `read` must visit the timers in an offset range. It is called once for each span that
    /// came from a snapshot, because such a span has no count.
    pub fn count<E>(
        &mut self,
        mut read: impl FnMut(Range<Offset>, &mut dyn FnMut(Timer)) -> Result<(), E>,
    ) -> Result<i64, E> {
        for index in 0..self.spans.len() {
            if let Span { start, end, count: None, .. } = self.spans[index] {
                let mut count = 0;
                read(start..end, &mut |timer| {
                    if !self.is_done(timer) {
                        count += 1;
                    }
                })?;
                self.spans[index].count = Some(count);
            }
        }
        Ok(self.spans.iter().filter_map(|span| span.count).sum())
    }

    /// How many batches have waiting timers, as far as the spans tell without the log.
    #[must_use]
    pub fn batches(&self) -> usize {
        self.spans.len()
    }

    /// Removes at least a quarter of the spans. Merges the pairs that cover the fewest offsets.
    fn merge_neighbours(&mut self) {
        let pairs = self.spans.iter().zip(self.spans.iter().skip(1));
        let mut widths: Vec<i64> = pairs.map(|(left, right)| right.end - left.start).collect();
        let middle = widths.len() / 2;
        let width_max = *widths.select_nth_unstable(middle).1;
        self.spans.dedup_by(|right, left| {
            let is_near = right.end - left.start <= width_max;
            if is_near {
                left.merge(*right);
            }
            is_near
        });
    }

    /// Encodes the whole state, so that the next leader need not read the whole log.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let count = |len: usize| i64::try_from(len).unwrap_or(i64::MAX);
        let mut numbers = vec![self.scanned.0, count(self.marks.len()), count(self.spans.len())];
        numbers.extend(self.marks.iter().flat_map(|mark| mark.numbers()));
        for Span { start, end, first, bytes, .. } in &self.spans {
            numbers.extend([start.0, end.0, first.due.0, first.origin.0, bytes.cast_signed()]);
        }
        numbers.extend(self.pending.numbers());
        numbers.into_iter().flat_map(i64::to_be_bytes).collect()
    }

    /// Reads a snapshot that is stored at `offset`. `None` if it is malformed.
    #[must_use]
    pub fn restore(snapshot: &[u8], offset: Offset) -> Option<Timers> {
        let mut reader = Reader::new(snapshot);
        let scanned = Some(Offset(reader.i64().ok()?)).filter(|scanned| *scanned <= offset)?;
        let mut count = |max| usize::try_from(reader.i64().ok()?).ok().filter(|len| *len <= max);
        let marks = count(MARKS_MAX)?;
        let spans = count(SPANS_MAX)?;
        let mut timers = Timers { scanned, ..Timers::default() };
        for _ in 0..marks {
            timers.marks.push(Mark::decode(&mut reader).ok().filter(|mark| mark.below <= offset)?);
        }

        for _ in 0..spans {
            let from = timers.spans.last().map_or(Offset::ZERO, |last| last.end);
            let fits =
                |span: &Span| from <= span.start && span.start < span.end && span.end <= scanned;
            timers.spans.push(Span::decode(&mut reader).ok().filter(fits)?);
        }

        timers.pending = Pending::decode(&mut reader, offset)?;
        Some(timers)
    }

    /// Applies all marks of another machine.
    pub fn adopt_marks(&mut self, other: &Timers) {
        other.marks.iter().for_each(|mark| self.mark(*mark));
    }
}
