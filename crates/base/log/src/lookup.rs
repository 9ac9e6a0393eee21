//! Finds offsets by timestamp.
//!
//! The time index gives the batch to start from. The search verifies the batches from there on, as
//! every read does, and looks at the records of those whose header can contain the answer.

use std::ops::Range;
use std::sync::Arc;

use records::{Batch, BatchHeader, LeaderEpoch, Offset, Timestamp, batches};

use crate::error::{LogError, ReadError, codec_text};
use crate::log::Log;
use crate::producers::known_epoch;
use crate::section::Section;
use crate::segment::{MaxTimestamp, Segment};

/// The size of the first read of a search, which covers an interval of the time index. Later reads double it.
const FIRST_READ_BYTES: usize = 8 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// The offset and timestamp of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// Epoch of the leader that appended the record.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl Log {
    /// Whether `offset` lies in a gap between two batches, such as compaction leaves. Quarantined
    /// offsets are no gap. May wait for the disk.
    pub fn is_in_gap(&self, offset: Offset) -> Result<bool, LogError> {
        let segments = self.segments.load_full();
        let segment = segments.iter().find(|segment| segment.extent().next > offset);
        let is_damaged =
            self.damages().iter().any(|range| (range.first..range.end).contains(&offset));
        let Some(segment) = segment.filter(|_| !is_damaged) else { return Ok(false) };

        let next = self.reporting_damage(segment.header_at(&*self.env.disk, &self.warm, offset))?;
        Ok(next.is_some_and(|header| header.base_offset > offset))
    }

    /// Finds the first record before `end` with a timestamp of at least `at_or_after`. If a
    /// quarantined range may have it, finds the start of that range, so that no reader skips it.
    pub fn offset_for_time(
        &self,
        at_or_after: Timestamp,
        end: Offset,
    ) -> Result<Option<TimedOffset>, LogError> {
        let end = end.min(self.log_end());
        let log_start = self.log_start();
        for segment in self.segments.load().iter() {
            if segment.base >= end {
                break;
            }

            let max = segment.max_timestamp(&*self.env.disk, &self.warm)?;
            if max.is_none_or(|max| max.timestamp < at_or_after) {
                continue;
            }

            let found = self.first_in_segment(
                segment,
                log_start,
                end,
                |header| header.max_timestamp >= at_or_after,
                |timestamp| timestamp >= at_or_after,
                at_or_after,
            )?;

            match found {
                Some(found) if found.offset < end => return Ok(Some(found)),
                Some(_) => return Ok(None),
                None => {}
            }
        }
        Ok(None)
    }

    /// Finds the record before `end` with the highest timestamp. If there are several, returns the
    /// first.
    pub fn max_timestamp(&self, end: Offset) -> Result<Option<TimedOffset>, LogError> {
        let end = end.min(self.log_end());
        let log_start = self.log_start();
        let mut best: Option<(MaxTimestamp, Arc<Segment>)> = None;
        for segment in self.segments.load().iter() {
            if segment.base >= end {
                break;
            }

            let candidate = segment.max_timestamp(&*self.env.disk, &self.warm)?;
            let max = match candidate {
                Some(max) if max.offset < end && segment.base >= log_start => Some(max),
                // The record with the highest timestamp is at or after `end`, or may be before the
                // log start. Use the headers to find the highest one in between.
                Some(_) if segment.extent().next > log_start => {
                    self.max_between(segment, log_start, end)?
                }
                Some(_) | None => None,
            };

            if let Some(max) = max
                && best.as_ref().is_none_or(|(so_far, _)| max.timestamp > so_far.timestamp)
            {
                best = Some((max, segment.clone()));
            }
        }

        let Some((max, segment)) = best else { return Ok(None) };
        self.first_in_segment(
            &segment,
            log_start,
            end,
            |header| header.max_timestamp >= max.timestamp,
            |timestamp| timestamp == max.timestamp,
            // If the segment begins before the log start, the entries of the time index may hold
            // higher timestamps from before the log start.
            if segment.base >= log_start { max.timestamp } else { Timestamp::NONE },
        )
    }

    /// Finds the highest timestamp among the segment's records from `log_start` on, in batches that end before `end`. Reads the batch
    /// headers, and the records only of a batch in which the log starts.
    fn max_between(
        &self,
        segment: &Segment,
        log_start: Offset,
        end: Offset,
    ) -> Result<Option<MaxTimestamp>, LogError> {
        let file = segment.file(&*self.env.disk, &self.warm)?;
        let mut walk = segment.headers(&*file, 0, segment.extent().size);
        let mut best: Option<MaxTimestamp> = None;
        while let Some((_, header)) =
            walk.next().map_err(|error| error.in_file(&segment.path(), segment.base))?
        {
            if header.last_offset() >= end {
                break;
            }
            if header.last_offset() < log_start || header.record_count == 0 {
                continue;
            }

            let mut timestamp = header.max_timestamp;
            if header.base_offset < log_start {
                // The log starts inside this batch, and the record with the highest timestamp may
                // be before it.
                timestamp = Timestamp::NONE;
                let note = |time| {
                    timestamp = timestamp.max(time);
                    false
                };
                self.first_between(segment, log_start..header.next_offset(), |_| true, note)?;
            }

            if timestamp.is_some() && best.is_none_or(|best| timestamp > best.timestamp) {
                best = Some(MaxTimestamp { timestamp, offset: header.last_offset() });
            }
        }
        Ok(best)
    }

    /// Finds the first record of a segment, from `log_start` on, that matches `wanted` in a batch
    /// that matches `batch_wanted`. The search starts where the time index has `after`.
    fn first_in_segment(
        &self,
        segment: &Segment,
        log_start: Offset,
        end: Offset,
        batch_wanted: impl Fn(&BatchHeader) -> bool,
        wanted: impl Fn(Timestamp) -> bool,
        after: Timestamp,
    ) -> Result<Option<TimedOffset>, LogError> {
        let start = segment.offset_of_time(&*self.env.disk, &self.warm, after)?.max(log_start);
        let found = self.first_between(segment, start..end, batch_wanted, wanted)?;
        Ok(found.map(|found| TimedOffset { timestamp: found.timestamp.max(after), ..found }))
    }

    /// Finds the first record that matches `wanted`, from `offsets.start` on, in the segment's
    /// batches that begin before `offsets.end` and match `batch_wanted`. A quarantined range counts
    /// as a match without a timestamp.
    fn first_between(
        &self,
        segment: &Segment,
        offsets: Range<Offset>,
        batch_wanted: impl Fn(&BatchHeader) -> bool,
        mut wanted: impl FnMut(Timestamp) -> bool,
    ) -> Result<Option<TimedOffset>, LogError> {
        let segment_end = segment.extent().next;
        let mut from = offsets.start.max(segment.base);
        let mut bytes_max = FIRST_READ_BYTES;
        while from < offsets.end.min(segment_end) {
            let at_least_one = true;
            let slice = match self.read(from, segment_end, bytes_max, at_least_one) {
                Ok(slice) if !slice.is_empty() => slice,
                // Retention has deleted records meanwhile.
                Err(ReadError::OutOfRange { log_start, .. }) if from < log_start => {
                    from = log_start;
                    continue;
                }
                Ok(_) | Err(ReadError::OutOfRange { .. }) => break,
                Err(ReadError::Quarantined { from: offset, .. }) => {
                    let leader_epoch = self.epoch_of(offset);
                    return Ok(Some(TimedOffset {
                        timestamp: Timestamp::NONE,
                        offset,
                        leader_epoch,
                    }));
                }
                Err(ReadError::Storage(error)) => return Err(error),
            };

            let bytes =
                slice.load().map_err(|error| LogError::io(&segment.path(), "read", error))?;
            for batch in batches(&bytes).flatten() {
                if batch.header.base_offset >= offsets.end {
                    return Ok(None);
                }
                let is_match = |offset, time| offset >= offsets.start && wanted(time);
                if batch_wanted(&batch.header)
                    && let Some(found) = self.first_in_batch(segment, &batch, is_match)?
                {
                    return Ok(Some(found));
                }
            }
            from = slice.next;
            bytes_max = READ_BYTES_MAX.min(2 * bytes_max);
        }
        Ok(None)
    }

    /// The first record of a batch for whose offset and timestamp `wanted` returns true.
    fn first_in_batch(
        &self,
        segment: &Segment,
        batch: &Batch<'_>,
        mut wanted: impl FnMut(Offset, Timestamp) -> bool,
    ) -> Result<Option<TimedOffset>, LogError> {
        let header = &batch.header;
        let damaged = |what: String| LogError::Damaged {
            path: segment.path(),
            position: 0,
            offset: header.base_offset,
            what,
        };

        let cap = self.config.load().decompressed_bytes_max;
        let section = Section::of(batch, cap).map_err(|error| damaged(codec_text(&error)))?;
        for record in batch.records(&section) {
            let record = record.map_err(|error| damaged(error.to_string()))?;
            let offset = header.base_offset.plus(i64::from(record.offset_delta));
            let timestamp = record.timestamp(header);
            if wanted(offset, timestamp) {
                let leader_epoch = known_epoch(header.leader_epoch);
                return Ok(Some(TimedOffset { timestamp, offset, leader_epoch }));
            }
        }
        Ok(None)
    }
}
