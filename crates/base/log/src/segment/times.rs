//! What a segment knows about the times of its records.
//!
//! `.timeindex` has no checksum, so it only says where to look. An entry counts if the batch that
//! it names has its timestamp. The last entry counts as the greatest timestamp if, in addition, no
//! later batch is newer. That catches a file that was cut at the end of an entry. Timestamps mostly
//! rise, so both checks mostly read a few headers.

use env::{Disk, File};
use parking_lot::Mutex;
use records::{BatchHeader, Offset, Timestamp};

use super::{BatchSummary, MaxTimestamp, Segment, SegmentCache, SegmentEnd, is_valid_timestamp};
use crate::error::LogError;
use crate::index::{OffsetEntry, SegmentIndex, TimeEntry, to_relative_offset};
use crate::walk::WalkError;

/// The last entry of a time index, which claims that no batch of the segment is newer.
/// [`Segment::confirms_time_entry`] checks it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastTimeEntry {
    entry: Option<TimeEntry>,
    /// Where a walk to that batch starts.
    hint: Option<OffsetEntry>,
}

impl LastTimeEntry {
    pub fn from_index(index: &SegmentIndex) -> LastTimeEntry {
        let entry = index.times.last().copied();
        LastTimeEntry {
            entry,
            hint: entry.and_then(|entry| index.floor_entry(entry.relative_offset)),
        }
    }
}

impl Segment {
    /// The time from which retention and compaction count the segment's age: the timestamp of its
    /// newest record. If the records have no timestamp, or one before 1970, which some producers
    /// send instead of none, this is the time of the last write to the file. A damaged segment is
    /// no older than that either, because its newest record may be the damaged one.
    pub fn largest_timestamp(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        let newest = self.max_timestamp(disk, cache)?.map(|max| max.timestamp);
        match newest.filter(|newest| is_valid_timestamp(*newest)) {
            Some(newest) if self.has_damage() => Ok(newest.max(self.last_modified(disk, cache)?)),
            Some(newest) => Ok(newest),
            None => self.last_modified(disk, cache),
        }
    }

    /// Raises the greatest timestamp to that of a repaired batch, which the indexes may have
    /// skipped. Returns whether that batch lies before the one that was taken for the newest, where
    /// [`Segment::confirms_time_entry`] does not look.
    pub fn include_timestamp_of(&self, header: &BatchHeader) -> bool {
        if let Some(max) = &mut self.state.write().max_timestamp
            && let Some(timestamp) = timestamp_of(header)
            && max.is_none_or(|max| timestamp > max.timestamp)
        {
            let offset = header.last_offset();
            let replaced = max.replace(MaxTimestamp { timestamp, offset });
            return replaced.is_some_and(|replaced| replaced.offset > offset);
        }
        false
    }

    /// The time of the last write to the file.
    pub fn last_modified(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        let modified = self.file(disk, cache)?.modified_ms();
        modified
            .map(Timestamp)
            .map_err(|error| LogError::io(&self.path(), "read", error))
    }

    /// The greatest timestamp of the segment, or `None` if no record has one. For a sealed segment,
    /// takes it from the time index once, and caches it. That file has no checksum, so if the
    /// batches contradict it, all of them are read.
    pub fn max_timestamp(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
    ) -> Result<Option<MaxTimestamp>, LogError> {
        if let Some(max) = self.state.read().max_timestamp {
            return Ok(max);
        }

        let last_entry =
            self.with_index(disk, cache, self.base_offset, LastTimeEntry::from_index)?;
        let indexed_max = last_entry.entry.map(|entry| MaxTimestamp {
            timestamp: entry.timestamp,
            offset: self.base_offset.plus(i64::from(entry.relative_offset)),
        });
        let file = self.file(disk, cache)?;
        let SegmentEnd { size, next_offset } = self.end();
        let verified_max = self
            .confirms_time_entry(&*file, last_entry, next_offset, size)
            .and_then(|is_confirmed| {
                if is_confirmed {
                    Ok(indexed_max)
                } else {
                    self.scan_max_timestamp(&*file, size)
                }
            });
        let max = match verified_max.map_err(|error| self.to_log_error(error, self.base_offset)) {
            // The newest batch may be in a damaged range, which the check has skipped.
            Ok(max) if self.has_damage() => indexed_max
                .into_iter()
                .chain(max)
                .max_by_key(|max| max.timestamp),
            Ok(max) => max,
            // If the batches are damaged, trust the index. An error would keep the segment from
            // ever expiring.
            Err(LogError::Damaged { .. }) => indexed_max,
            Err(error) => return Err(error),
        };
        self.state.write().max_timestamp = Some(max);
        Ok(max)
    }

