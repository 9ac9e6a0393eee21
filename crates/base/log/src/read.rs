//! The one way in which batches leave a log.
//!
//! Invariant: no read returns a byte that is unverified since it last came from the disk. Fresh
//! batches ([`crate::fresh`]) may be returned as a region of their file. All others are loaded and
//! verified ([`crate::check`]). A read ends before damage, and fails only if it begins with it.
//!
//! A [`Slice`] holds whole batches. It starts with the batch that contains the requested offset, so
//! its first record may be an earlier one, and it ends before the requested end. Reads never take
//! the append lock. A caller that must not wait for the disk can restrict a read to what is in
//! memory, and learns if that is not enough.

use std::ops::Range;
use std::sync::Arc;

use env::File;
use env::disk::CachedOnly;
use parking_lot::Mutex;
use records::Offset;

use crate::check::{Located, SegmentView};
use crate::error::{LogError, ReadError};
use crate::index::{Index, relative};
use crate::log::Log;
use crate::region::{Boundary, FreshBatches, Region};
use crate::segment::{Extent, Segment};
use crate::slice::{Slice, Wait};
use crate::walk::in_order;

/// One read loads at most this much into memory, or one larger batch.
const LOADED_BYTES_MAX: usize = 4 << 20;

/// The parameters of a read, except for the offset where it starts.
#[derive(Clone, Copy)]
struct Limits {
    end: Offset,
    bytes_max: usize,
    at_least_one: bool,
    wait: Wait,
    /// Fresh batches stay in their file.
    keeps_fresh: bool,
    /// What the read has found in earlier segments, in bytes.
    found_bytes: usize,
}

