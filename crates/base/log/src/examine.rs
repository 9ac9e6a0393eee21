//! Checks every batch of a segment and reports the damaged parts.
//!
//! The checksum covers a batch from its attributes on. The fields before them are checked in other
//! ways: the length by where the next batch begins, the base offset against the neighbouring
//! batches, and the leader epoch against the list of epochs. Where compaction removed batches, the
//! offsets have gaps. A wrong base offset that still fits into such a gap is not detected; any
//! other is.
//!
//! After damage, the check continues with the next valid batch. It first looks where the length of
//! the damaged batch leads, and then searches byte by byte. The records of a damaged batch may
//! themselves contain the bytes of a batch, so a batch that was found by searching counts only if
//! another one follows it or the segment ends with it.
//!
//! This module changes nothing. It holds only a window of the file in memory, whatever lengths the
//! batches declare.

use std::io;

use env::File;
use records::{BatchHeader, HEADER_LEN, LeaderEpoch, Offset, crc};

use crate::walk::to_usize;

/// Size of the part of the file that is held in memory.
const WINDOW_BYTES: usize = 256 << 10;
/// Position within a batch at which the part covered by the checksum begins.
const CRC_COVERAGE_START: u32 = 21;
/// Position within a batch at which the length field ends.
const LENGTH_FIELD_END: u32 = 12;
/// Position of the format version within a batch.
const MAGIC_POSITION: usize = 16;
/// How many candidates the searches in a segment may check. After that, the rest of the segment
/// counts as damaged. Without a limit, records that look like batches could keep a search busy
/// forever.
const SEARCH_CANDIDATES_MAX: u32 = 10_000;

/// The segment to check.
pub(crate) struct SegmentToCheck<'a> {
    pub file: &'a dyn File,
    /// Base offset of the segment.
    pub base_offset: Offset,
    /// Size of the segment in bytes.
    pub size: u32,
    /// The offset at which the segment ends.
    pub end_offset: Offset,
    /// Whether the segment must end exactly at `end_offset`. Otherwise it may end before.
    pub is_end_exact: bool,
    /// Offsets have no gaps from here on. Below this offset, a gap is followed by a batch that ends
    /// at or before it.
    pub contiguous_from: Offset,
    /// Returns the leader epoch at an offset, if known.
    pub epoch_for_offset: &'a dyn Fn(Offset) -> Option<LeaderEpoch>,
}

/// A damaged part of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedPart {
    pub position: u32,
    pub end_position: u32,
    pub start_offset: Offset,
    pub end_offset: Offset,
    pub what: String,
}

/// Why a check was not completed.
#[derive(Debug)]
pub(crate) enum ExamineError {
    /// The file could not be read.
    Io(io::Error),
    /// The caller ended the check.
    Stopped,
}

impl From<io::Error> for ExamineError {
    fn from(error: io::Error) -> ExamineError {
        ExamineError::Io(error)
    }
}

/// Verifies every batch of a segment, and returns all damaged parts in order. After damage,
/// continues where the damaged batch's length field leads, or else searches byte by byte for the
/// next valid batch. Calls `continue_after` with the number of bytes after each read, and stops if
/// that returns false.
pub(crate) fn find_damaged_parts(
    segment: &SegmentToCheck<'_>,
    continue_after: &mut dyn FnMut(usize) -> bool,
) -> Result<Vec<DamagedPart>, ExamineError> {
    let mut window = SegmentWindow {
        segment,
        continue_after,
        bytes: Vec::new(),
        start_position: 0,
    };
    let mut tracker = DamageTracker::new(segment);
    let mut candidates_left = SEARCH_CANDIDATES_MAX;
    let mut position = 0;
    let mut previous_header = None;
    while position < segment.size {
        let check_result = match window.check_batch_at(position)? {
            Ok(batch) => window.check_leader_epoch(batch, previous_header)?,
            invalid_batch => invalid_batch,
        };
        let invalid_batch = match check_result {
            Ok(batch) => {
                position = batch.end_position;
                previous_header = Some(batch.header);
                tracker.add_valid_batch(batch);
                continue;
            }
            Err(invalid_batch) => invalid_batch,
        };

        // The header of a damaged batch is believed only if its base offset continues the previous
        // batch.
        let header = invalid_batch
            .header
            .filter(|header| tracker.is_expected_offset(header.base_offset));
        let expected_next_offset = header.map(|header| header.next_offset());
        let length_is_right = match invalid_batch.end_position {
            Some(end_position) if end_position == segment.size => true,
            Some(end_position) => window.is_batch_start(end_position, expected_next_offset)?,
            None => false,
        };
        tracker.add_damage(position, invalid_batch.what, expected_next_offset);
        position = match invalid_batch.end_position {
            Some(end_position) if length_is_right => end_position,
            _ => {
                tracker.is_next_from_search = true;
                window
                    .search_next_batch(position + 1, tracker.end_offset, &mut candidates_left)?
                    .unwrap_or(segment.size)
            }
        };
    }
    Ok(tracker.finish())
}

