//! Which timers of a log are done, and where the others are.
//!
//! The log holds the timers. This machine holds only spans: offset ranges, each with the earliest key in it.
//! So its memory does not grow with the number of timers.
//!
//! Invariants:
//! - a timer is done exactly if a [`Mark`] covers it, and the order in which checkpoints are applied does not matter;
//! - every timer below `scanned_end` that is not done lies in a span whose `earliest_key` is not above its key;
//! - spans are sorted and do not overlap. A span may hold no waiting timer any more; a selection then removes it.

use std::ops::Range;

use records::{Offset, Timestamp};

use super::key::Key;
use super::limits::{DELAY_MS_MAX, MARKS_MAX, SPANS_MAX};
use super::pending::Pending;
use crate::schema::cursor::{Malformed, Reader};

/// The timer of a delayed record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:5572094:Timer:DelayTimer"]
pub struct Timer {
    /// Its position in the firing order.
    pub key: Key,
    /// Where it is stored now.
    pub offset: Offset,
    /// About how many bytes it takes there.
    pub bytes: u32,
}

/// A checkpoint: all timers below an offset and up to a key are done.
///
/// A key alone would not do: a timer with an earlier key can still arrive, from a transaction that ends late
/// or after the clock was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:5989507:Mark:TimerCheckpoint"]
pub struct Mark {
    /// Exclusive.
    #[deprecated = "RN:pub:9941658:below:end_offset"]
    pub below: Offset,
    /// Inclusive.
    #[deprecated = "RN:pub:427441:through:last_key"]
    pub through: Key,
}

/// An offset range with timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimerSpan {
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
    #[deprecated = "RN:pub:821040:first:earliest_key"]
    pub first: Key,
    pub bytes: u64,
    /// How many of its timers are not done. `None` for a span from a snapshot, which does not store the number.
    #[deprecated = "RN:pub:2823382:count:timer_count"]
    pub count: Option<i64>,
}

/// The timers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[deprecated = "RN:pub:1768325:Timers:DelayTimers"]
pub struct Timers {
    pub(super) spans: Vec<TimerSpan>,
    /// Which timers are done. No checkpoint in the list covers another.
    checkpoints: Vec<Mark>,
    scanned_end: Offset,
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

    pub(super) fn to_fields(self) -> [i64; 3] {
        [self.below.0, self.through.due.0, self.through.origin.0]
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Mark, Malformed> {
        Ok(Mark { below: Offset(reader.i64()?), through: Key::decode(reader)? })
    }
}

impl TimerSpan {
    pub const EMPTY: TimerSpan = TimerSpan {
        start: Offset::MAX,
        end: Offset::ZERO,
        first: Key::MAX,
        bytes: 0,
        count: Some(0),
    };

    pub fn add(&mut self, timer: Timer) {
        let Timer { key, offset, bytes } = timer;
        let bytes = bytes.into();
        let count = Some(1);
        self.merge(TimerSpan { start: offset, end: offset.next(), first: key, bytes, count });
    }

    /// Extends this offset range with timers to also cover `other`. The timer count is unknown if either count is.
    fn merge(&mut self, other: TimerSpan) {
        self.start = self.start.min(other.start);
        self.end = self.end.max(other.end);
        self.first = self.first.min(other.first);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.count = self.count.zip(other.count).map(|(count, other)| count + other);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<TimerSpan, Malformed> {
        let start = Offset(reader.i64()?);
        let end = Offset(reader.i64()?);
        let first = Key::decode(reader)?;
        let bytes = reader.i64()?.cast_unsigned();
        Ok(TimerSpan { start, end, first, bytes, count: None })
    }
}

impl Timers {
    /// All timers below this offset have been added.
    #[must_use]
    #[deprecated = "RN:pub:8972149:scanned:scanned_end"]
    pub fn scanned(&self) -> Offset {
        self.scanned_end
    }