impl Log {
    /// Loads whole batches from the one that contains `from` up to `end` (exclusive), at most
    /// `bytes_max` bytes. If `at_least_one` is set, the first batch is returned even if it is
    /// larger. May return fewer batches than fit.
    ///
    /// Verifies fresh batches too, which costs little beside the copy.
    pub fn read(
        &self,
        from: Offset,
        end: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Slice, ReadError> {
        let wait = Wait::ForDisk;
        let limits =
            Limits { end, bytes_max, at_least_one, wait, keeps_fresh: false, found_bytes: 0 };
        self.read_within(from, limits)
    }

    /// Like [`Log::read`], with `bytes_max` and `at_least_one` in `size`, but leaves fresh batches
    /// in their file for `sendfile`. Returns `None` if it would have to wait and must not.
    pub fn try_read(
        &self,
        offsets: Range<Offset>,
        size: (usize, bool),
        wait: Wait,
    ) -> Result<Option<Slice>, ReadError> {
        let (bytes_max, at_least_one) = size;
        let end = offsets.end;
        let limits =
            Limits { end, bytes_max, at_least_one, wait, keeps_fresh: true, found_bytes: 0 };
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

    /// Collects the regions from `from` on, segment by segment, until a limit is reached.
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

            let found_bytes = slice.len();
            let limits = Limits { bytes_max: left, at_least_one, found_bytes, ..limits };
            let found = match self.read_segment(segment, slice.next, limits) {
                Err(damage @ LogError::Damaged { .. }) if !first => {
                    self.suspect(damage);
                    break;
                }
                found => found?,
            };
            let Some((part, to_its_end)) = found else { continue };
            if first && !part.regions.is_empty() {
                slice.start = part.start;
            }

            slice.regions.extend(part.regions);
            slice.next = slice.next.max(part.next);
            slice.disk_bytes += part.disk_bytes;
            if !to_its_end {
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

        let wait = limits.wait;
        let file = match wait {
            Wait::ForDisk => segment.file(&*self.env.disk, &self.warm)?,
            Wait::Never => segment.file_if_open().ok_or(LogError::NotInMemory)?,
        };
        let cached = CachedOnly(&*file);
        let reader: &dyn File = if wait == Wait::Never { &cached } else { &*file };
        let view = SegmentView { segment, file: reader, extent, wait };

        let Some(first) = self.locate(segment, reader, extent, from, wait)? else {
            // Compaction leaves gaps but always keeps the last batch of a segment, so this is
            // damage.
            return Err(LogError::Damaged {
                path: segment.path(),
                position: u64::from(extent.size),
                offset: from,
                what: format!("the segment has no batch before its end at offset {}", extent.next),
            });
        };
        view.confirm(&first, from)?;

        let slice = match self.read_fresh(view, &file, &first, limits)? {
            Some(slice) => slice,
            None => self.read_verified(view, &first, limits)?,
        };
        if slice.is_empty() {
            return Ok(Some((Slice::empty(from), false)));
        }
        let to_its_end = u64::from(first.position) + slice.len() as u64 == u64::from(extent.size);
        Ok(Some((slice, to_its_end)))
    }

    /// Returns the batches from `first` on as a region of `file`. `None` if they have to be
    /// verified.
    fn read_fresh(
        &self,
        view: SegmentView<'_>,
        file: &Arc<dyn File>,
        first: &Located,
        limits: Limits,
    ) -> Result<Option<Slice>, LogError> {
        let freshness = &view.segment.freshness;
        let is_fresh = || freshness.covers(first.position.into());
        if !limits.keeps_fresh || !is_fresh() {
            return Ok(None);
        }

        let start = Boundary { position: first.position, offset: first.header.base_offset };
        let stop = match self.stop(view, first.position, limits) {
            Err(LogError::Damaged { .. }) => return Ok(None),
            stop => stop?,
        };
        // The search for the end may have missed the page cache.
        if !is_fresh() {
            return Ok(None);
        }
        if stop.size == start.position {
            return Ok(Some(Slice::empty(start.offset)));
        }

        // A region that outlives its freshness verifies itself, and knows only one epoch.
        let epoch = self.epoch_of(start.offset);
        if epoch != self.epoch_of(stop.next - 1) {
            return Ok(None);
        }

        let region = Region::of_fresh(FreshBatches {
            file: file.clone(),
            freshness: freshness.clone(),
            start,
            end: Boundary { position: stop.size, offset: stop.next },
            epoch,
            resume: Mutex::new(start),
        });
        Ok(Some(Slice {
            start: start.offset,
            next: stop.next,
            regions: vec![region],
            disk_bytes: 0,
        }))
    }

    /// Loads the batches from `first` on, up to the first damaged one.
    fn read_verified(
        &self,
        view: SegmentView<'_>,
        first: &Located,
        limits: Limits,
    ) -> Result<Slice, LogError> {
        let first_size = first.header.size_in_bytes();
        let memory = match limits.found_bytes {
            0 => LOADED_BYTES_MAX.max(first_size),
            found_bytes => LOADED_BYTES_MAX.saturating_sub(found_bytes),
        };
        let limits = Limits { bytes_max: limits.bytes_max.min(memory), ..limits };

        let may_return_first = first.header.last_offset() < limits.end
            && (limits.at_least_one || first_size <= limits.bytes_max);
        let stop = match self.stop(view, first.position, limits) {
            Ok(stop) => stop.size,
            // A later header is damaged. Until that is quarantined, reads advance batch by batch.
            Err(damage @ LogError::Damaged { .. }) if may_return_first => {
                self.suspect(damage);
                first.position.saturating_add(u32::try_from(first_size).unwrap_or(u32::MAX))
            }
            Err(error) => return Err(error),
        };

        if stop == first.position {
            return Ok(Slice::empty(first.header.base_offset));
        }
        self.load_verified(view, first, stop)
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
        let located = self.locate(segment, file, extent, from, wait)?;
        Ok(located.map(|batch| (batch.position, batch.header.base_offset)))
    }

    /// Like [`Log::find`], with what the search has learned about the previous batch.
    fn locate(
        &self,
        segment: &Segment,
        file: &dyn File,
        extent: Extent,
        from: Offset,
        wait: Wait,
    ) -> Result<Option<Located>, LogError> {
        let fault = |error| segment.fault(error, from);
        let mut previous_position = None;
        let mut previous_end = segment.base;
        if from <= segment.base {
            // Start with the first batch. After compaction, its base offset may be above that of
            // the segment.
            let first = segment.headers(file, 0, extent.size).next().map_err(fault)?;
            return Ok(first.map(|(position, header)| Located {
                position,
                header,
                previous_position,
                previous_end,
            }));
        }

        let at = relative(segment.base, from);
        let hint = self.with_index(segment, wait, |index| index.entry_at(at))?;
        let mut walk = segment.headers_hinted(file, hint, 0, extent.size);
        let starts_at_hint = walk.position() > 0;
        while let Some((position, header)) = walk.next().map_err(fault)? {
            // Otherwise a batch whose base offset was lowered by damage would be skipped silently.
            in_order(position, previous_end, header.base_offset).map_err(fault)?;
            if starts_at_hint && previous_position.is_none() {
                // The index has confirmed the offsets of this batch.
                previous_end = header.base_offset;
            }
            if header.last_offset() >= from {
                return Ok(Some(Located { position, header, previous_position, previous_end }));
            }
            previous_position = Some(position);
            previous_end = header.next_offset();
        }
        Ok(None)
    }

    /// Where the slice that starts at `position` ends: before the first batch that reaches `end` or
    /// exceeds `bytes_max`.
    fn stop(
        &self,
        view: SegmentView<'_>,
        position: u32,
        limits: Limits,
    ) -> Result<Extent, LogError> {
        let SegmentView { segment, file, extent, .. } = view;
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
            // Otherwise a batch whose base offset was raised by damage would end every read
            // without an error.
            in_order(begin, header.next_offset(), extent.next)
                .map_err(|error| segment.fault(error, end))?;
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

    pub(crate) fn with_index<T>(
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
