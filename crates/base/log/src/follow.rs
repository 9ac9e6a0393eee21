//! Appends batches that a follower copied from its leader.
//!
//! The batches are written as they were received: offsets and leader epochs are the leader's, and
//! what a client may write was checked there. The leader's log may be compacted. Then offsets are
//! missing between batches and inside them, and a batch may have no records at all.
//!
//! A segment begins at the log end even if its first batch begins later. So there is never a gap
//! between segments, and recovery can tell a gap from a segment that lost its end.

use std::io::IoSlice;
use std::sync::atomic::Ordering;

use records::{Batch, BatchHeader, Offset, batches};
use smallvec::SmallVec;

use crate::append::{AppendInfo, Block, segment_bytes_max};
use crate::config::LogConfig;
use crate::error::{AppendError, LogError};
use crate::log::{Log, Writer};
use crate::producers::known_epoch;
use crate::segment::BatchSummary;
use crate::validate::marker_of;

/// The unit in which a crash keeps or loses a write.
const SECTOR_BYTES: u64 = 512;

impl Log {
    /// Appends whole batches copied from the leader, unchanged. Offsets may have gaps.
    ///
    /// If this fails, the first batches may have been appended, so the caller continues at the log
    /// end. Fails with [`AppendError::OutOfOrder`] if the batches begin before the log end, and with
    /// [`AppendError::StaleLeaderEpoch`] if they are older than the last record. The caller then has
    /// to truncate the log first.
    ///
    /// If the leader's log begins inside a batch, the first batch for an empty log begins before the
    /// log end. It is accepted all the same.
    pub fn append_as_follower(&self, bytes: &[u8]) -> Result<AppendInfo, AppendError> {
        if let Some(room) = &self.room {
            // The leader has already decided to accept the records.
            room.admit_own(u64::try_from(bytes.len()).unwrap_or(u64::MAX))?;
        }

        let copied = check(bytes)?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        let begins_inside = |batch: &Batch<'_>| {
            batch.header.base_offset < log_end && batch.header.next_offset() > log_end
        };

