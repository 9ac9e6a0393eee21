//! Loads the batches of a read into memory and verifies them there, so that the reader gets the
//! very bytes that passed.
//!
//! The checksum covers a batch from its attributes on. A base offset must continue the previous
//! batch, or else not overlap the next one. A leader epoch must be the one in the list of
//! epochs. What this finds is a suspicion; [`crate::find_damaged_parts`] decides.

use bytes::Bytes;
use env::File;
use records::{BatchHeader, Offset, batches};

use crate::error::LogError;
use crate::index::to_relative_offset;
use crate::log::Log;
use crate::page_cache::{is_cached, read_uncached};
use crate::region::Region;
use crate::segment::{Segment, SegmentEnd};
use crate::slice::{DiskWait, LogSlice};
use crate::walk::{WalkError, check_offset_order, damage_at, to_usize};

/// A thread that must not wait verifies at most this much. It takes about as long as passing the
/// work to another thread. Larger reads from the disk bypass the page cache.
const SMALL_READ_BYTES_MAX: usize = 128 << 10;

/// A segment as one read sees it.
#[derive(Clone, Copy)]
pub(crate) struct SegmentView<'a> {
    pub segment: &'a Segment,
    /// Does not wait for the disk unless `wait` allows it.
    pub file: &'a dyn File,
    pub segment_end: SegmentEnd,
    pub wait: DiskWait,
}

/// The batch that a search has found. Its header is not verified yet.
pub(crate) struct LocatedBatch {
    pub position: u32,
    pub header: BatchHeader,
    /// The position of the batch before it, if the search has passed one.
    pub previous_position: Option<u32>,
    /// The base offset that the batch has unless a gap precedes it.
    pub previous_end: Offset,
}

/// The batches at the beginning of a buffer that have passed.
#[derive(Clone, Copy)]
struct VerifiedPrefix {
    len: usize,
    next_offset: Offset,
}

impl Log {
    /// Reads the batches from `first_batch` up to the file position `end_position` into memory, and
    /// verifies them. If one is damaged, returns those before it, and fails only if there are none.
    pub(crate) fn load_verified(
        &self,
        view: SegmentView<'_>,
        first_batch: &LocatedBatch,
        end_position: u32,
    ) -> Result<LogSlice, LogError> {
        let start_offset = first_batch.header.base_offset;
        let position = u64::from(first_batch.position);
        let len = to_usize(end_position - first_batch.position);
        let is_small = len <= SMALL_READ_BYTES_MAX;
        if view.wait == DiskWait::Never && !is_small {
            // Verifying this much would hold up a thread that must not block.
            return Err(LogError::NotInMemory);
        }

        let misses_page_cache =
            view.wait == DiskWait::Allowed && !is_cached(view.file, position, len);
        let read_result = if misses_page_cache && !is_small {
            // A large read of old data would evict pages that other consumers need.
            read_uncached(view.file, position, len)
        } else {
            read_buffered(view.file, position, len)
        };
        let bytes =
            read_result.map_err(|error| view.segment.to_log_error(error.into(), start_offset))?;

        let mut verified = VerifiedPrefix {
            len: 0,
            next_offset: start_offset,
        };
        match self.verify_batches(view, first_batch.position, &bytes, &mut verified) {
            Ok(()) => {}
            Err(damage @ LogError::Damaged { .. }) if verified.len > 0 => {
                self.queue_damage_check(damage);
            }
            Err(error) => return Err(error),
        }

        Ok(LogSlice {
            start_offset,
            next_offset: verified.next_offset,
            regions: vec![Region::from_bytes(bytes.slice(..verified.len))],
            disk_bytes: if misses_page_cache { len } else { 0 },
        })
    }

    /// Checks the checksum, base offset and leader epoch of each batch in `bytes`, which were read
    /// at `start_position`. Advances `verified` past each good batch, and fails at the first
    /// damaged one. The caller has checked the base offset of the first batch.
    fn verify_batches(
        &self,
        view: SegmentView<'_>,
        start_position: u32,
        bytes: &[u8],
        verified: &mut VerifiedPrefix,
    ) -> Result<(), LogError> {
        for batch in batches(bytes) {
            let position =
                start_position.saturating_add(u32::try_from(verified.len).unwrap_or(u32::MAX));
            let expected_offset = verified.next_offset;
            let to_error = |error| view.segment.to_log_error(error, expected_offset);
            let batch = batch.map_err(|error| to_error(damage_at(position, &error)))?;
            batch
                .check_crc()
                .map_err(|error| to_error(damage_at(position, &error)))?;

            let batch_end = verified.len + batch.bytes.len();
            let header = &batch.header;
            if header.base_offset != expected_offset {
                // Compaction leaves gaps, but the checksum does not cover the base offset. So the
                // batch must at least fit between its neighbours.
                check_offset_order(position, expected_offset, header.base_offset)
                    .map_err(to_error)?;
                match bytes
                    .get(batch_end..)
                    .and_then(|rest| BatchHeader::parse(rest).ok())
                {
                    Some(next_header) => {
                        view.check_no_overlap(position, header, Some(&next_header))
                    }
                    None => view.check_no_overlap(
                        position,
                        header,
                        view.header_after(position, header)?.as_ref(),
                    ),
                }
                .map_err(to_error)?;
            }

            self.check_leader_epoch(view, position, header)?;
            *verified = VerifiedPrefix {
                len: batch_end,
                next_offset: header.next_offset(),
            };
        }
        Ok(())
    }