/// A batch whose checksum and length are valid. Its offset and leader epoch may still be wrong.
#[derive(Clone, Copy, Debug)]
struct ValidBatch {
    position: u32,
    end_position: u32,
    base_offset: Offset,
    next_offset: Offset,
    header: BatchHeader,
    /// The batch was found by a byte-wise search, so it may only be the content of a damaged
    /// batch's record.
    is_from_search: bool,
}

/// What is wrong with the bytes at a position.
struct InvalidBatch {
    what: String,
    /// The header, if it can be read.
    header: Option<BatchHeader>,
    /// Where the batch ends according to its header.
    end_position: Option<u32>,
}

/// A view of the segment through a window of the file.
struct SegmentWindow<'a, 'b> {
    segment: &'a SegmentToCheck<'a>,
    continue_after: &'b mut dyn FnMut(usize) -> bool,
    bytes: Vec<u8>,
    start_position: u32,
}

impl SegmentWindow<'_, '_> {
    /// Returns the segment's bytes from `position` on: at least `min_len`, or all that are left. If
    /// they are not buffered, reads the next window past the page cache, and lets the caller's
    /// throttle stop the check.
    fn bytes_at(&mut self, position: u32, min_len: usize) -> Result<&[u8], ExamineError> {
        let remaining = to_usize(self.segment.size.saturating_sub(position));
        let min_len = min_len.min(remaining);
        let buffer_index = position.checked_sub(self.start_position).map(to_usize);
        if let Some(buffer_index) = buffer_index
            && buffer_index + min_len <= self.bytes.len()
        {
            return Ok(self.bytes.get(buffer_index..).unwrap_or_default());
        }

        self.bytes.resize(remaining.min(WINDOW_BYTES), 0);
        let read_result = self
            .segment
            .file
            .read_exact_uncached(&mut self.bytes, u64::from(position));
        if let Err(error) = read_result {
            self.bytes.clear();
            return Err(error.into());
        }

        self.start_position = position;
        if !(self.continue_after)(self.bytes.len()) {
            return Err(ExamineError::Stopped);
        }
        Ok(&self.bytes)
    }

    /// Reads the batch at `position` and checks its length, its checksum and the bounds of its
    /// offsets. The inner error describes an invalid batch. The outer one means that the check
    /// could not go on.
    fn check_batch_at(
        &mut self,
        position: u32,
    ) -> Result<Result<ValidBatch, InvalidBatch>, ExamineError> {
        let size = self.segment.size;
        let base_offset = self.segment.base_offset;
        let end_offset = self.segment.end_offset;
        let invalid = |what: String, header, end_position| {
            Ok(Err(InvalidBatch {
                what,
                header,
                end_position,
            }))
        };
        let header = match BatchHeader::parse(self.bytes_at(position, HEADER_LEN)?) {
            Ok(header) => header,
            Err(error) => return invalid(error.to_string(), None, None),
        };
        let len = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
        let Some(end_position) = position.checked_add(len).filter(|end| *end <= size) else {
            let remaining = size - position;
            return invalid(
                format!("a batch has {len} bytes, but only {remaining} are left"),
                None,
                None,
            );
        };

        // The checksum is computed window by window, because a damaged length field may declare a
        // huge batch.
        let mut running_crc = crc::RunningCrc::default();
        let mut read_position = position + CRC_COVERAGE_START;
        while read_position < end_position {
            let remaining = to_usize(end_position - read_position);
            let bytes = self.bytes_at(read_position, 1)?;
            let chunk = bytes.get(..remaining.min(bytes.len())).unwrap_or_default();
            running_crc.update(chunk);
            read_position += u32::try_from(chunk.len()).unwrap_or(u32::MAX);
        }

        let what = if running_crc.finish() != header.crc {
            format!(
                "the checksum is {:08x}, but the content gives {:08x}",
                header.crc,
                running_crc.finish()
            )
        } else if header.base_offset < base_offset || header.next_offset() > end_offset {
            let last = header.last_offset();
            format!(
                "offsets {} to {last} are outside the segment's {base_offset}..{end_offset}",
                header.base_offset
            )
        } else {
            return Ok(Ok(ValidBatch {
                position,
                end_position,
                base_offset: header.base_offset,
                next_offset: header.next_offset(),
                header,
                is_from_search: false,
            }));
        };
        invalid(what, Some(header), Some(end_position))
    }