        if log_start == log_end && copied.first().is_some_and(begins_inside) {
            let first = copied.first().map_or(log_end, |batch| batch.header.base_offset);
            let inherited = self.producers_below(first).unwrap_or_default();
            self.restart_at(first)?;
            self.inherit_producers(&inherited)?;
            let info = self.append_copied(bytes, &copied)?;
            self.advance_log_start(log_start)?;
            return Ok(AppendInfo { log_start, ..info });
        }
        self.append_copied(bytes, &copied)
    }

    /// Writes the checked batches `copied`, whose bytes are `bytes`, and updates epochs, producers and transactions. Rolls the active
    /// segment as often as necessary.
    fn append_copied(
        &self,
        mut bytes: &[u8],
        copied: &[Batch<'_>],
    ) -> Result<AppendInfo, AppendError> {
        let (Some(first), Some(last)) = (copied.first(), copied.last()) else {
            return Err(AppendError::invalid("there is no record batch to append"));
        };
        let first = first.header;
        let last = last.header;
        let config = self.config.load();
        let now = self.env.clock.wall_ms();
        let mut info = AppendInfo {
            first: first.base_offset,
            last: last.last_offset(),
            append_time: None,
            log_start: self.log_start(),
            duplicate: false,
            has_new_producer: false,
            log_end: last.next_offset(),
            records: copied
                .iter()
                .map(|batch| u64::from(batch.header.record_count.unsigned_abs()))
                .sum(),
            bytes: u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            is_journaled: true,
        };

        let mut writer = self.writer.lock();
        self.check_open()?;
        self.check_first(&first)?;
        let mut remaining = copied;
        while !remaining.is_empty() {
            let (block, after) =
                remaining.split_at(self.make_room(&mut writer, &config, remaining)?);
            let size = block.iter().map(|batch| batch.bytes.len()).sum();
            let (written, rest) = bytes.split_at(size);
            let written = Block {
                size: u32::try_from(size).unwrap_or(u32::MAX),
                parts: std::iter::once(IoSlice::new(written)).collect(),
                batches: block.iter().map(|batch| BatchSummary::of(&batch.header)).collect(),
            };
            info.is_journaled = self.write(&mut writer, &config, &written)?;

            for batch in block {
                let header = &batch.header;
                self.epochs.assign(header.leader_epoch, header.base_offset);
                let is_control = header.attributes.is_control();
                let marker = if is_control { marker_of(batch) } else { None };
                if let Some(change) = writer.producers.enter(header, marker, now) {
                    self.transactions.note(&writer.active, change);
                }
            }

            let end = written.batches.last().map_or(info.log_end, |last| last.last.next());
            self.log_end.store(end.0, Ordering::Release);
            remaining = after;
            bytes = rest;
        }
        Ok(info)
    }

    /// Checks that the first batch can follow the last record.
    fn check_first(&self, header: &BatchHeader) -> Result<(), AppendError> {
        let first = header.base_offset;
        let log_end = self.log_end();
        if first < log_end {
            return Err(AppendError::OutOfOrder { first, log_end });
        }

        check_gap(header, log_end)?;
        let Some(epoch) = known_epoch(header.leader_epoch) else { return Ok(()) };
        let is_stale = || self.latest_epoch().filter(|latest| epoch < *latest);
        if is_stale().is_some() {
            // This replica may have begun an epoch as the leader without appending a record.
            self.epochs.change(|epochs| epochs.truncate_from_end(log_end));
        }

        match is_stale() {
            Some(latest) => Err(AppendError::StaleLeaderEpoch { epoch, latest }),
            None => Ok(()),
        }
    }

    /// Returns how many of the batches the active segment has room for. Rolls it if it cannot take
    /// any.
    fn make_room(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        batches: &[Batch<'_>],
    ) -> Result<usize, LogError> {
        let count = self.count_fitting(writer, config, batches);
        if count > 0 || writer.active.extent().size == 0 {
            // A single batch may be larger than a segment should be.
            return Ok(count.max(1));
        }
        self.roll(writer, self.log_end())?;
        Ok(self.count_fitting(writer, config, batches).max(1))
    }

    /// Counts how many of the leading batches can go into the active segment, given its limits on size, age, index size and relative
    /// offsets. Also stops before a batch whose base offset a torn write could falsify unnoticed.
    fn count_fitting(&self, writer: &Writer, config: &LogConfig, batches: &[Batch<'_>]) -> usize {
        if writer.active.index_is_full(config.segment_index_bytes) {
            return 0;
        }

        let extent = writer.active.extent();
        let mut position = u64::from(extent.size);
        let mut end = extent.next;
        let fits = |batch: &&Batch<'_>| {
            let header = &batch.header;
            let is_possible = !is_confusable(position, end, header.base_offset);
            position += u64::try_from(batch.bytes.len()).unwrap_or(u64::MAX);
            end = header.next_offset();
            is_possible
                && position <= u64::from(segment_bytes_max(config))
                && header.last_offset() - writer.active.base <= i64::from(i32::MAX)
                && !self.is_old(writer, config, Some(header.max_timestamp))
        };
        batches.iter().take_while(fits).count()
    }
}

/// Checks everything about copied batches that does not depend on the log.
fn check(bytes: &[u8]) -> Result<SmallVec<[Batch<'_>; 4]>, AppendError> {
    let mut checked: SmallVec<[Batch<'_>; 4]> = SmallVec::new();
    for batch in batches(bytes) {
        let batch = batch?;
        batch.check_crc()?;
        let header = &batch.header;
        if header.size_in_bytes() > usize::try_from(i32::MAX).unwrap_or(usize::MAX) {
            let size = header.size_in_bytes();
            let max = i32::MAX.unsigned_abs();
            return Err(AppendError::LargerThanSegment { size, max });
        }

        if i64::from(header.record_count) > i64::from(header.last_offset_delta) + 1 {
            return Err(AppendError::invalid(format!(
                "the batch has {} records, but its last offset delta is {}",
                header.record_count, header.last_offset_delta
            )));
        }

        let end = checked.last().map_or(Offset::ZERO, |before| before.header.next_offset());
        if header.base_offset < end || header.next_offset() == Offset::MAX {
            return Err(AppendError::invalid(format!(
                "the batch at offset {} follows one that ends at {end}",
                header.base_offset
            )));
        }

        if !checked.is_empty() {
            check_gap(header, end)?;
        }
        checked.push(batch);
    }
    Ok(checked)
}

/// Fails if a segment that begins at `end` could not hold the batch. A compacted segment keeps its
/// last batch, so the leader's log has no such gap.
fn check_gap(header: &BatchHeader, end: Offset) -> Result<(), AppendError> {
    if header.last_offset() - end <= i64::from(i32::MAX) {
        return Ok(());
    }
    Err(AppendError::invalid(format!(
        "the batch at offset {} is too far from the previous one, which ends at {end}",
        header.base_offset
    )))
}

/// Whether a crash could turn the base offset of a batch into another one that looks right too.
///
/// The checksum does not cover the base offset. If the end of a sector splits it, a crash may lose
/// its first bytes and keep the rest of the batch. The result is a lower offset, which a gap may
/// hide.
fn is_confusable(position: u64, end: Offset, base: Offset) -> bool {
    let in_first_sector = SECTOR_BYTES - position % SECTOR_BYTES;
    let lost_bits = u32::try_from(in_first_sector * 8).ok().filter(|bits| *bits < i64::BITS);
    let torn = lost_bits.map_or(base.0, |bits| base.0 & (u64::MAX >> bits).cast_signed());
    torn != base.0 && torn >= end.0
}

#[cfg(test)]
mod tests;
