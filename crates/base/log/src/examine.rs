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
const WINDOW: usize = 256 << 10;
/// Position within a batch at which the part covered by the checksum begins.
const COVERED_FROM: u32 = 21;
/// Position within a batch at which the length field ends.
const LENGTH_END: u32 = 12;
/// Position of the format version within a batch.
const MAGIC_AT: usize = 16;
/// How many candidates the searches in a segment may check. After that, the rest of the segment
/// counts as damaged. Without a limit, records that look like batches could keep a search busy
/// forever.
const TRIES: u32 = 10_000;

/// The segment to check.
pub(crate) struct SegmentToCheck<'a> {
    pub file: &'a dyn File,
    /// Base offset of the segment.
    pub base: Offset,
    /// Size of the segment in bytes.
    pub size: u32,
    /// The offset at which the segment ends.
    pub end: Offset,
    /// Whether the segment must end exactly at `end`. Otherwise it may end before.
    pub is_exact: bool,
    /// Offsets have no gaps from here on. Below this offset, a gap is followed by a batch that ends
    /// at or before it.
    pub contiguous_from: Offset,
    /// Returns the leader epoch at an offset, if known.
    pub epoch_of: &'a dyn Fn(Offset) -> Option<LeaderEpoch>,
}

/// A damaged part of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedPart {
    pub position: u32,
    pub end_position: u32,
    pub first: Offset,
    pub end: Offset,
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

/// Finds all damaged parts of a segment, in order. Calls `spent` with the number of bytes after
/// each read. If that returns false, the check ends.
pub(crate) fn examine(
    segment: &SegmentToCheck<'_>,
    spent: &mut dyn FnMut(usize) -> bool,
) -> Result<Vec<DamagedPart>, ExamineError> {
    let mut window = Window { segment, spent, bytes: Vec::new(), at: 0 };
    let mut progress = Progress::new(segment);
    let mut tries = TRIES;
    let mut position = 0;
    let mut before = None;
    while position < segment.size {
        let checked = match window.batch_at(position)? {
            Ok(batch) => window.check_epoch(batch, before)?,
            fault => fault,
        };
        let fault = match checked {
            Ok(batch) => {
                position = batch.end_position;
                before = Some(batch.header);
                progress.add(batch);
                continue;
            }
            Err(fault) => fault,
        };

        let header = fault.header.filter(|header| progress.expects(header.base_offset));
        let next_base = header.map(|header| header.next_offset());
        let length_is_right = match fault.end_position {
            Some(end) if end == segment.size => true,
            Some(end) => window.is_batch(end, next_base)?,
            None => false,
        };
        progress.add_damage(position, fault.what, next_base);
        position = match fault.end_position {
            Some(end) if length_is_right => end,
            _ => {
                progress.is_searched = true;
                window.search(position + 1, progress.end, &mut tries)?.unwrap_or(segment.size)
            }
        };
    }
    Ok(progress.finish())
}

/// A batch whose checksum and length are valid. Its offset and leader epoch may still be wrong.
#[derive(Clone, Copy, Debug)]
struct ValidBatch {
    position: u32,
    end_position: u32,
    base: Offset,
    next: Offset,
    header: BatchHeader,
    is_searched: bool,
}

/// What is wrong with the bytes at a position.
struct Fault {
    what: String,
    /// The header, if it can be read.
    header: Option<BatchHeader>,
    /// Where the batch ends according to its header.
    end_position: Option<u32>,
}

/// A view of the segment through a window of the file.
struct Window<'a, 'b> {
    segment: &'a SegmentToCheck<'a>,
    spent: &'b mut dyn FnMut(usize) -> bool,
    bytes: Vec<u8>,
    at: u32,
}