    /// Whether the batches confirm the last entry of the time index, which has no checksum: the
    /// batch that it names has its timestamp, and no later one is newer. Looks only at batches that
    /// begin before the offset `end`, in the first `size` bytes.
    pub fn confirms_time_entry(
        &self,
        file: &dyn File,
        LastTimeEntry { entry, hint }: LastTimeEntry,
        end: Offset,
        size: u32,
    ) -> Result<bool, WalkError> {
        let entry_offset = self
            .base_offset
            .plus(entry.map_or(0, |entry| i64::from(entry.relative_offset)));
        let entry_timestamp = entry.map(|entry| entry.timestamp);
        let mut is_found = entry.is_none();
        let mut walk = self.headers_hinted(file, hint, 0, size);
        while let Some((_, header)) = walk.next()?.filter(|(_, header)| header.base_offset < end) {
            let timestamp = timestamp_of(&header);
            if timestamp > entry_timestamp {
                return Ok(false);
            }
            is_found |= timestamp == entry_timestamp && contains_offset(&header, entry_offset);
        }
        Ok(is_found)
    }

    /// Finds the greatest timestamp by reading all batches in the first `size` bytes. Verifies
    /// their checksums too, because a damaged header can also be what contradicts the index.
    fn scan_max_timestamp(
        &self,
        file: &dyn File,
        size: u32,
    ) -> Result<Option<MaxTimestamp>, WalkError> {
        let mut max: Option<MaxTimestamp> = None;
        let mut walk = self.batches(file, 0, size);
        while let Some((_, batch)) = walk.next()? {
            if let Some(timestamp) = timestamp_of(&batch.header)
                && max.is_none_or(|max| timestamp > max.timestamp)
            {
                max = Some(MaxTimestamp {
                    timestamp,
                    offset: batch.header.last_offset(),
                });
            }
        }
        Ok(max)
    }

    /// The offset at which a search for timestamps of at least `timestamp` can start. The time
    /// index has no checksum, so its entry is used only if the batch that it names agrees.
    /// Otherwise this is the segment's base offset.
    pub fn search_start_for_timestamp(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
        timestamp: Timestamp,
    ) -> Result<Offset, LogError> {
        let entry = self.with_index(disk, cache, self.base_offset, |index| {
            index.time_entry_before(timestamp)
        })?;
        let Some(entry) = entry else {
            return Ok(self.base_offset);
        };
        let entry_offset = self.base_offset.plus(i64::from(entry.relative_offset));
        let is_confirmed = self
            .header_at(disk, cache, entry_offset)?
            .is_some_and(|header| {
                header.max_timestamp == entry.timestamp && contains_offset(&header, entry_offset)
            });
        Ok(if is_confirmed {
            entry_offset
        } else {
            self.base_offset
        })
    }

    /// The header of the first batch whose last offset is not below `offset`.
    pub fn header_at(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
        offset: Offset,
    ) -> Result<Option<BatchHeader>, LogError> {
        self.find_header(disk, cache, offset, |_| true)
    }

    /// The first header that passes `is_match` among the batches whose last offset is not below
    /// `from`.
    pub fn find_header(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
        from: Offset,
        is_match: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<BatchHeader>, LogError> {
        let file = self.file(disk, cache)?;
        let hint = self.with_index(disk, cache, from, |index| {
            index.floor_entry(to_relative_offset(self.base_offset, from))
        })?;
        let mut walk = self.headers_hinted(&*file, hint, 0, self.end().size);
        while let Some((_, header)) = walk
            .next()
            .map_err(|error| self.to_log_error(error, from))?
        {
            if header.last_offset() >= from && is_match(&header) {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }
}

fn timestamp_of(header: &BatchHeader) -> Option<Timestamp> {
    Some(BatchSummary::from_header(header).max_timestamp).filter(|timestamp| timestamp.is_some())
}

/// Whether `offset` is anywhere in the batch. Some versions of Kafka put the offset of the newest
/// record into the time index, and not the last one of its batch.
fn contains_offset(header: &BatchHeader, offset: Offset) -> bool {
    (header.base_offset..header.next_offset()).contains(&offset)
}