    /// Compares the leader epoch of a batch, which its checksum does not cover, with the leader
    /// epoch cache. The inner error describes a mismatch. Recovery may have rebuilt the cache from
    /// a damaged batch, so the batch passes if one of its neighbours contradicts the cache too.
    fn check_leader_epoch(
        &mut self,
        batch: ValidBatch,
        previous_header: Option<BatchHeader>,
    ) -> Result<Result<ValidBatch, InvalidBatch>, ExamineError> {
        let cached_epoch =
            |header: &BatchHeader| (self.segment.epoch_for_offset)(header.base_offset);
        let agrees = |header: &BatchHeader| {
            cached_epoch(header).is_none_or(|epoch| epoch == header.leader_epoch)
        };
        if agrees(&batch.header) {
            return Ok(Ok(batch));
        }

        let epoch = cached_epoch(&batch.header).unwrap_or(batch.header.leader_epoch);
        let previous_agrees = previous_header.map(|header| agrees(&header));
        let next_agrees = match self.check_batch_at(batch.end_position)? {
            Ok(next_batch) => {
                let next_epoch = (self.segment.epoch_for_offset)(next_batch.base_offset);
                Some(next_epoch.is_none_or(|epoch| epoch == next_batch.header.leader_epoch))
            }
            Err(_) => None,
        };

        if previous_agrees == Some(false) || next_agrees == Some(false) {
            return Ok(Ok(batch));
        }

        let what = format!(
            "the leader epoch is {}, expected {epoch}",
            batch.header.leader_epoch
        );
        let header = Some(batch.header);
        let end_position = Some(batch.end_position);
        Ok(Err(InvalidBatch {
            what,
            header,
            end_position,
        }))
    }

    /// Whether a batch begins at `position`: either a valid one, or a damaged one with the base
    /// offset `expected_offset`.
    fn is_batch_start(
        &mut self,
        position: u32,
        expected_offset: Option<Offset>,
    ) -> Result<bool, ExamineError> {
        Ok(match self.check_batch_at(position)? {
            Ok(_) => true,
            Err(invalid_batch) => {
                expected_offset.is_some()
                    && expected_offset == invalid_batch.header.map(|header| header.base_offset)
            }
        })
    }

    /// Searches byte by byte from `position` on for the next valid batch with a base offset of at
    /// least `min_offset`, and returns its position. Each plausible header uses up one of
    /// `candidates_left`, so that records which look like batches cannot keep the search busy for
    /// ever.
    fn search_next_batch(
        &mut self,
        mut position: u32,
        min_offset: Offset,
        candidates_left: &mut u32,
    ) -> Result<Option<u32>, ExamineError> {
        let size = self.segment.size;
        let end_offset = self.segment.end_offset;
        let header_len = u32::try_from(HEADER_LEN).unwrap_or(u32::MAX);
        while *candidates_left > 0 && position.saturating_add(header_len) <= size {
            let bytes = self.bytes_at(position, HEADER_LEN)?;
            let looks_like_header = |bytes: &[u8]| {
                let Some((base_offset, rest)) = bytes.split_first_chunk::<8>() else {
                    return false;
                };
                let base_offset = Offset(i64::from_be_bytes(*base_offset));
                let len = rest
                    .first_chunk::<4>()
                    .map_or(0, |len| u32::from_be_bytes(*len));
                bytes.get(MAGIC_POSITION) == Some(&2)
                    && base_offset >= min_offset
                    && base_offset < end_offset
                    && len >= header_len - LENGTH_FIELD_END
            };

            let candidate = bytes.windows(HEADER_LEN).position(looks_like_header);
            let searched_len = bytes.len().saturating_sub(HEADER_LEN - 1);
            position += u32::try_from(candidate.unwrap_or(searched_len)).unwrap_or(u32::MAX);
            if candidate.is_some() {
                *candidates_left -= 1;
                if self
                    .check_batch_at(position)?
                    .is_ok_and(|batch| batch.base_offset >= min_offset)
                {
                    return Ok(Some(position));
                }
                position += 1;
            }
        }
        Ok(None)
    }
}

