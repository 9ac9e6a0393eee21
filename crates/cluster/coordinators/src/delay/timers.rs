//! Which timers of a log are done, and where the others are.
//!
//! The log holds the timers. This machine holds only spans: offset ranges, each with the earliest
//! key in it. So its memory does not grow with the number of timers.
//!
//! Invariants:
//! - a timer is done exactly if a [`TimerCheckpoint`] covers it, and the order in which checkpoints
//!   are applied does not matter;
//! - every timer below `scanned_end` that is not done lies in a span whose `earliest_key` is not
//!   above its key;
//! - spans are sorted and do not overlap. A span may hold no waiting timer any more; a selection
//!   then removes it.

use std::ops::Range;

use records::{Cursor, Offset, Timestamp};

use super::key::FiringKey;
use super::limits::{DELAY_MS_MAX, MARKS_MAX, SPANS_MAX};
use super::pending::PendingMessages;

/// The timer of a delayed record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayTimer {
    /// Its position in the firing order.
    pub key: FiringKey,
    /// Where it is stored now.
    pub offset: Offset,
    /// About how many bytes it takes there.
    pub bytes: u32,
}

/// A checkpoint: all timers below an offset and up to a key are done.
///
/// A key alone would not do: a timer with an earlier key can still arrive, from a transaction that
/// ends late or after the clock was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerCheckpoint {
    /// Exclusive.
    pub end_offset: Offset,
    /// Inclusive.
    pub last_key: FiringKey,
}

/// An offset range with timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimerSpan {
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
    pub earliest_key: FiringKey,
    pub bytes: u64,
    /// How many of its timers are not done. `None` for a span from a snapshot, which does not store
    /// the number.
    pub timer_count: Option<i64>,
}

/// The timers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayTimers {
    pub(super) spans: Vec<TimerSpan>,
    /// Which timers are done. No checkpoint in the list covers another.
    checkpoints: Vec<TimerCheckpoint>,
    scanned_end: Offset,
    /// Half records and recalls.
    pub pending: PendingMessages,
}

impl TimerCheckpoint {
    /// All timers below an offset are done, because they were moved or deleted.
    #[must_use]
    pub fn all_below(below: Offset) -> TimerCheckpoint {
        TimerCheckpoint {
            end_offset: below,
            last_key: FiringKey::MAX,
        }
    }

    fn covers(self, other: TimerCheckpoint) -> bool {
        other.end_offset <= self.end_offset && other.last_key <= self.last_key
    }

    pub(super) fn to_fields(self) -> [i64; 3] {
        [
            self.end_offset.0,
            self.last_key.due_time.0,
            self.last_key.original_offset.0,
        ]
    }

    pub(super) fn decode(reader: &mut Cursor<'_>) -> Option<TimerCheckpoint> {
        Some(TimerCheckpoint {
            end_offset: Offset(reader.i64()?),
            last_key: FiringKey::decode(reader)?,
        })
    }
}

impl TimerSpan {
    pub const EMPTY: TimerSpan = TimerSpan {
        start: Offset::MAX,
        end: Offset::ZERO,
        earliest_key: FiringKey::MAX,
        bytes: 0,
        timer_count: Some(0),
    };

    /// Extends this offset range with delayed records to include the record of `timer`.
    pub fn add(&mut self, timer: DelayTimer) {
        let DelayTimer { key, offset, bytes } = timer;
        let bytes = bytes.into();
        let count = Some(1);
        self.merge(TimerSpan {
            start: offset,
            end: offset.next(),
            earliest_key: key,
            bytes,
            timer_count: count,
        });
    }

    /// Extends this offset range with timers to also cover `other`. The timer count is unknown if
    /// either count is.
    fn merge(&mut self, other: TimerSpan) {
        self.start = self.start.min(other.start);
        self.end = self.end.max(other.end);
        self.earliest_key = self.earliest_key.min(other.earliest_key);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.timer_count = self
            .timer_count
            .zip(other.timer_count)
            .map(|(count, other)| count + other);
    }

    fn decode(reader: &mut Cursor<'_>) -> Option<TimerSpan> {
        let start = Offset(reader.i64()?);
        let end = Offset(reader.i64()?);
        let first = FiringKey::decode(reader)?;
        let bytes = reader.i64()?.cast_unsigned();
        Some(TimerSpan {
            start,
            end,
            earliest_key: first,
            bytes,
            timer_count: None,
        })
    }
}

