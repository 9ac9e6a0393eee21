//! Finds the parts of segment files that hold the batches from an offset on.
//!
//! A [`Slice`] holds whole batches. It starts with the batch that contains the requested offset, so
//! its first record may be an earlier one, and it ends before the requested end. Reads never take
//! the append lock. They read only batch headers, to find where batches begin. A caller that must
//! not wait for the disk can restrict a read to what is in memory, and learns if that is not
//! enough.

use std::sync::Arc;

use env::File;
use env::disk::CachedOnly;
use records::Offset;

use crate::check::{COLD_BYTES_MAX, in_order};
use crate::error::{LogError, ReadError};
use crate::index::{Index, relative};
use crate::log::Log;
use crate::region::Region;
use crate::segment::{Extent, Segment};
use crate::slice::{Slice, Wait};

/// The parameters of a read, except for the offset where it starts.
#[derive(Clone, Copy)]
struct Limits {
    end: Offset,
    bytes_max: usize,
    at_least_one: bool,
    wait: Wait,
    /// The batches are checked, and come from one segment.
    is_checked: bool,
}

impl Log {
    /// Returns whole batches from the one that contains `from` up to `end` (exclusive), at most
    /// `bytes_max` bytes. If `at_least_one` is set, the first batch is returned even if it is
    /// larger.
    pub fn read(
        &self,
        from: Offset,
        end: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Slice, ReadError> {
        self.read_within(
            from,
            Limits { end, bytes_max, at_least_one, wait: Wait::ForDisk, is_checked: false },
        )
    }

    /// Like [`Log::read`], but never waits for the disk. Returns `None` if it would have to.
    pub fn read_in_memory(
        &self,
        from: Offset,
        end: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Option<Slice>, ReadError> {
        self.try_read(from..end, (bytes_max, at_least_one), Wait::Never, false)
    }

    /// Like [`Log::read`], with `bytes_max` and `at_least_one` in `size`. Returns `None` if it would have to wait and must not.
    /// With `is_checked`, it returns no damaged batch, and may return fewer batches than fit.
    pub fn try_read(
        &self,
        offsets: std::ops::Range<Offset>,
        size: (usize, bool),
        wait: Wait,
        is_checked: bool,
    ) -> Result<Option<Slice>, ReadError> {
        let (bytes_max, at_least_one) = size;
        let limits = Limits { end: offsets.end, bytes_max, at_least_one, wait, is_checked };
        match self.read_within(offsets.start, limits) {
            Ok(slice) => Ok(Some(slice)),
            Err(ReadError::Storage(LogError::NotInMemory)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Checks that `from` is in the log and not quarantined, then reads within `limits`. Tries again if the read failed while the
    /// segments were replaced.
    fn read_within(&self, from: Offset, limits: Limits) -> Result<Slice, ReadError> {
        // Load the end before the list of segments, so that the list covers everything up to the
        // end.
        let log_end = self.log_end();
        let log_start = self.log_start();
        if from < log_start || from > log_end {
            return Err(ReadError::OutOfRange { from, log_start, log_end });
        }

        let end = limits.end.min(log_end);
        if from >= end {
            return Ok(Slice::empty(from));
        }

        let limits = Limits { end: self.undamaged_end(from, end)?, ..limits };
        loop {
            let segments = self.segments.load();
            // Retention raises the start before it drops segments. A list without `from` would look like a gap.
            let log_start = self.log_start();
            if from < log_start {
                return Err(ReadError::OutOfRange { from, log_start, log_end });
            }

            let result = self.read_from(&segments, from, limits);
            // If the segments were replaced in the meantime, their files may be gone. Try again
            // with the new ones.
            if result.is_ok() || Arc::ptr_eq(&segments, &self.segments.load()) {
                return self.reporting_damage(result).map_err(|error| self.gone(from, error));
            }
        }
    }

    /// Collects the regions from `from` on, segment by segment, until a limit is reached. A checked read covers only one segment.
    fn read_from(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        limits: Limits,
    ) -> Result<Slice, LogError> {
        let mut slice = Slice::empty(from);
        let at = segments.partition_point(|segment| segment.base <= from).saturating_sub(1);
        for segment in segments.get(at..).unwrap_or_default() {
            if segment.base >= limits.end {
                break;
            }

            let left = limits.bytes_max.saturating_sub(slice.len());
            let first = slice.is_empty();
            let at_least_one = first && limits.at_least_one;
            if left == 0 && !at_least_one {
                break;
            }

            let limits = Limits { bytes_max: left, at_least_one, ..limits };
            let found = if limits.is_checked {
                self.read_checked(segment, slice.next, limits)?
            } else {
                self.read_segment(segment, slice.next, limits)?
            };
            let Some((part, to_its_end)) = found else { continue };
            if first && !part.regions.is_empty() {
                slice.start = part.start;
            }

            slice.regions.extend(part.regions);
            slice.next = slice.next.max(part.next);
            if !to_its_end || limits.is_checked {
                break;
            }
        }
        Ok(slice)
    }

    /// The error for a segment that could not be read. If the segment was deleted because the log
    /// start rose, the offset is out of range.
    fn gone(&self, from: Offset, error: LogError) -> ReadError {
        let log_start = self.log_start();
        let log_end = self.log_end();
        if from < log_start {
            return ReadError::OutOfRange { from, log_start, log_end };
        }
        ReadError::Storage(error)
    }

    /// Like [`Log::read_segment`], and checks the batches.
    fn read_checked(
        &self,
        segment: &Segment,
        from: Offset,
        limits: Limits,
    ) -> Result<Option<(Slice, bool)>, LogError> {
        let mut found = self.read_segment(segment, from, limits)?;
        let is_large_and_cold =
            |region: &Region| region.len > COLD_BYTES_MAX && !region.is_in_memory(region.len);
        if limits.wait == Wait::ForDisk
            && found.as_ref().is_some_and(|(slice, _)| slice.regions.iter().any(is_large_and_cold))
        {
            found = self.read_segment(
                segment,
                from,
                Limits { bytes_max: COLD_BYTES_MAX, at_least_one: true, ..limits },
            )?;
        }

        if let Some((slice, _)) = &mut found {
            self.check(segment, slice, limits.wait)?;
        }
        Ok(found)
    }

    /// Reads one segment. Returns the slice, and whether it reaches the end of the segment. Returns
    /// `None` if the segment has nothing at or after `from`.
    fn read_segment(
        &self,
        segment: &Segment,
        from: Offset,
        limits: Limits,
    ) -> Result<Option<(Slice, bool)>, LogError> {
        let extent = segment.extent();
        // The second condition means that the segment is new and empty.
        if extent.next <= from || extent.next == segment.base {
            return Ok(None);
        }

        let file = match limits.wait {
            Wait::ForDisk => segment.file(&*self.env.disk, &self.warm)?,
            Wait::Never => segment.open_file().ok_or(LogError::NotInMemory)?,
        };
        let found = match limits.wait {
            Wait::ForDisk => self.part(segment, &*file, extent, from, limits)?,
            Wait::Never => self.part(segment, &CachedOnly(&*file), extent, from, limits)?,
        };

        let Some((position, start, Extent { size: stop, next })) = found else {
            // Compaction leaves gaps but always keeps the last batch of a segment, so this is
            // damage.
            return Err(LogError::Damaged {
                path: segment.path(),
                position: u64::from(extent.size),
                offset: from,
                what: format!("the segment has no batch before its end at offset {}", extent.next),
            });
        };

        if stop == position {
            return Ok(Some((Slice::empty(from), false)));
        }

        let len = usize::try_from(stop - position).unwrap_or(0);
        let regions = vec![Region { file, position: u64::from(position), len }];
        Ok(Some((Slice { start, next, regions }, stop == extent.size)))
    }

    /// Locates a read in one segment. Returns the position of its first batch, that batch's base offset, and where the read ends.
    /// `None` if no batch reaches `from`.
    fn part(
        &self,
        segment: &Segment,
        file: &dyn File,
        extent: Extent,
        from: Offset,
        limits: Limits,
    ) -> Result<Option<(u32, Offset, Extent)>, LogError> {
        let Some((position, start)) = self.find(segment, file, extent, from, limits.wait)? else {
            return Ok(None);
        };
        let stop = self.stop(segment, file, extent, position, limits)?;
        Ok(Some((position, start, stop)))
    }

    /// The position and base offset of the first batch whose last offset is not below `from`.
    pub(crate) fn find(
        &self,
        segment: &Segment,
        file: &dyn File,
        extent: Extent,
        from: Offset,
        wait: Wait,
    ) -> Result<Option<(u32, Offset)>, LogError> {
        if from <= segment.base {
            // Start with the first batch. After compaction, its base offset may be above that of
            // the segment.
            let mut walk = segment.headers(file, 0, extent.size);
            return match walk.next().map_err(|error| segment.fault(error, from))? {
                Some((position, header)) => Ok(Some((position, header.base_offset))),
                None => Ok(None),
            };
        }

        let at = relative(segment.base, from);
        let hint = self.with_index(segment, wait, |index| index.entry_at(at))?;
        let mut walk = segment.headers_hinted(file, hint, 0, extent.size);
        let mut end = segment.base;
        while let Some((position, header)) =
            walk.next().map_err(|error| segment.fault(error, from))?
        {
            // Check the order. Otherwise a batch whose base offset was lowered by damage would be skipped silently.
            in_order(position, end, header.base_offset)
                .map_err(|error| segment.fault(error, from))?;
            end = header.next_offset();
            if header.last_offset() >= from {
                return Ok(Some((position, header.base_offset)));
            }
        }
        Ok(None)
    }

    /// Where the slice that starts at `position` ends: before the first batch that reaches `end` or
    /// exceeds `bytes_max`.
    fn stop(
        &self,
        segment: &Segment,
        file: &dyn File,
        extent: Extent,
        position: u32,
        limits: Limits,
    ) -> Result<Extent, LogError> {
        let Limits { end, bytes_max, at_least_one, wait, .. } = limits;
        let limit = u32::try_from(bytes_max).unwrap_or(u32::MAX).saturating_add(position);
        // The last batch may be followed by damage, which the extent includes.
        if extent.next <= end && extent.size <= limit && !segment.has_holes() {
            return Ok(extent);
        }

        let at = relative(segment.base, end);
        let hint = self.with_index(segment, wait, |index| index.last_within(at, limit))?;
        let mut walk = segment.headers_hinted(file, hint, position, extent.size);
        let mut stop = Extent { size: walk.position(), next: segment.base };
        while let Some((begin, header)) = walk.next().map_err(|error| segment.fault(error, end))? {
            let batch_size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
            let exceeds_limit = begin.saturating_add(batch_size) > limit;
            // Check the order. Otherwise a batch whose base offset was raised by damage would end every read without an error.
            if limits.is_checked {
                in_order(begin, header.next_offset(), extent.next)
                    .map_err(|error| segment.fault(error, end))?;
            }
            if header.last_offset() >= end
                || (exceeds_limit && !(at_least_one && begin == position))
            {
                break;
            }

            stop = Extent { size: begin.saturating_add(batch_size), next: header.next_offset() };
            if exceeds_limit {
                break;
            }
        }

        if stop.next == segment.base && stop.size > position {
            // The walk stopped at the index entry itself. There is nothing between the previous batch
            // and the one there.
            stop.next = self.base_at(segment, file, stop.size, extent)?.min(end);
        }
        Ok(stop)
    }

    fn with_index<T>(
        &self,
        segment: &Segment,
        wait: Wait,
        look: impl FnOnce(&Index) -> T,
    ) -> Result<T, LogError> {
        match wait {
            Wait::ForDisk => segment.with_index(&*self.env.disk, &self.warm, look),
            Wait::Never => segment.with_loaded_index(look).map_err(|_| LogError::NotInMemory),
        }
    }

    /// The base offset of the batch at `position`, or the end offset of the segment if there is none.
    fn base_at(
        &self,
        segment: &Segment,
        file: &dyn File,
        position: u32,
        extent: Extent,
    ) -> Result<Offset, LogError> {
        let mut walk = segment.headers(file, position, extent.size);
        let header = walk.next().map_err(|error| segment.fault(error, extent.next))?;
        Ok(header.map_or(extent.next, |(_, header)| header.base_offset))
    }
}

#[cfg(test)]
mod tests;
