//! The one way in which batches leave a log.
//!
//! Invariant: no read returns a byte that is unverified since it last came from the disk. Fresh
//! batches ([`crate::fresh`]) may be returned as a region of their file. All others are loaded and
//! verified ([`crate::validate_replicated_batches`]). A read ends before damage, and fails only if
//! it begins with it.
//!
//! A [`LogSlice`] holds whole batches. It starts with the batch that contains the requested offset,
//! so its first record may be an earlier one, and it ends before the requested end. Reads never
//! take the append lock. A caller that must not wait for the disk can restrict a read to what is in
//! memory, and learns if that is not enough.

use std::ops::Range;
use std::sync::Arc;

use env::File;
use env::disk::CachedOnly;
use parking_lot::Mutex;
use records::Offset;

use crate::check::{LocatedBatch, SegmentView};
use crate::error::{LogError, ReadError};
use crate::fresh::BatchBoundary;
use crate::index::{SegmentIndex, to_relative_offset};
use crate::log::Log;
use crate::region::{FreshBatches, Region};
use crate::segment::{Segment, SegmentEnd};
use crate::slice::{DiskWait, LogSlice};
use crate::walk::check_offset_order;

/// One read loads at most this much into memory, or one larger batch.
const LOADED_BYTES_MAX: usize = 4 << 20;

/// Whether a read returns its first batch even if that exceeds the size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstBatch {
    /// The first batch is returned whatever its size, so that the reader makes progress.
    AnySize,
    /// The read is empty if the first batch exceeds the limit.
    WithinLimit,
}

/// The parameters of a read, except for the offset where it starts.
#[derive(Clone, Copy)]
struct ReadLimits {
    end_offset: Offset,
    bytes_max: usize,
    min_one_batch: bool,
    wait: DiskWait,
    /// Recently written batches stay in their file, for `sendfile`.
    allows_zero_copy: bool,
    /// What the read has found in earlier segments, in bytes.
    bytes_so_far: usize,
}

impl Log {
    /// Loads whole batches from the one that contains `from` up to `end` (exclusive), at most
    /// `bytes_max` bytes. The first batch is returned even if it is larger. May return fewer
    /// batches than fit.
    ///
    /// Verifies all batches, even those that were just written, which costs little beside the copy.
    pub fn read(&self, from: Offset, end: Offset, bytes_max: usize) -> Result<LogSlice, ReadError> {
        self.read_with(from, end, bytes_max, FirstBatch::AnySize)
    }

    /// Reads like [`Log::read`], but `first_batch` says whether that batch may exceed `bytes_max`.
    pub fn read_with(
        &self,
        from: Offset,
        end: Offset,
        bytes_max: usize,
        first_batch: FirstBatch,
    ) -> Result<LogSlice, ReadError> {
        let wait = DiskWait::Allowed;
        let limits = ReadLimits {
            end_offset: end,
            bytes_max,
            min_one_batch: first_batch == FirstBatch::AnySize,
            wait,
            allows_zero_copy: false,
            bytes_so_far: 0,
        };
        self.read_with_limits(from, limits)
    }

