//! Finds offsets by timestamp.
//!
//! The time index gives the batch to start from. The search verifies the batches from there on, as
//! every read does, and looks at the records of those whose header can contain the answer.

use std::ops::Range;
use std::sync::Arc;

use records::{Batch, BatchHeader, LeaderEpoch, Offset, Timestamp, batches};

use crate::error::{LogError, ReadError, codec_error_message};
use crate::log::Log;
use crate::producers::known_epoch;
use crate::section::UncompressedRecords;
use crate::segment::{MaxTimestamp, Segment};

/// The size of the first read of a search, which covers an interval of the time index. Later reads
/// double it.
const FIRST_READ_BYTES: usize = 8 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// The offset and timestamp of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// Epoch of the leader that appended the record.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl Log {
    /// Whether `offset` lies in a gap between two batches, such as compaction leaves. Damaged
    /// (quarantined) offsets are no gap. May wait for the disk.
    pub fn is_in_gap(&self, offset: Offset) -> Result<bool, LogError> {
        let segments = self.segments.load_full();
        let segment = segments
            .iter()
            .find(|segment| segment.end().next_offset > offset);
        let is_damaged = self
            .damaged_ranges()
            .iter()
            .any(|range| (range.start_offset..range.end_offset).contains(&offset));
        let Some(segment) = segment.filter(|_| !is_damaged) else {
            return Ok(false);
        };

        let next_header = self.queue_scrub_on_damage(segment.header_at(
            &*self.env.disk,
            &self.segment_cache,
            offset,
        ))?;
        Ok(next_header.is_some_and(|header| header.base_offset > offset))
    }

    /// Finds the first record before the offset `end` with a timestamp of at least `min_timestamp`,
    /// as for ListOffsets. If a damaged (quarantined) range may have it, finds the start of that
    /// range, so that no consumer skips it unnoticed.
    pub fn offset_for_time(
        &self,
        min_timestamp: Timestamp,
        end: Offset,
    ) -> Result<Option<TimestampAndOffset>, LogError> {
        let end = end.min(self.log_end());
        let log_start = self.log_start();
        for segment in self.segments.load().iter() {
            if segment.base_offset >= end {
                break;
            }

            let max = segment.max_timestamp(&*self.env.disk, &self.segment_cache)?;
            if max.is_none_or(|max| max.timestamp < min_timestamp) {
                continue;
            }

            let record = self.find_in_segment(
                segment,
                log_start,
                end,
                |header| header.max_timestamp >= min_timestamp,
                |timestamp| timestamp >= min_timestamp,
                min_timestamp,
            )?;

            match record {
                Some(record) if record.offset < end => return Ok(Some(record)),
                Some(_) => return Ok(None),
                None => {}
            }
        }
        Ok(None)
    }

    /// Finds the record before the offset `end` with the highest timestamp, as for ListOffsets. If
    /// there are several, returns the first.
    pub fn max_timestamp(&self, end: Offset) -> Result<Option<TimestampAndOffset>, LogError> {
        let end = end.min(self.log_end());
        let log_start = self.log_start();
        let mut best: Option<(MaxTimestamp, Arc<Segment>)> = None;
        for segment in self.segments.load().iter() {
            if segment.base_offset >= end {
                break;
            }

            let segment_max = segment.max_timestamp(&*self.env.disk, &self.segment_cache)?;
            let max = match segment_max {
                Some(max) if max.offset < end && segment.base_offset >= log_start => Some(max),
                // The record with the highest timestamp is at or after `end`, or may be before the
                // log start. Use the headers to find the highest one in between.
                Some(_) if segment.end().next_offset > log_start => {
                    self.max_timestamp_between(segment, log_start, end)?
                }
                Some(_) | None => None,
            };

            if let Some(max) = max
                && best
                    .as_ref()
                    .is_none_or(|(best_max, _)| max.timestamp > best_max.timestamp)
            {
                best = Some((max, segment.clone()));
            }
        }

        let Some((max, segment)) = best else {
            return Ok(None);
        };
        self.find_in_segment(
            &segment,
            log_start,
            end,
            |header| header.max_timestamp >= max.timestamp,
            |timestamp| timestamp == max.timestamp,
            // If the segment begins before the log start, the entries of the time index may hold
            // higher timestamps from before the log start.
            if segment.base_offset >= log_start {
                max.timestamp
            } else {
                Timestamp::NONE
            },
        )
    }

    /// Finds the highest timestamp among the segment's records from `log_start` on, in batches that
    /// end before `end`. Reads the batch headers, and the records only of a batch in which the log
    /// starts.
    fn max_timestamp_between(
        &self,
        segment: &Segment,
        log_start: Offset,
        end: Offset,
    ) -> Result<Option<MaxTimestamp>, LogError> {
        let file = segment.file(&*self.env.disk, &self.segment_cache)?;
        let mut walk = segment.headers(&*file, 0, segment.end().size);
        let mut best: Option<MaxTimestamp> = None;
        while let Some((_, header)) = walk
            .next()
            .map_err(|error| error.into_log_error(&segment.path(), segment.base_offset))?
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
                // Never matches, so that the search visits every record.
                let track_max = |time| {
                    timestamp = timestamp.max(time);
                    false
                };
                self.find_in_range(
                    segment,
                    log_start..header.next_offset(),
                    |_| true,
                    track_max,
                )?;
            }

            if timestamp.is_some() && best.is_none_or(|best| timestamp > best.timestamp) {
                best = Some(MaxTimestamp {
                    timestamp,
                    offset: header.last_offset(),
                });
            }
        }
        Ok(best)
    }

    /// Finds the first record of a segment in `log_start..end` whose timestamp passes `is_match`,
    /// looking only into batches that pass `batch_may_match`. The time index tells where to start
    /// for `min_timestamp`. A damaged range counts as a match with that timestamp.
    fn find_in_segment(
        &self,
        segment: &Segment,
        log_start: Offset,
        end: Offset,
        batch_may_match: impl Fn(&BatchHeader) -> bool,
        is_match: impl Fn(Timestamp) -> bool,
        min_timestamp: Timestamp,
    ) -> Result<Option<TimestampAndOffset>, LogError> {
        let start = segment
            .search_start_for_timestamp(&*self.env.disk, &self.segment_cache, min_timestamp)?
            .max(log_start);
        let record = self.find_in_range(segment, start..end, batch_may_match, is_match)?;
        Ok(record.map(|record| TimestampAndOffset {
            timestamp: record.timestamp.max(min_timestamp),
            ..record
        }))
    }

    /// Finds the first record whose timestamp passes `matches_timestamp`, from `offsets.start` on,
    /// in the segment's batches that begin before `offsets.end` and pass `batch_may_match`. Reads
    /// in growing steps. A damaged (quarantined) range counts as a match without a timestamp, so
    /// that no consumer skips it unnoticed.
    fn find_in_range(
        &self,
        segment: &Segment,
        offsets: Range<Offset>,
        batch_may_match: impl Fn(&BatchHeader) -> bool,
        mut matches_timestamp: impl FnMut(Timestamp) -> bool,
    ) -> Result<Option<TimestampAndOffset>, LogError> {
        let segment_end = segment.end().next_offset;
        let mut from = offsets.start.max(segment.base_offset);
        let mut bytes_max = FIRST_READ_BYTES;
        while from < offsets.end.min(segment_end) {
            let slice = match self.read(from, segment_end, bytes_max) {
                Ok(slice) if !slice.is_empty() => slice,
                // Retention has deleted records meanwhile.
                Err(ReadError::OutOfRange { log_start, .. }) if from < log_start => {
                    from = log_start;
                    continue;
                }
                Ok(_) | Err(ReadError::OutOfRange { .. }) => break,
                Err(ReadError::Quarantined { from: offset, .. }) => {
                    let leader_epoch = self.epoch_for_offset(offset);
                    return Ok(Some(TimestampAndOffset {
                        timestamp: Timestamp::NONE,
                        offset,
                        leader_epoch,
                    }));
                }
                Err(ReadError::Storage(error)) => return Err(error),
            };

            let bytes = slice
                .load()
                .map_err(|error| LogError::io(&segment.path(), "read", error))?;
            for batch in batches(&bytes).flatten() {
                if batch.header.base_offset >= offsets.end {
                    return Ok(None);
                }
                let is_match = |offset, time| offset >= offsets.start && matches_timestamp(time);
                if batch_may_match(&batch.header)
                    && let Some(record) = self.find_in_batch(segment, &batch, is_match)?
                {
                    return Ok(Some(record));
                }
            }
            from = slice.next_offset;
            bytes_max = READ_BYTES_MAX.min(2 * bytes_max);
        }
        Ok(None)
    }

    /// The first record of a batch for whose offset and timestamp `is_match` returns true.
    fn find_in_batch(
        &self,
        segment: &Segment,
        batch: &Batch<'_>,
        mut is_match: impl FnMut(Offset, Timestamp) -> bool,
    ) -> Result<Option<TimestampAndOffset>, LogError> {
        let header = &batch.header;
        let damage_error = |what: String| LogError::Damaged {
            path: segment.path(),
            position: 0,
            offset: header.base_offset,
            what,
        };

        let decompressed_bytes_max = self.config.load().decompressed_bytes_max;
        let section = UncompressedRecords::from_batch(batch, decompressed_bytes_max)
            .map_err(|error| damage_error(codec_error_message(&error)))?;
        for record in batch.records(&section) {
            let record = record.map_err(|error| damage_error(error.to_string()))?;
            let offset = header.base_offset.plus(i64::from(record.offset_delta));
            let timestamp = record.timestamp(header);
            if is_match(offset, timestamp) {
                let leader_epoch = known_epoch(header.leader_epoch);
                return Ok(Some(TimestampAndOffset {
                    timestamp,
                    offset,
                    leader_epoch,
                }));
            }
        }
        Ok(None)
    }
}