/// Damage whose end is not known yet.
struct OpenDamage {
    position: u32,
    start_offset: Offset,
    what: String,
    /// The next offset according to the header of the damaged batch.
    expected_offset: Option<Offset>,
    /// Set if batches contradict each other. A batch below this offset is then believed only if the
    /// next one follows it without a gap.
    disputed_end: Option<Offset>,
}

/// The result for the batches checked so far. Everything before `end_offset` is either valid or
/// part of a damaged range.
struct DamageTracker<'a> {
    segment: &'a SegmentToCheck<'a>,
    damaged_parts: Vec<DamagedPart>,
    end_offset: Offset,
    open_damage: Option<OpenDamage>,
    /// A batch with a valid checksum whose base offset is not confirmed yet.
    unconfirmed: Option<ValidBatch>,
    /// Whether the next batch was found by searching.
    is_next_from_search: bool,
}

impl<'a> DamageTracker<'a> {
    /// Starts to collect damaged ranges at the beginning of `segment`.
    fn new(segment: &'a SegmentToCheck<'a>) -> DamageTracker<'a> {
        let damaged_parts = Vec::new();
        let end_offset = segment.base_offset;
        DamageTracker {
            segment,
            damaged_parts,
            end_offset,
            open_damage: None,
            unconfirmed: None,
            is_next_from_search: false,
        }
    }

    /// Whether a damaged batch with this base offset would follow the previous batch without a gap,
    /// so that its header can be believed.
    fn is_expected_offset(&self, base_offset: Offset) -> bool {
        match (&self.unconfirmed, &self.open_damage) {
            (Some(unconfirmed), _) => base_offset == unconfirmed.next_offset,
            (None, Some(open_damage)) => Some(base_offset) == open_damage.expected_offset,
            (None, None) => base_offset == self.end_offset,
        }
    }

    /// Processes the next batch with a valid checksum. The checksum does not cover base offsets, so
    /// a batch after a gap stays unconfirmed until the next one arrives. This batch confirms that
    /// previous one, or disputes it by overlapping its offsets, which opens a damaged range.
    fn add_valid_batch(&mut self, mut batch: ValidBatch) {
        batch.is_from_search = std::mem::take(&mut self.is_next_from_search);
        let Some(previous) = self.unconfirmed else {
            return self.classify_batch(batch);
        };
        let disputed_end = self
            .open_damage
            .as_ref()
            .and_then(|open_damage| open_damage.disputed_end);
        if batch.base_offset == previous.next_offset {
            self.accept(previous);
            self.accept(batch);
        } else if batch.base_offset > previous.next_offset {
            // Another gap. That is normal after compaction, unless earlier batches contradicted
            // each other.
            match disputed_end {
                Some(dispute_limit) => {
                    let dispute_limit = dispute_limit.max(previous.next_offset);
                    let open_damage = self.open_damage_at(previous.position, String::new());
                    open_damage.disputed_end =
                        (batch.base_offset < dispute_limit).then_some(dispute_limit);
                }
                None => self.accept(previous),
            }
            self.unconfirmed = None;
            self.classify_batch(batch);
        } else if batch.base_offset >= self.end_offset {
            // The two batches overlap, and either of them may have the wrong base offset.
            let what = format!(
                "the next batch has base offset {}, expected at least {}",
                batch.base_offset, previous.next_offset
            );
            let open_damage = self.open_damage_at(previous.position, what);
            open_damage.disputed_end = Some(
                disputed_end
                    .unwrap_or(previous.next_offset)
                    .max(previous.next_offset),
            );
            self.unconfirmed = Some(batch);
        } else {
            self.resolve_unconfirmed();
            self.add_misplaced_batch(batch);
        }
    }

    /// Processes a batch with a valid checksum while no earlier one awaits confirmation. Accepts it
    /// if it has the expected base offset, and treats it as damage if its base offset is
    /// impossible. After a possible compaction gap, it waits for the next batch to confirm it.
    fn classify_batch(&mut self, batch: ValidBatch) {
        if batch.base_offset < self.end_offset {
            self.add_misplaced_batch(batch);
            return;
        }
        let has_expected_offset = match &self.open_damage {
            Some(open_damage) => {
                open_damage.expected_offset == Some(batch.base_offset)
                    && open_damage.disputed_end.is_none()
            }
            None => batch.base_offset == self.end_offset,
        };
        if has_expected_offset {
            self.accept(batch);
        } else if self.open_damage.is_none() && batch.next_offset > self.segment.contiguous_from {
            self.add_misplaced_batch(batch);
        } else {
            self.unconfirmed = Some(batch);
        }
    }

    /// Records a batch whose base offset is certainly wrong as damage. If the damage begins with
    /// this batch, also works out the base offset that the next batch should have.
    fn add_misplaced_batch(&mut self, batch: ValidBatch) {
        let what = format!(
            "the base offset is {}, expected {}",
            batch.base_offset, self.end_offset
        );
        // The checksum covers the last offset delta, so the number of offsets in the batch is
        // right.
        let expected_offset = self.end_offset.plus(batch.next_offset - batch.base_offset);
        let begins_damage = self.open_damage.is_none();
        let open_damage = self.open_damage_at(batch.position, what);
        open_damage.expected_offset = begins_damage.then_some(expected_offset);
    }

    /// Handles bytes that are not a valid batch of this segment.
    fn add_damage(&mut self, position: u32, what: String, expected_offset: Option<Offset>) {
        self.resolve_unconfirmed();
        // `expected_offset` is known only if this batch follows the previous one without a gap.
        self.open_damage_at(position, what).expected_offset = expected_offset;
    }

    /// Decides about the batch that awaits confirmation of its base offset, because no batch
    /// follows that could confirm it. Accepts it unless other batches contradict it, or a byte-wise
    /// search found it.
    fn resolve_unconfirmed(&mut self) {
        let Some(batch) = self.unconfirmed.take() else {
            return;
        };
        let is_disputed = self
            .open_damage
            .as_ref()
            .is_some_and(|open_damage| open_damage.disputed_end.is_some());
        if !is_disputed && !batch.is_from_search {
            self.accept(batch);
        }
    }

    /// Returns the damage whose end is not known yet. If there is none, begins one at `position`
    /// with the description `what`.
    fn open_damage_at(&mut self, position: u32, what: String) -> &mut OpenDamage {
        let start_offset = self.end_offset;
        self.open_damage.get_or_insert(OpenDamage {
            position,
            start_offset,
            what,
            expected_offset: None,
            disputed_end: None,
        })
    }

    /// Accepts the batch as valid. If a damaged range is open, ends it before this batch and adds
    /// it to the result.
    fn accept(&mut self, batch: ValidBatch) {
        if let Some(open_damage) = self.open_damage.take() {
            // If the damage is known to end at `contiguous_from`, a gap after it is not part of it.
            let contiguous_from = self.segment.contiguous_from;
            let ends_at_limit = open_damage.expected_offset == Some(contiguous_from)
                && open_damage.disputed_end.is_none()
                && !batch.is_from_search;
            self.damaged_parts.push(DamagedPart {
                position: open_damage.position,
                end_position: batch.position,
                start_offset: open_damage.start_offset,
                end_offset: if ends_at_limit {
                    batch.base_offset.min(contiguous_from)
                } else {
                    batch.base_offset
                },
                what: open_damage.what,
            });
        }
        self.unconfirmed = None;
        self.end_offset = batch.next_offset;
    }

    /// Ends the check of a segment, and returns all damaged parts. Decides about the last batch if
    /// its base offset is still unconfirmed, reports offsets that are missing at the end, and
    /// extends damage that is still open to the end of the segment.
    fn finish(mut self) -> Vec<DamagedPart> {
        let SegmentToCheck {
            size,
            end_offset,
            is_end_exact,
            ..
        } = *self.segment;
        if let Some(last_batch) = self.unconfirmed.take() {
            let is_disputed = self
                .open_damage
                .as_ref()
                .is_some_and(|open_damage| open_damage.disputed_end.is_some());
            let is_plausible = if is_end_exact {
                last_batch.next_offset == end_offset
            } else {
                !is_disputed
            };
            if is_plausible {
                self.accept(last_batch);
            } else {
                let what = format!(
                    "the base offset is {}, expected {}",
                    last_batch.base_offset, self.end_offset
                );
                self.open_damage_at(last_batch.position, what);
            }
        }

        if is_end_exact && self.end_offset < end_offset {
            let what = format!(
                "the offsets from {} up to {end_offset} are missing",
                self.end_offset
            );
            self.open_damage_at(size, what);
        }
        if let Some(open_damage) = self.open_damage {
            let OpenDamage {
                position,
                start_offset,
                what,
                ..
            } = open_damage;
            self.damaged_parts.push(DamagedPart {
                position,
                end_position: size,
                start_offset,
                end_offset,
                what,
            });
        }
        self.damaged_parts
    }
}

#[cfg(test)]
mod tests;