    /// Fails if the batch's leader epoch, which the checksum does not cover, contradicts the leader
    /// epoch cache. Passes if a neighbouring batch contradicts the cache too. Then the cache is
    /// wrong, which recovery may have rebuilt from a damaged batch.
    fn check_leader_epoch(
        &self,
        view: SegmentView<'_>,
        position: u32,
        header: &BatchHeader,
    ) -> Result<(), LogError> {
        let conflicting_epoch = |header: &BatchHeader| {
            self.epoch_for_offset(header.base_offset)
                .filter(|cached_epoch| *cached_epoch != header.leader_epoch)
        };
        let Some(cached_epoch) = conflicting_epoch(header) else {
            return Ok(());
        };
        let contradicts = |neighbour: Option<BatchHeader>| {
            neighbour.is_some_and(|neighbour| conflicting_epoch(&neighbour).is_some())
        };
        if contradicts(view.header_after(position, header)?)
            || contradicts(self.header_before(view, position, header)?)
        {
            return Ok(());
        }

        let what = format!(
            "the leader epoch is {}, expected {cached_epoch}",
            header.leader_epoch
        );
        Err(view
            .segment
            .to_log_error(WalkError::Damaged { position, what }, header.base_offset))
    }

    /// The header of the batch before the one at `position`, which has `header`. `None` if that
    /// batch is the first of its segment.
    fn header_before(
        &self,
        view: SegmentView<'_>,
        position: u32,
        header: &BatchHeader,
    ) -> Result<Option<BatchHeader>, LogError> {
        let SegmentView {
            segment,
            file,
            wait,
            ..
        } = view;
        let previous_relative_offset =
            to_relative_offset(segment.base_offset, header.base_offset).saturating_sub(1);
        let hint = self.with_index(segment, header.base_offset - 1, wait, |index| {
            index.floor_entry(previous_relative_offset)
        })?;
        let mut walk = segment.headers_hinted(file, hint, 0, position);
        let mut previous_header = None;
        while let Some((_, visited_header)) = walk
            .next()
            .map_err(|error| segment.to_log_error(error, header.base_offset))?
        {
            previous_header = Some(visited_header);
        }
        Ok(previous_header)
    }

    /// Queues the segment with this `damage` for a scrub, without failing the read that met it.
    pub(crate) fn queue_damage_check(&self, damage: LogError) {
        let _ = self.queue_scrub_on_damage::<()>(Err(damage));
    }
}

impl SegmentView<'_> {
    /// Checks the base offset of `batch`, which a search for the offset `from` has found. The
    /// checksum does not cover that field, so a gap before the batch is either the work of
    /// compaction, or damage in a header on one side of the gap.
    pub fn check_first_batch(self, batch: &LocatedBatch, from: Offset) -> Result<(), LogError> {
        let LocatedBatch {
            position,
            header,
            previous_position,
            previous_end,
        } = batch;
        if header.base_offset == *previous_end {
            return Ok(());
        }

        let to_error = |error| self.segment.to_log_error(error, from);
        check_offset_order(*position, *previous_end, header.base_offset).map_err(to_error)?;
        if let Some(previous) = previous_position.filter(|_| header.base_offset > from) {
            // The reader is about to skip offsets because of the previous batch's header, so that
            // batch must pass its checksum.
            let mut walk = self
                .segment
                .batches(self.file, previous, *position)
                .with_read_size(0);
            walk.next().map_err(to_error)?;
        }
        self.check_no_overlap(
            *position,
            header,
            self.header_after(*position, header)?.as_ref(),
        )
        .map_err(to_error)
    }

    /// Fails if the offsets of the batch with `header` reach into the next batch, or beyond the end
    /// of the segment.
    fn check_no_overlap(
        self,
        position: u32,
        header: &BatchHeader,
        next_header: Option<&BatchHeader>,
    ) -> Result<(), WalkError> {
        let offset_limit = next_header.map_or(self.segment_end.next_offset, |next_header| {
            next_header.base_offset.min(self.segment_end.next_offset)
        });
        check_offset_order(position, header.next_offset(), offset_limit)
    }

    /// The header of the batch after the one at `position`, which has `header`. `None` if there is
    /// none, or if it is damaged: the read that gets there reports that.
    fn header_after(
        self,
        position: u32,
        header: &BatchHeader,
    ) -> Result<Option<BatchHeader>, LogError> {
        let size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
        let mut walk = self.segment.headers(
            self.file,
            position.saturating_add(size),
            self.segment_end.size,
        );
        match walk.next() {
            Ok(next_header) => Ok(next_header.map(|(_, next_header)| next_header)),
            Err(WalkError::Damaged { .. }) => Ok(None),
            Err(error) => Err(self.segment.to_log_error(error, header.next_offset())),
        }
    }
}

fn read_buffered(file: &dyn File, position: u64, len: usize) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, position)?;
    Ok(bytes.into())
}