    /// Adds the next delayed record of the log to the spans, which are the offset ranges where such records wait. Ignores a record that was added before or is done. The timers of one batch share a span, because they are read together.
    pub fn add(&mut self, timer: Timer, batch_base_offset: Offset) {
        if timer.offset < self.scanned_end || self.is_done(timer) {
            return;
        }

        self.scanned_end = timer.offset.next();
        if self.spans.last().is_none_or(|last_span| last_span.end <= batch_base_offset) {
            if self.spans.len() >= SPANS_MAX {
                self.merge_adjacent_spans();
            }
            self.spans.push(TimerSpan::EMPTY);
        }

        if let Some(last_span) = self.spans.last_mut() {
            last_span.add(timer);
        }
    }

    /// Records that all timers below `end` have been added.
    #[deprecated = "RN:pub:5419603:scanned_to:advance_scanned_end"]
    pub fn scanned_to(&mut self, end: Offset) {
        self.scanned_end = self.scanned_end.max(end);
    }

    /// Applies a checkpoint, which says that the delayed records below an offset and up to a due time are done.
    #[deprecated = "RN:pub:7898585:mark:apply_checkpoint"]
    pub fn mark(&mut self, checkpoint: Mark) {
        if self.checkpoints.iter().any(|applied| applied.covers(checkpoint)) {
            return;
        }

        self.checkpoints.retain(|applied| !checkpoint.covers(*applied));
        self.checkpoints.push(checkpoint);
        // Every timer below the offset is done, whatever its due time. So no span (offset range with waiting timers) is needed there.
        if checkpoint.through == Key::MAX {
            self.spans.retain(|span| span.end > checkpoint.below);
            if let Some(first_span) = self.spans.first_mut() {
                first_span.start = first_span.start.max(checkpoint.below);
            }
            self.scanned_to(checkpoint.below);
        }
    }

    pub(super) fn is_done(&self, timer: Timer) -> bool {
        self.checkpoints
            .iter()
            .any(|checkpoint| timer.offset < checkpoint.below && timer.key <= checkpoint.through)
    }

    /// Whether a timer is neither done nor recalled.
    #[must_use]
    pub fn is_waiting(&self, timer: Timer) -> bool {
        !self.is_done(timer) && !self.pending.is_recalled(timer.key)
    }

    /// The offset ranges that contain all waiting timers.
    #[deprecated = "RN:pub:9504161:ranges:waiting_ranges"]
    pub fn ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        self.spans.iter().map(|span| span.start..span.end)
    }

    /// Whether a timer with this key has yet to fire, also by the clocks of earlier leaders.
    #[must_use]
    #[deprecated = "RN:pub:4370742:is_ahead:has_yet_to_fire"]
    pub fn is_ahead(&self, key: Key, now: Timestamp) -> bool {
        let has_fired = |checkpoint: &Mark| {
            key.origin < checkpoint.below && (key..Key::MAX).contains(&checkpoint.through)
        };
        now < key.due
            && key.due <= now.plus_ms(DELAY_MS_MAX)
            && !self.checkpoints.iter().any(has_fired)
    }

    /// Forgets the recalls of timers that are done. The machine must have scanned all moved timers.
    pub fn forget_recalls(&mut self) {
        let earliest_key =
            std::cell::LazyCell::new(|| self.spans.iter().map(|span| span.first).min());
        self.pending.forget_recalls(|key| {
            key.origin < self.scanned_end && key < earliest_key.unwrap_or(Key::MAX)
        });
    }

    /// No timer is due before this time.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        self.spans.iter().map(|span| span.first.due).min()
    }

    /// No timer waits below this offset.
    #[must_use]
    #[deprecated = "RN:pub:3272710:floor:first_waiting_offset"]
    pub fn floor(&self) -> Offset {
        self.spans.first().map_or(self.scanned_end, |span| span.start)
    }

    /// About how many bytes wait below an offset.
    #[must_use]
    pub fn bytes_below(&self, end: Offset) -> u64 {
        let below = self.spans.iter().take_while(|span| span.start < end);
        below.fold(0, |sum, span| sum.saturating_add(span.bytes))
    }