    /// Reads whole batches in `offsets` for a fetch. `size` has the byte limit, and whether the
    /// first batch may exceed it. Leaves batches that were just written in their file for
    /// `sendfile`, and loads and verifies the others. Returns `None` if it would have to wait for
    /// the disk and must not.
    pub fn try_read(
        &self,
        offsets: Range<Offset>,
        size: (usize, bool),
        wait: DiskWait,
    ) -> Result<Option<LogSlice>, ReadError> {
        let (bytes_max, min_one_batch) = size;
        let end_offset = offsets.end;
        let limits = ReadLimits {
            end_offset,
            bytes_max,
            min_one_batch,
            wait,
            allows_zero_copy: true,
            bytes_so_far: 0,
        };
        match self.read_with_limits(offsets.start, limits) {
            Ok(slice) => Ok(Some(slice)),
            Err(ReadError::Storage(LogError::NotInMemory)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Checks that the offset `from` is in the log and not in a damaged (quarantined) range, then
    /// reads within `limits`, at most up to the next such range. Tries again if the read failed
    /// while the segments were replaced.
    fn read_with_limits(&self, from: Offset, limits: ReadLimits) -> Result<LogSlice, ReadError> {
        // Load the end before the list of segments, so that the list covers everything up to the
        // end.
        let log_end = self.log_end();
        let log_start = self.log_start();
        if from < log_start || from > log_end {
            return Err(ReadError::OutOfRange {
                from,
                log_start,
                log_end,
            });
        }

        let end = limits.end_offset.min(log_end);
        if from >= end {
            return Ok(LogSlice::empty(from));
        }

        let limits = ReadLimits {
            end_offset: self.undamaged_end(from, end)?,
            ..limits
        };
        loop {
            let segments = self.segments.load();
            // Retention raises the start before it drops segments. A list without `from` would look
            // like a gap.
            let log_start = self.log_start();
            if from < log_start {
                return Err(ReadError::OutOfRange {
                    from,
                    log_start,
                    log_end,
                });
            }

            let result = self.read_segments(&segments, from, limits);
            // If the segments were replaced in the meantime, their files may be gone. Try again
            // with the new ones.
            if result.is_ok() || Arc::ptr_eq(&segments, &self.segments.load()) {
                return self
                    .queue_scrub_on_damage(result)
                    .map_err(|error| self.to_read_error(from, error));
            }
        }
    }

    /// Reads batches from the offset `from` on, segment by segment, until a limit is reached.
    /// Damage after the first batches only ends the read.
    fn read_segments(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        limits: ReadLimits,
    ) -> Result<LogSlice, LogError> {
        let mut slice = LogSlice::empty(from);
        let first_index = segments
            .partition_point(|segment| segment.base_offset <= from)
            .saturating_sub(1);
        for segment in segments.get(first_index..).unwrap_or_default() {
            if segment.base_offset >= limits.end_offset {
                break;
            }

            let remaining_bytes = limits.bytes_max.saturating_sub(slice.len());
            let is_first_part = slice.is_empty();
            let min_one_batch = is_first_part && limits.min_one_batch;
            if remaining_bytes == 0 && !min_one_batch {
                break;
            }

            let bytes_so_far = slice.len();
            let limits = ReadLimits {
                bytes_max: remaining_bytes,
                min_one_batch,
                bytes_so_far,
                ..limits
            };
            let segment_read = match self.read_segment(segment, slice.next_offset, limits) {
                Err(damage @ LogError::Damaged { .. }) if !is_first_part => {
                    self.queue_damage_check(damage);
                    break;
                }
                segment_read => segment_read?,
            };
            let Some((part, reached_segment_end)) = segment_read else {
                continue;
            };
            if is_first_part && !part.regions.is_empty() {
                slice.start_offset = part.start_offset;
            }

            slice.regions.extend(part.regions);
            slice.next_offset = slice.next_offset.max(part.next_offset);
            slice.disk_bytes += part.disk_bytes;
            if !reached_segment_end {
                break;
            }
        }
        Ok(slice)
    }

    /// The error for a segment that could not be read. If the segment was deleted because the log
    /// start rose, the offset is out of range.
    fn to_read_error(&self, from: Offset, error: LogError) -> ReadError {
        let log_start = self.log_start();
        let log_end = self.log_end();
        if from < log_start {
            return ReadError::OutOfRange {
                from,
                log_start,
                log_end,
            };
        }
        ReadError::Storage(error)
    }

    /// Reads batches of one segment from the offset `from` on. Returns them, and whether they reach
    /// the end of the segment. Returns `None` if the segment has nothing at or after `from`.
    fn read_segment(
        &self,
        segment: &Segment,
        from: Offset,
        limits: ReadLimits,
    ) -> Result<Option<(LogSlice, bool)>, LogError> {
        let segment_end = segment.end();
        // The second condition means that the segment is new and empty.
        if segment_end.next_offset <= from || segment_end.next_offset == segment.base_offset {
            return Ok(None);
        }

        let wait = limits.wait;
        let file = match wait {
            DiskWait::Allowed => segment.file(&*self.env.disk, &self.segment_cache)?,
            DiskWait::Never => segment.file_if_open().ok_or(LogError::NotInMemory)?,
        };
        let cache_only_file = CachedOnly(&*file);
        let reader: &dyn File = if wait == DiskWait::Never {
            &cache_only_file
        } else {
            &*file
        };
        let view = SegmentView {
            segment,
            file: reader,
            segment_end,
            wait,
        };

        let result_of = |slice: LogSlice, position: u32| {
            if slice.is_empty() {
                return Some((LogSlice::empty(from), false));
            }
            let end_position = u64::from(position) + slice.len() as u64;
            Some((slice, end_position == u64::from(segment_end.size)))
        };

        if let Some(start) = segment.freshness.append_starting_at(from)
            && let Some(slice) = self.read_zero_copy(view, &file, start, limits)?
        {
            return Ok(result_of(slice, start.position));
        }

        let Some(first_batch) = self.locate_batch(segment, reader, segment_end, from, wait)? else {
            // Compaction leaves gaps but always keeps the last batch of a segment, so this is
            // damage.
            return Err(LogError::Damaged {
                path: segment.path(),
                position: u64::from(segment_end.size),
                offset: from,
                what: format!(
                    "the segment has no batch before its end at offset {}",
                    segment_end.next_offset
                ),
            });
        };
        view.check_first_batch(&first_batch, from)?;

        let start = BatchBoundary {
            position: first_batch.position,
            offset: first_batch.header.base_offset,
        };
        let slice = match self.read_zero_copy(view, &file, start, limits)? {
            Some(slice) => slice,
            None => self.read_verified(view, &first_batch, limits)?,
        };
        Ok(result_of(slice, start.position))
    }

    /// Returns the batches from `start` on as a region of `file`, for `sendfile`. That is
    /// only allowed while they are *fresh*: just written by this process, and never evicted from
    /// the page cache. `None` if they have to be loaded and verified instead.
    fn read_zero_copy(
        &self,
        view: SegmentView<'_>,
        file: &Arc<dyn File>,
        start: BatchBoundary,
        limits: ReadLimits,
    ) -> Result<Option<LogSlice>, LogError> {
        let freshness = &view.segment.freshness;
        let is_fresh = || freshness.is_fresh_from(start.position.into());
        if !limits.allows_zero_copy || !is_fresh() {
            return Ok(None);
        }

        let read_end = match self.find_read_end(view, start.position, limits) {
            Err(LogError::Damaged { .. }) => return Ok(None),
            read_end => read_end?,
        };
        // The search for the end may have missed the page cache.
        if !is_fresh() {
            return Ok(None);
        }
        if read_end.size == start.position {
            return Ok(Some(LogSlice::empty(start.offset)));
        }

        // A region that is used after it has ceased to be fresh verifies itself, and knows only one
        // leader epoch.
        let epoch = self.epoch_for_offset(start.offset);
        if epoch != self.epoch_for_offset(read_end.next_offset - 1) {
            return Ok(None);
        }

        let region = Region::from_fresh(FreshBatches {
            file: file.clone(),
            freshness: freshness.clone(),
            start,
            end: BatchBoundary {
                position: read_end.size,
                offset: read_end.next_offset,
            },
            epoch,
            verified_up_to: Mutex::new(start),
        });
        Ok(Some(LogSlice {
            start_offset: start.offset,
            next_offset: read_end.next_offset,
            regions: vec![region],
            disk_bytes: 0,
        }))
    }

    /// Loads the batches from `first_batch` on into memory and verifies them, up to the first
    /// damaged one. Limits the memory of the whole read, but allows one larger batch.
    fn read_verified(
        &self,
        view: SegmentView<'_>,
        first_batch: &LocatedBatch,
        limits: ReadLimits,
    ) -> Result<LogSlice, LogError> {
        let first_size = first_batch.header.size_in_bytes();
        let memory_limit = match limits.bytes_so_far {
            0 => LOADED_BYTES_MAX.max(first_size),
            bytes_so_far => LOADED_BYTES_MAX.saturating_sub(bytes_so_far),
        };
        let limits = ReadLimits {
            bytes_max: limits.bytes_max.min(memory_limit),
            ..limits
        };

        let may_return_first = first_batch.header.last_offset() < limits.end_offset
            && (limits.min_one_batch || first_size <= limits.bytes_max);
        let end_position = match self.find_read_end(view, first_batch.position, limits) {
            Ok(read_end) => read_end.size,
            // A later header is damaged. Until that is quarantined, reads advance batch by batch.
            Err(damage @ LogError::Damaged { .. }) if may_return_first => {
                self.queue_damage_check(damage);
                first_batch
                    .position
                    .saturating_add(u32::try_from(first_size).unwrap_or(u32::MAX))
            }
            Err(error) => return Err(error),
        };

        if end_position == first_batch.position {
            return Ok(LogSlice::empty(first_batch.header.base_offset));
        }
        self.load_verified(view, first_batch, end_position)
    }

    /// The position and base offset of the first batch whose last offset is not below `from`.
    pub(crate) fn find_batch(
        &self,
        segment: &Segment,
        file: &dyn File,
        segment_end: SegmentEnd,
        from: Offset,
        wait: DiskWait,
    ) -> Result<Option<(u32, Offset)>, LogError> {
        let located = self.locate_batch(segment, file, segment_end, from, wait)?;
        Ok(located.map(|batch| (batch.position, batch.header.base_offset)))
    }

    /// Finds the first batch of the segment whose last offset is not below `from`, with the help of
    /// the offset index. Also returns where the previous batch ends, so that the caller can check a
    /// gap. `None` if there is no such batch.
    fn locate_batch(
        &self,
        segment: &Segment,
        file: &dyn File,
        segment_end: SegmentEnd,
        from: Offset,
        wait: DiskWait,
    ) -> Result<Option<LocatedBatch>, LogError> {
        let to_error = |error| segment.to_log_error(error, from);
        let mut previous_position = None;
        let mut previous_end = segment.base_offset;
        if from <= segment.base_offset {
            // Start with the first batch. After compaction, its base offset may be above that of
            // the segment.
            let first_batch = segment
                .headers(file, 0, segment_end.size)
                .next()
                .map_err(to_error)?;
            return Ok(first_batch.map(|(position, header)| LocatedBatch {
                position,
                header,
                previous_position,
                previous_end,
            }));
        }

        let relative_offset = to_relative_offset(segment.base_offset, from);
        let hint = self.with_index(segment, from, wait, |index| {
            index.floor_entry(relative_offset)
        })?;
        let mut walk = segment.headers_hinted(file, hint, 0, segment_end.size);
        let starts_at_hint = walk.position() > 0;
        while let Some((position, header)) = walk.next().map_err(to_error)? {
            // Otherwise a batch whose base offset was lowered by damage would be skipped silently.
            check_offset_order(position, previous_end, header.base_offset).map_err(to_error)?;
            if starts_at_hint && previous_position.is_none() {
                // The index has confirmed the offsets of this batch.
                previous_end = header.base_offset;
            }
            if header.last_offset() >= from {
                return Ok(Some(LocatedBatch {
                    position,
                    header,
                    previous_position,
                    previous_end,
                }));
            }
            previous_position = Some(position);
            previous_end = header.next_offset();
        }
        Ok(None)
    }

    /// Finds the position and offset at which a read that starts at `position` ends: before the
    /// first batch that reaches the end offset or exceeds the byte limit. Uses the offset index to
    /// skip most headers.
    fn find_read_end(
        &self,
        view: SegmentView<'_>,
        position: u32,
        limits: ReadLimits,
    ) -> Result<SegmentEnd, LogError> {
        let SegmentView {
            segment,
            file,
            segment_end,
            ..
        } = view;
        let ReadLimits {
            end_offset,
            bytes_max,
            min_one_batch,
            wait,
            ..
        } = limits;
        let position_limit = u32::try_from(bytes_max)
            .unwrap_or(u32::MAX)
            .saturating_add(position);
        // The rest of the segment fits. That shortcut is wrong for a damaged segment, whose end may
        // include damage after its last batch.
        if segment_end.next_offset <= end_offset
            && segment_end.size <= position_limit
            && !segment.has_damage()
        {
            return Ok(segment_end);
        }

        let relative_offset = to_relative_offset(segment.base_offset, end_offset);
        // Without a hint, the walk covers only this read. So it never needs a gap filled.
        let hint = self.with_index(segment, Offset::MAX, wait, |index| {
            index.last_entry_before(relative_offset, position_limit)
        })?;
        let mut walk = segment.headers_hinted(file, hint, position, segment_end.size);
        let mut read_end = SegmentEnd {
            size: walk.position(),
            next_offset: segment.base_offset,
        };
        while let Some((batch_position, header)) = walk
            .next()
            .map_err(|error| segment.to_log_error(error, end_offset))?
        {
            let batch_size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
            let exceeds_limit = batch_position.saturating_add(batch_size) > position_limit;
            // Otherwise a batch whose base offset was raised by damage would end every read
            // without an error.
            check_offset_order(
                batch_position,
                header.next_offset(),
                segment_end.next_offset,
            )
            .map_err(|error| segment.to_log_error(error, end_offset))?;
            if header.last_offset() >= end_offset
                || (exceeds_limit && !(min_one_batch && batch_position == position))
            {
                break;
            }

            read_end = SegmentEnd {
                size: batch_position.saturating_add(batch_size),
                next_offset: header.next_offset(),
            };
            if exceeds_limit {
                break;
            }
        }

        if read_end.next_offset == segment.base_offset && read_end.size > position {
            // The walk stopped at the index entry itself. There is nothing between the previous
            // batch and the one there.
            read_end.next_offset = self
                .base_offset_at(segment, file, read_end.size, segment_end)?
                .min(end_offset);
        }
        Ok(read_end)
    }

    /// Runs `inspect` on the segment's indexes for the offsets from `from` on. If they are not in
    /// memory, loads them, or fails if the read must not wait.
    pub(crate) fn with_index<T>(
        &self,
        segment: &Segment,
        from: Offset,
        wait: DiskWait,
        inspect: impl FnOnce(&SegmentIndex) -> T,
    ) -> Result<T, LogError> {
        match wait {
            DiskWait::Allowed => {
                segment.with_index(&*self.env.disk, &self.segment_cache, from, inspect)
            }
            DiskWait::Never => segment
                .with_loaded_index(from, inspect)
                .map_err(|_| LogError::NotInMemory),
        }
    }

    /// The base offset of the batch at `position`, or the end offset of the segment if there is
    /// none.
    fn base_offset_at(
        &self,
        segment: &Segment,
        file: &dyn File,
        position: u32,
        segment_end: SegmentEnd,
    ) -> Result<Offset, LogError> {
        let mut walk = segment.headers(file, position, segment_end.size);
        let header = walk
            .next()
            .map_err(|error| segment.to_log_error(error, segment_end.next_offset))?;
        Ok(header.map_or(segment_end.next_offset, |(_, header)| header.base_offset))
    }
}

#[cfg(test)]
mod tests;