impl Window<'_, '_> {
    /// Returns the bytes from `position` on: at least `wanted`, or all that are left in the
    /// segment.
    fn bytes(&mut self, position: u32, wanted: usize) -> Result<&[u8], ExamineError> {
        let left = to_usize(self.segment.size.saturating_sub(position));
        let wanted = wanted.min(left);
        let skip = position.checked_sub(self.at).map(to_usize);
        if let Some(skip) = skip
            && skip + wanted <= self.bytes.len()
        {
            return Ok(self.bytes.get(skip..).unwrap_or_default());
        }

        self.bytes.resize(left.min(WINDOW), 0);
        let read = self.segment.file.read_exact_uncached(&mut self.bytes, u64::from(position));
        if let Err(error) = read {
            self.bytes.clear();
            return Err(error.into());
        }

        self.at = position;
        if !(self.spent)(self.bytes.len()) {
            return Err(ExamineError::Stopped);
        }
        Ok(&self.bytes)
    }

    /// Reads the batch at `position` and checks its length, its checksum and the bounds of its
    /// offsets.
    fn batch_at(&mut self, position: u32) -> Result<Result<ValidBatch, Fault>, ExamineError> {
        let size = self.segment.size;
        let base = self.segment.base;
        let end = self.segment.end;
        let fault =
            |what: String, header, end_position| Ok(Err(Fault { what, header, end_position }));
        let header = match BatchHeader::parse(self.bytes(position, HEADER_LEN)?) {
            Ok(header) => header,
            Err(error) => return fault(error.to_string(), None, None),
        };
        let len = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
        let Some(end_position) = position.checked_add(len).filter(|end| *end <= size) else {
            let left = size - position;
            return fault(format!("a batch has {len} bytes, but only {left} are left"), None, None);
        };

        let mut sum = crc::RunningCrc::default();
        let mut at = position + COVERED_FROM;
        while at < end_position {
            let left = to_usize(end_position - at);
            let bytes = self.bytes(at, 1)?;
            let part = bytes.get(..left.min(bytes.len())).unwrap_or_default();
            sum.update(part);
            at += u32::try_from(part.len()).unwrap_or(u32::MAX);
        }

        let what = if sum.finish() != header.crc {
            format!(
                "the checksum is {:08x}, but the content gives {:08x}",
                header.crc,
                sum.finish()
            )
        } else if header.base_offset < base || header.next_offset() > end {
            let last = header.last_offset();
            format!(
                "offsets {} to {last} are outside the segment's {base}..{end}",
                header.base_offset
            )
        } else {
            return Ok(Ok(ValidBatch {
                position,
                end_position,
                base: header.base_offset,
                next: header.next_offset(),
                header,
                is_searched: false,
            }));
        };
        fault(what, Some(header), Some(end_position))
    }

    /// Compares the leader epoch of a batch with the list of epochs. Recovery may have rebuilt the
    /// list from a damaged batch, so it is not trusted if a neighbouring batch contradicts it too.
    fn check_epoch(
        &mut self,
        batch: ValidBatch,
        before: Option<BatchHeader>,
    ) -> Result<Result<ValidBatch, Fault>, ExamineError> {
        let known = |header: &BatchHeader| (self.segment.epoch_of)(header.base_offset);
        let agrees =
            |header: &BatchHeader| known(header).is_none_or(|known| known == header.leader_epoch);
        if agrees(&batch.header) {
            return Ok(Ok(batch));
        }

        let epoch = known(&batch.header).unwrap_or(batch.header.leader_epoch);
        let before = before.map(|header| agrees(&header));
        let after = match self.batch_at(batch.end_position)? {
            Ok(next) => {
                let known = (self.segment.epoch_of)(next.base);
                Some(known.is_none_or(|known| known == next.header.leader_epoch))
            }
            Err(_) => None,
        };

        if [before, after].contains(&Some(false)) {
            return Ok(Ok(batch));
        }

        let what = format!("the leader epoch is {}, expected {epoch}", batch.header.leader_epoch);
        let header = Some(batch.header);
        let end_position = Some(batch.end_position);
        Ok(Err(Fault { what, header, end_position }))
    }

