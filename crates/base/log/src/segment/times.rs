//! What a segment knows about the times of its records.
//!
//! `.timeindex` has no checksum, so it only says where to look. An entry counts if the batch that it names has its
//! timestamp. The last entry counts as the greatest timestamp if, in addition, no later batch is newer. That catches a file
//! that was cut at the end of an entry. Timestamps mostly rise, so both checks mostly read a few headers.

use env::{Disk, File};
use parking_lot::Mutex;
use records::{BatchHeader, Offset, Timestamp};

use super::{BatchSummary, Extent, MaxTimestamp, Segment, SegmentCache, is_time};
use crate::error::LogError;
use crate::index::{Index, OffsetEntry, TimeEntry, relative};
use crate::walk::WalkError;

/// The last entry of a time index, which claims that no batch of the segment is newer. [`Segment::confirms`] checks it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewestEntry {
    entry: Option<TimeEntry>,
    /// Where a walk to that batch starts.
    hint: Option<OffsetEntry>,
}

impl NewestEntry {
    pub fn of(index: &Index) -> NewestEntry {
        let entry = index.times.last().copied();
        NewestEntry { entry, hint: entry.and_then(|entry| index.entry_at(entry.relative)) }
    }
}

impl Segment {
    /// The time from which retention and compaction count the segment's age: the timestamp of its
    /// newest record. If the records have no timestamp, or one before 1970, which some producers
    /// send instead of none, this is the time of the last write to the file.
    pub fn newest(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        if let Some(max) = self.max_timestamp(disk, warm)?
            && is_time(max.timestamp)
        {
            return Ok(max.timestamp);
        }
        self.modified(disk, warm)
    }

    /// The time of the last write to the file.
    pub fn modified(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        let modified = self.file(disk, warm)?.modified_ms();
        modified.map(Timestamp).map_err(|error| LogError::io(&self.path(), "read", error))
    }

    /// The greatest timestamp of the segment.
    pub fn max_timestamp(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
    ) -> Result<Option<MaxTimestamp>, LogError> {
        if let Some(max) = self.state.read().max {
            return Ok(max);
        }

        let newest = self.with_index(disk, warm, NewestEntry::of)?;
        let claimed = newest.entry.map(|entry| MaxTimestamp {
            timestamp: entry.timestamp,
            offset: self.base.plus(i64::from(entry.relative)),
        });
        let file = self.file(disk, warm)?;
        let Extent { size, next } = self.extent();
        let checked = self.confirms(&*file, newest, next, size).and_then(|is_right| {
            if is_right { Ok(claimed) } else { self.max_of_batches(&*file, size) }
        });
        let max = match checked.map_err(|error| self.fault(error, self.base)) {
            // The newest batch may be among those that are quarantined.
            Ok(max) if self.has_holes() => {
                claimed.into_iter().chain(max).max_by_key(|max| max.timestamp)
            }
            Ok(max) => max,
            // If the batches are damaged, trust the index. An error would keep the segment from ever expiring.
            Err(LogError::Damaged { .. }) => claimed,
            Err(error) => return Err(error),
        };
        self.state.write().max = Some(max);
        Ok(max)
    }

    /// Whether the batches confirm the last entry of the time index: the batch that it names has its timestamp, and no later one is
    /// newer. Looks only at batches that begin before `end`, in the first `size` bytes.
    pub fn confirms(
        &self,
        file: &dyn File,
        NewestEntry { entry, hint }: NewestEntry,
        end: Offset,
        size: u32,
    ) -> Result<bool, WalkError> {
        let named = self.base.plus(entry.map_or(0, |entry| i64::from(entry.relative)));
        let claimed = entry.map(|entry| entry.timestamp);
        let mut is_found = entry.is_none();
        let mut walk = self.headers_hinted(file, hint, 0, size);
        while let Some((_, header)) = walk.next()?.filter(|(_, header)| header.base_offset < end) {
            let timestamp = timestamp_of(&header);
            if timestamp > claimed {
                return Ok(false);
            }
            is_found |= timestamp == claimed && has(&header, named);
        }
        Ok(is_found)
    }

    /// Finds the greatest timestamp by reading all batches in the first `size` bytes. Verifies their checksums too, because a damaged
    /// header can also be what contradicts the index.
    fn max_of_batches(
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
                max = Some(MaxTimestamp { timestamp, offset: batch.header.last_offset() });
            }
        }
        Ok(max)
    }

    /// The offset at which a search for timestamps of at least `timestamp` can start.
    pub fn offset_of_time(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
        timestamp: Timestamp,
    ) -> Result<Offset, LogError> {
        let entry = self.with_index(disk, warm, |index| index.time_before(timestamp))?;
        let Some(entry) = entry else { return Ok(self.base) };
        let named = self.base.plus(i64::from(entry.relative));
        let is_right = self
            .header_at(disk, warm, named)?
            .is_some_and(|header| header.max_timestamp == entry.timestamp && has(&header, named));
        Ok(if is_right { named } else { self.base })
    }

    /// The header of the first batch whose last offset is not below `offset`.
    pub fn header_at(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
        offset: Offset,
    ) -> Result<Option<BatchHeader>, LogError> {
        self.find_header(disk, warm, offset, |_| true)
    }

    /// The first header that is `wanted` among the batches whose last offset is not below `from`.
    pub fn find_header(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
        from: Offset,
        wanted: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<BatchHeader>, LogError> {
        let file = self.file(disk, warm)?;
        let hint =
            self.with_index(disk, warm, |index| index.entry_at(relative(self.base, from)))?;
        let mut walk = self.headers_hinted(&*file, hint, 0, self.extent().size);
        while let Some((_, header)) = walk.next().map_err(|error| self.fault(error, from))? {
            if header.last_offset() >= from && wanted(&header) {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }
}

fn timestamp_of(header: &BatchHeader) -> Option<Timestamp> {
    Some(BatchSummary::of(header).max_timestamp).filter(|timestamp| timestamp.is_some())
}

/// Whether `offset` is anywhere in the batch. Some versions of Kafka put the offset of the newest record into the time index, and not
/// the last one of its batch.
fn has(header: &BatchHeader, offset: Offset) -> bool {
    (header.base_offset..header.next_offset()).contains(&offset)
}