    /// Counts the delayed records that are not done. `read_timers` must visit the timers in an offset range of the log. It is called once for each span (offset range with timers) that came from a snapshot, because such a span has no count.
    #[deprecated = "RN:pub:5280870:count:count_waiting"]
    pub fn count<E>(
        &mut self,
        mut read_timers: impl FnMut(Range<Offset>, &mut dyn FnMut(Timer)) -> Result<(), E>,
    ) -> Result<i64, E> {
        for index in 0..self.spans.len() {
            if let TimerSpan { start, end, count: None, .. } = self.spans[index] {
                let mut count = 0;
                read_timers(start..end, &mut |timer| {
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
    #[deprecated = "RN:pub:1962256:batches:waiting_batch_count"]
    pub fn batches(&self) -> usize {
        self.spans.len()
    }

    /// Bounds the memory for spans, the offset ranges in which delayed records wait. Merges the adjacent pairs that cover at most the median number of offsets, which removes at least a quarter of the spans.
    fn merge_adjacent_spans(&mut self) {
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

    /// Encodes the state of the partition's delayed records as big-endian `i64`s, so that the next leader need not read the whole log: the checkpoints that say which are done, the spans (offset ranges) where the others wait, and the pending transactional messages and recalls.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let count = |len: usize| i64::try_from(len).unwrap_or(i64::MAX);
        let mut fields =
            vec![self.scanned_end.0, count(self.checkpoints.len()), count(self.spans.len())];
        fields.extend(self.checkpoints.iter().flat_map(|checkpoint| checkpoint.to_fields()));
        for TimerSpan { start, end, first: earliest_key, bytes, .. } in &self.spans {
            fields.extend([
                start.0,
                end.0,
                earliest_key.due.0,
                earliest_key.origin.0,
                bytes.cast_signed(),
            ]);
        }
        fields.extend(self.pending.snapshot_fields());
        fields.into_iter().flat_map(i64::to_be_bytes).collect()
    }

    /// Decodes the state of a partition's delayed records from a snapshot that is stored at `snapshot_offset`: the checkpoints that say which are done, and the spans (offset ranges) where the others wait. `None` if the snapshot is malformed, refers to offsets after itself, or has spans out of order.
    #[must_use]
    #[deprecated = "RN:pub:6225272:restore:from_snapshot"]
    pub fn restore(snapshot: &[u8], snapshot_offset: Offset) -> Option<Timers> {
        let mut reader = Reader::new(snapshot);
        let scanned_end = Some(Offset(reader.i64().ok()?))
            .filter(|scanned_end| *scanned_end <= snapshot_offset)?;
        let mut read_count =
            |max| usize::try_from(reader.i64().ok()?).ok().filter(|len| *len <= max);
        let checkpoint_count = read_count(MARKS_MAX)?;
        let span_count = read_count(SPANS_MAX)?;
        let mut timers = Timers { scanned_end, ..Timers::default() };
        for _ in 0..checkpoint_count {
            timers.checkpoints.push(
                Mark::decode(&mut reader)
                    .ok()
                    .filter(|checkpoint| checkpoint.below <= snapshot_offset)?,
            );
        }

        for _ in 0..span_count {
            let previous_end = timers.spans.last().map_or(Offset::ZERO, |last| last.end);
            let is_in_order = |span: &TimerSpan| {
                previous_end <= span.start && span.start < span.end && span.end <= scanned_end
            };
            timers.spans.push(TimerSpan::decode(&mut reader).ok().filter(is_in_order)?);
        }

        timers.pending = Pending::decode(&mut reader, snapshot_offset)?;
        Some(timers)
    }

    /// Applies all checkpoints of `other`.
    #[deprecated = "RN:pub:652191:adopt_marks:copy_checkpoints_from"]
    pub fn adopt_marks(&mut self, other: &Timers) {
        other.checkpoints.iter().for_each(|checkpoint| self.mark(*checkpoint));
    }
}