    /// Whether a batch begins at `position`: either a valid one, or a damaged one with the base
    /// offset `due`.
    fn is_batch(&mut self, position: u32, due: Option<Offset>) -> Result<bool, ExamineError> {
        Ok(match self.batch_at(position)? {
            Ok(_) => true,
            Err(fault) => due.is_some() && due == fault.header.map(|header| header.base_offset),
        })
    }

    /// Finds the next valid batch with a base offset of at least `from`, and returns its position.
    fn search(
        &mut self,
        mut position: u32,
        from: Offset,
        tries: &mut u32,
    ) -> Result<Option<u32>, ExamineError> {
        let size = self.segment.size;
        let end = self.segment.end;
        let header_len = u32::try_from(HEADER_LEN).unwrap_or(u32::MAX);
        while *tries > 0 && position.saturating_add(header_len) <= size {
            let bytes = self.bytes(position, HEADER_LEN)?;
            let looks_like_one = |bytes: &[u8]| {
                let Some((base, rest)) = bytes.split_first_chunk::<8>() else { return false };
                let base = Offset(i64::from_be_bytes(*base));
                let len = rest.first_chunk::<4>().map_or(0, |len| u32::from_be_bytes(*len));
                bytes.get(MAGIC_AT) == Some(&2)
                    && base >= from
                    && base < end
                    && len >= header_len - LENGTH_END
            };

            let found = bytes.windows(HEADER_LEN).position(looks_like_one);
            let last = bytes.len().saturating_sub(HEADER_LEN - 1);
            position += u32::try_from(found.unwrap_or(last)).unwrap_or(u32::MAX);
            if found.is_some() {
                *tries -= 1;
                if self.batch_at(position)?.is_ok_and(|batch| batch.base >= from) {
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
    first: Offset,
    what: String,
    /// The next offset according to the header of the damaged batch.
    due: Option<Offset>,
    /// Set if batches contradict each other. A batch below this offset is then believed only if the
    /// next one follows it without a gap.
    disputed: Option<Offset>,
}

/// The result for the batches checked so far. Everything before `end` is either valid or part of a
/// flaw.
struct Progress<'a> {
    segment: &'a SegmentToCheck<'a>,
    flaws: Vec<DamagedPart>,
    end: Offset,
    open: Option<OpenDamage>,
    /// A batch with a valid checksum whose base offset is not confirmed yet.
    unconfirmed: Option<ValidBatch>,
    /// Whether the next batch was found by searching.
    is_searched: bool,
}

impl<'a> Progress<'a> {
    fn new(segment: &'a SegmentToCheck<'a>) -> Progress<'a> {
        let flaws = Vec::new();
        let end = segment.base;
        Progress { segment, flaws, end, open: None, unconfirmed: None, is_searched: false }
    }

    /// Whether the base offset of a damaged batch can be believed, because it follows the previous
    /// batch without a gap.
    fn expects(&self, base: Offset) -> bool {
        match (&self.unconfirmed, &self.open) {
            (Some(unconfirmed), _) => base == unconfirmed.next,
            (None, Some(open)) => Some(base) == open.due,
            (None, None) => base == self.end,
        }
    }

    /// Processes the next batch with a valid checksum. Its base offset confirms or disputes that of the unconfirmed batch before it, if
    /// there is one.
    fn add(&mut self, mut batch: ValidBatch) {
        batch.is_searched = std::mem::take(&mut self.is_searched);
        let Some(before) = self.unconfirmed else { return self.add_unconfirmed(batch) };
        let disputed = self.open.as_ref().and_then(|open| open.disputed);
        if batch.base == before.next {
            self.accept(before);
            self.accept(batch);
        } else if batch.base > before.next {
            match disputed {
                Some(above) => {
                    let above = above.max(before.next);
                    let open = self.open_at(before.position, String::new());
                    open.disputed = (batch.base < above).then_some(above);
                }
                None => self.accept(before),
            }
            self.unconfirmed = None;
            self.add_unconfirmed(batch);
        } else if batch.base >= self.end {
            let what = format!(
                "the next batch has base offset {}, expected at least {}",
                batch.base, before.next
            );
            let open = self.open_at(before.position, what);
            open.disputed = Some(disputed.unwrap_or(before.next).max(before.next));
            self.unconfirmed = Some(batch);
        } else {
            self.settle_unconfirmed();
            self.misplaced(batch);
        }
    }

    /// Handles a batch while no earlier one is waiting for confirmation.
    fn add_unconfirmed(&mut self, batch: ValidBatch) {
        if batch.base < self.end {
            self.misplaced(batch);
            return;
        }
        let is_due = match &self.open {
            Some(open) => open.due == Some(batch.base) && open.disputed.is_none(),
            None => batch.base == self.end,
        };
        if is_due {
            self.accept(batch);
        } else if self.open.is_none() && batch.next > self.segment.contiguous_from {
            self.misplaced(batch);
        } else {
            self.unconfirmed = Some(batch);
        }
    }

    /// Handles a batch whose base offset is certainly wrong.
    fn misplaced(&mut self, batch: ValidBatch) {
        let what = format!("the base offset is {}, expected {}", batch.base, self.end);
        // The checksum covers the last offset delta, so the number of offsets in the batch is
        // right.
        let due = self.end.plus(batch.next - batch.base);
        let is_new = self.open.is_none();
        let open = self.open_at(batch.position, what);
        open.due = is_new.then_some(due);
    }

    /// Handles bytes that are not a valid batch of this segment.
    fn add_damage(&mut self, position: u32, what: String, due: Option<Offset>) {
        self.settle_unconfirmed();
        // `due` is known only if this batch follows the previous one without a gap.
        self.open_at(position, what).due = due;
    }

    /// Decides about the unconfirmed batch, if any. No batch follows that could confirm it.
    fn settle_unconfirmed(&mut self) {
        let Some(before) = self.unconfirmed.take() else { return };
        let is_disputed = self.open.as_ref().is_some_and(|open| open.disputed.is_some());
        if !is_disputed && !before.is_searched {
            self.accept(before);
        }
    }

    /// Returns the damage whose end is not known yet. If there is none, begins one at `position` with the description `what`.
    fn open_at(&mut self, position: u32, what: String) -> &mut OpenDamage {
        let first = self.end;
        self.open.get_or_insert(OpenDamage { position, first, what, due: None, disputed: None })
    }

    /// Accepts the batch as valid, which ends the damage before it.
    fn accept(&mut self, batch: ValidBatch) {
        if let Some(open) = self.open.take() {
            // If the damage is known to end at `contiguous_from`, a gap after it is not part of it.
            let limit = self.segment.contiguous_from;
            let ends_at_limit =
                open.due == Some(limit) && open.disputed.is_none() && !batch.is_searched;
            self.flaws.push(DamagedPart {
                position: open.position,
                end_position: batch.position,
                first: open.first,
                end: if ends_at_limit { batch.base.min(limit) } else { batch.base },
                what: open.what,
            });
        }
        self.unconfirmed = None;
        self.end = batch.next;
    }

    /// Decides about the last unconfirmed batch, extends open damage to the end of the segment, and returns all damaged parts.
    fn finish(mut self) -> Vec<DamagedPart> {
        let SegmentToCheck { size, end, is_exact, .. } = *self.segment;
        if let Some(last) = self.unconfirmed.take() {
            let is_disputed = self.open.as_ref().is_some_and(|open| open.disputed.is_some());
            if if is_exact { last.next == end } else { !is_disputed } {
                self.accept(last);
            } else {
                let what = format!("the base offset is {}, expected {}", last.base, self.end);
                self.open_at(last.position, what);
            }
        }

        if is_exact && self.end < end {
            let what = format!("the offsets from {} up to {end} are missing", self.end);
            self.open_at(size, what);
        }
        if let Some(open) = self.open {
            let OpenDamage { position, first, what, .. } = open;
            self.flaws.push(DamagedPart { position, end_position: size, first, end, what });
        }
        self.flaws
    }
}

#[cfg(test)]
mod tests;