impl DelayTimers {
    /// All timers below this offset have been added.
    #[must_use]
    pub fn scanned_end(&self) -> Offset {
        self.scanned_end
    }

    /// Adds the next delayed record of the log to the spans, which are the offset ranges where such
    /// records wait. The records of one batch share a span, because they are read together.
    ///
    /// Ignores a record that is already delivered, or that is below `scanned_end`, up to which the
    /// log was read before.
    pub fn add(&mut self, timer: DelayTimer, batch_base_offset: Offset) {
        if timer.offset < self.scanned_end || self.is_done(timer) {
            return;
        }

        self.scanned_end = timer.offset.next();
        if self
            .spans
            .last()
            .is_none_or(|last_span| last_span.end <= batch_base_offset)
        {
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
    pub fn advance_scanned_end(&mut self, end: Offset) {
        self.scanned_end = self.scanned_end.max(end);
    }

    /// Applies a checkpoint, which says that the delayed records below an offset and up to a due
    /// time are done. One checkpoint covers another if it includes all of its records. Only those
    /// that no other covers are kept.
    pub fn apply_checkpoint(&mut self, checkpoint: TimerCheckpoint) {
        if self
            .checkpoints
            .iter()
            .any(|applied| applied.covers(checkpoint))
        {
            return;
        }

        self.checkpoints
            .retain(|applied| !checkpoint.covers(*applied));
        self.checkpoints.push(checkpoint);
        // Every timer below the offset is done, whatever its due time. So no span (offset range
        // with waiting timers) is needed there.
        if checkpoint.last_key == FiringKey::MAX {
            self.spans.retain(|span| span.end > checkpoint.end_offset);
            if let Some(first_span) = self.spans.first_mut() {
                first_span.start = first_span.start.max(checkpoint.end_offset);
            }
            self.advance_scanned_end(checkpoint.end_offset);
        }
    }

    pub(super) fn is_done(&self, timer: DelayTimer) -> bool {
        self.checkpoints.iter().any(|checkpoint| {
            timer.offset < checkpoint.end_offset && timer.key <= checkpoint.last_key
        })
    }

    /// Whether a timer is neither done nor recalled.
    #[must_use]
    pub fn is_waiting(&self, timer: DelayTimer) -> bool {
        !self.is_done(timer) && !self.pending.is_recalled(timer.key)
    }

    /// The offset ranges that contain all waiting timers.
    pub fn waiting_ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        self.spans.iter().map(|span| span.start..span.end)
    }

    /// Whether the delayed record with this due time and offset can still be waiting for its
    /// delivery. An earlier leader's clock may have been ahead, so this also checks the stored
    /// delivery checkpoints.
    #[must_use]
    pub fn has_yet_to_fire(&self, key: FiringKey, now: Timestamp) -> bool {
        // A checkpoint with `FiringKey::MAX` stands for moved or deleted records, not for delivered
        // ones.
        let has_fired = |checkpoint: &TimerCheckpoint| {
            key.original_offset < checkpoint.end_offset
                && (key..FiringKey::MAX).contains(&checkpoint.last_key)
        };
        now < key.due_time
            && key.due_time <= now.plus_ms(DELAY_MS_MAX)
            && !self.checkpoints.iter().any(has_fired)
    }

    /// Forgets the recalls (cancelled deliveries) of delayed records that no longer wait. The
    /// caller must have added all records that were moved to the end of the log.
    pub fn forget_recalls(&mut self) {
        let earliest_key =
            std::cell::LazyCell::new(|| self.spans.iter().map(|span| span.earliest_key).min());
        self.pending.forget_recalls(|key| {
            key.original_offset < self.scanned_end && key < earliest_key.unwrap_or(FiringKey::MAX)
        });
    }

    /// No timer is due before this time.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        self.spans
            .iter()
            .map(|span| span.earliest_key.due_time)
            .min()
    }

    /// No timer waits below this offset.
    #[must_use]
    pub fn first_waiting_offset(&self) -> Offset {
        self.spans
            .first()
            .map_or(self.scanned_end, |span| span.start)
    }

    /// About how many bytes wait below an offset.
    #[must_use]
    pub fn bytes_below(&self, end: Offset) -> u64 {
        let below = self.spans.iter().take_while(|span| span.start < end);
        below.fold(0, |sum, span| sum.saturating_add(span.bytes))
    }

    /// Counts the delayed records that are not done. `read_timers` must visit the timers in an
    /// offset range of the log. It is called once for each span (offset range with timers) that
    /// came from a snapshot, because such a span has no count.
    pub fn count_waiting<E>(
        &mut self,
        mut read_timers: impl FnMut(Range<Offset>, &mut dyn FnMut(DelayTimer)) -> Result<(), E>,
    ) -> Result<i64, E> {
        for index in 0..self.spans.len() {
            if let TimerSpan {
                start,
                end,
                timer_count: None,
                ..
            } = self.spans[index]
            {
                let mut count = 0;
                read_timers(start..end, &mut |timer| {
                    if !self.is_done(timer) {
                        count += 1;
                    }
                })?;
                self.spans[index].timer_count = Some(count);
            }
        }
        Ok(self.spans.iter().filter_map(|span| span.timer_count).sum())
    }

    /// How many batches have waiting timers, as far as the spans tell without the log.
    #[must_use]
    pub fn waiting_batch_count(&self) -> usize {
        self.spans.len()
    }

    /// Bounds the memory for spans, the offset ranges in which delayed records wait. Merges the
    /// adjacent pairs that cover at most the median number of offsets, which removes at least a
    /// quarter of the spans.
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

    /// Encodes the state of the partition's delayed records as big-endian `i64`s, so that the next
    /// leader need not read the whole log.
    ///
    /// First come the offset up to which the log was read, and two counts. Then come the
    /// checkpoints that say which records are done, and the spans (offset ranges) where the others
    /// wait. Last come the uncommitted transactional messages and the cancelled deliveries.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let count = |len: usize| i64::try_from(len).unwrap_or(i64::MAX);
        let mut fields = vec![
            self.scanned_end.0,
            count(self.checkpoints.len()),
            count(self.spans.len()),
        ];
        fields.extend(
            self.checkpoints
                .iter()
                .flat_map(|checkpoint| checkpoint.to_fields()),
        );
        for TimerSpan {
            start,
            end,
            earliest_key,
            bytes,
            ..
        } in &self.spans
        {
            fields.extend([
                start.0,
                end.0,
                earliest_key.due_time.0,
                earliest_key.original_offset.0,
                bytes.cast_signed(),
            ]);
        }
        fields.extend(self.pending.snapshot_fields());
        fields.into_iter().flat_map(i64::to_be_bytes).collect()
    }

    /// Decodes the state of a partition's delayed records from the snapshot at `snapshot_offset`.
    /// `None` if it is malformed, refers to offsets after itself, or has spans out of order.
    ///
    /// `scanned_end` is the offset up to which the log was read. The checkpoints say which records
    /// are done, and the spans are the offset ranges where the others wait. `pending` has the
    /// uncommitted transactional messages and the cancelled deliveries.
    #[must_use]
    pub fn from_snapshot(snapshot: &[u8], snapshot_offset: Offset) -> Option<DelayTimers> {
        let mut reader = Cursor(snapshot);
        let scanned_end =
            Some(Offset(reader.i64()?)).filter(|scanned_end| *scanned_end <= snapshot_offset)?;
        let mut read_count = |max| {
            usize::try_from(reader.i64()?)
                .ok()
                .filter(|len| *len <= max)
        };
        // `MARKS_MAX` is the limit on checkpoints.
        let checkpoint_count = read_count(MARKS_MAX)?;
        let span_count = read_count(SPANS_MAX)?;
        let mut timers = DelayTimers {
            scanned_end,
            ..DelayTimers::default()
        };
        for _ in 0..checkpoint_count {
            timers.checkpoints.push(
                TimerCheckpoint::decode(&mut reader)
                    .filter(|checkpoint| checkpoint.end_offset <= snapshot_offset)?,
            );
        }

        for _ in 0..span_count {
            let previous_end = timers.spans.last().map_or(Offset::ZERO, |last| last.end);
            let is_in_order = |span: &TimerSpan| {
                previous_end <= span.start && span.start < span.end && span.end <= scanned_end
            };
            timers
                .spans
                .push(TimerSpan::decode(&mut reader).filter(is_in_order)?);
        }

        timers.pending = PendingMessages::decode(&mut reader, snapshot_offset)?;
        Some(timers)
    }

    /// Applies all checkpoints of `other`.
    pub fn copy_checkpoints_from(&mut self, other: &DelayTimers) {
        other
            .checkpoints
            .iter()
            .for_each(|checkpoint| self.apply_checkpoint(*checkpoint));
    }
}
