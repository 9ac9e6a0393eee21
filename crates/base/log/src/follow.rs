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

use crate::append::{AppendBlock, AppendInfo, segment_bytes_max};
use crate::config::LogConfig;
use crate::error::{AppendError, LogError};
use crate::log::{Log, LogWriter};
use crate::producers::known_epoch;
use crate::segment::BatchSummary;
use crate::validate::parse_end_txn_marker;

/// The unit in which a crash keeps or loses a write.
const SECTOR_BYTES: u64 = 512;

impl Log {
    /// Appends whole batches copied from the leader, unchanged. Offsets may have gaps.
    ///
    /// If this fails, the first batches may have been appended, so the caller continues at the log
    /// end. Fails with [`AppendError::OutOfOrder`] if the batches begin before the log end, and
    /// with [`AppendError::StaleLeaderEpoch`] if they are older than the last record. The caller
    /// then has to truncate the log first.
    ///
    /// If the leader's log begins inside a batch, the first batch for an empty log begins before
    /// the log end. It is accepted all the same.
    pub fn append_as_follower(&self, bytes: &[u8]) -> Result<AppendInfo, AppendError> {
        if let Some(free_space) = &self.free_space {
            // The leader has already accepted the records, so they may use a part of the disk's
            // reserve.
            free_space.admit_internal(u64::try_from(bytes.len()).unwrap_or(u64::MAX))?;
        }

        let batches = validate_replicated_batches(bytes)?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        let straddles_log_end = |batch: &Batch<'_>| {
            batch.header.base_offset < log_end && batch.header.next_offset() > log_end
        };

        if log_start == log_end && batches.first().is_some_and(straddles_log_end) {
            // Move the empty log back to where the batch begins, and raise the log start again
            // afterwards. That would forget the producer state, so it is carried over.
            let first_offset = batches
                .first()
                .map_or(log_end, |batch| batch.header.base_offset);
            let producer_state = self
                .encode_producers_below(first_offset)
                .unwrap_or_default();
            self.truncate_fully_and_start_at(first_offset)?;
            self.inherit_producers(&producer_state)?;
            let info = self.append_replicated_batches(bytes, &batches)?;
            self.advance_log_start(log_start)?;
            return Ok(AppendInfo { log_start, ..info });
        }
        self.append_replicated_batches(bytes, &batches)
    }

    /// Appends validated `batches` from the leader unchanged, and updates leader epochs, producers
    /// and transactions. `bytes` are the same batches, encoded. Rolls the active segment as often
    /// as necessary, so after an error the first batches may have been appended.
    fn append_replicated_batches(
        &self,
        mut bytes: &[u8],
        batches: &[Batch<'_>],
    ) -> Result<AppendInfo, AppendError> {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return Err(AppendError::invalid("there is no record batch to append"));
        };
        let first = first.header;
        let last = last.header;
        let config = self.config.load();
        let now_ms = self.env.clock.wall_ms();
        let mut info = AppendInfo {
            first_offset: first.base_offset,
            last_offset: last.last_offset(),
            append_time: None,
            log_start: self.log_start(),
            is_duplicate: false,
            has_new_producer: false,
            log_end: last.next_offset(),
            record_count: batches
                .iter()
                .map(|batch| u64::from(batch.header.record_count.unsigned_abs()))
                .sum(),
            bytes: u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            is_journaled: true,
        };

        let mut writer = self.writer.lock();
        self.ensure_writable()?;
        self.check_first_replicated_batch(&first)?;
        let mut remaining = batches;
        while !remaining.is_empty() {
            let fitting_count = self.roll_to_fit(&mut writer, &config, remaining)?;
            let (fitting, later_batches) = remaining.split_at(fitting_count);
            let size = fitting.iter().map(|batch| batch.bytes.len()).sum();
            let (fitting_bytes, later_bytes) = bytes.split_at(size);
            let block = AppendBlock {
                first_offset: fitting
                    .first()
                    .map_or(self.log_end(), |batch| batch.header.base_offset),
                size: u32::try_from(size).unwrap_or(u32::MAX),
                buffers: std::iter::once(IoSlice::new(fitting_bytes)).collect(),
                batches: fitting
                    .iter()
                    .map(|batch| BatchSummary::from_header(&batch.header))
                    .collect(),
            };
            info.is_journaled = self.write_block(&mut writer, &config, &block)?;

            for batch in fitting {
                let header = &batch.header;
                self.epochs.assign(header.leader_epoch, header.base_offset);
                let is_control = header.attributes.is_control();
                let marker = if is_control {
                    parse_end_txn_marker(batch)
                } else {
                    None
                };
                if let Some(change) = writer.producers.apply_batch(header, marker, now_ms) {
                    self.transactions.apply(&writer.active_segment, change);
                }
            }

            let end_offset = block
                .batches
                .last()
                .map_or(info.log_end, |last| last.last_offset.next());
            self.log_end.store(end_offset.0, Ordering::Release);
            remaining = later_batches;
            bytes = later_bytes;
        }
        Ok(info)
    }

    /// Checks that the first batch from the leader can follow this follower's last record, by
    /// offset and by leader epoch. Drops a newer local epoch that has no records.
    fn check_first_replicated_batch(&self, header: &BatchHeader) -> Result<(), AppendError> {
        let first_offset = header.base_offset;
        let log_end = self.log_end();
        if first_offset < log_end {
            return Err(AppendError::OutOfOrder {
                first: first_offset,
                log_end,
            });
        }

        check_gap(header, log_end)?;
        let Some(epoch) = known_epoch(header.leader_epoch) else {
            return Ok(());
        };
        let newer_local_epoch = || self.latest_epoch().filter(|latest| epoch < *latest);
        if newer_local_epoch().is_some() {
            // This replica may have begun an epoch as the leader without appending a record.
            self.epochs
                .update(|epochs| epochs.truncate_from_end(log_end));
        }

        match newer_local_epoch() {
            Some(latest) => Err(AppendError::StaleLeaderEpoch { epoch, latest }),
            None => Ok(()),
        }
    }

    /// Returns how many of the leading batches to write into the active segment, which is at least
    /// one. First rolls the segment if none fits and it is not empty.
    fn roll_to_fit(
        &self,
        writer: &mut LogWriter,
        config: &LogConfig,
        batches: &[Batch<'_>],
    ) -> Result<usize, LogError> {
        let count = self.count_fitting_batches(writer, config, batches);
        if count > 0 || writer.active_segment.end().size == 0 {
            // A single batch may be larger than a segment should be.
            return Ok(count.max(1));
        }
        self.roll(writer, self.log_end())?;
        Ok(self.count_fitting_batches(writer, config, batches).max(1))
    }

    /// Counts how many of the leading batches can go into the active segment, given its limits on
    /// size, age, index size and relative offsets. Also stops before a batch whose base offset a
    /// torn write could falsify unnoticed.
    fn count_fitting_batches(
        &self,
        writer: &LogWriter,
        config: &LogConfig,
        batches: &[Batch<'_>],
    ) -> usize {
        if writer
            .active_segment
            .index_is_full(config.segment_index_bytes)
        {
            return 0;
        }

        let segment_end = writer.active_segment.end();
        let mut position = u64::from(segment_end.size);
        let mut previous_end = segment_end.next_offset;
        let fits = |batch: &&Batch<'_>| {
            let header = &batch.header;
            let is_safe_position =
                !could_tear_base_offset(position, previous_end, header.base_offset);
            position += u64::try_from(batch.bytes.len()).unwrap_or(u64::MAX);
            previous_end = header.next_offset();
            is_safe_position
                && position <= u64::from(segment_bytes_max(config))
                && header.last_offset() - writer.active_segment.base_offset <= i64::from(i32::MAX)
                && !self.exceeds_segment_ms(writer, config, Some(header.max_timestamp))
        };
        batches.iter().take_while(fits).count()
    }
}

/// Parses the batches that a follower has fetched, and checks everything that does not depend on
/// its log: checksums, sizes, record counts and increasing offsets. Compaction may have left gaps
/// and empty batches.
fn validate_replicated_batches(bytes: &[u8]) -> Result<SmallVec<Batch<'_>, 4>, AppendError> {
    let mut valid_batches: SmallVec<Batch<'_>, 4> = SmallVec::new();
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

        let previous_end = valid_batches
            .last()
            .map_or(Offset::ZERO, |previous| previous.header.next_offset());
        if header.base_offset < previous_end || header.next_offset() == Offset::MAX {
            return Err(AppendError::invalid(format!(
                "the batch at offset {} follows one that ends at {previous_end}",
                header.base_offset
            )));
        }

        if !valid_batches.is_empty() {
            check_gap(header, previous_end)?;
        }
        valid_batches.push(batch);
    }
    Ok(valid_batches)
}

/// Fails if the batch is so far after `previous_end` that a segment beginning there could not hold
/// its offsets as 32-bit relative ones. A compacted segment keeps its last batch, so the leader's
/// log has no such gap.
fn check_gap(header: &BatchHeader, previous_end: Offset) -> Result<(), AppendError> {
    if header.last_offset() - previous_end <= i64::from(i32::MAX) {
        return Ok(());
    }
    Err(AppendError::invalid(format!(
        "the batch at offset {} is too far from the previous one, which ends at {previous_end}",
        header.base_offset
    )))
}

/// Whether a crash could turn the base offset of a batch into another one that looks right too.
///
/// The checksum does not cover the base offset. If the end of a sector splits it, a crash may lose
/// its first bytes and keep the rest of the batch. The result is a lower offset, which a gap may
/// hide.
fn could_tear_base_offset(position: u64, previous_end: Offset, base_offset: Offset) -> bool {
    let bytes_in_first_sector = SECTOR_BYTES - position % SECTOR_BYTES;
    let lost_bits = u32::try_from(bytes_in_first_sector * 8)
        .ok()
        .filter(|bits| *bits < i64::BITS);
    let torn_offset = lost_bits.map_or(base_offset.0, |bits| {
        base_offset.0 & (u64::MAX >> bits).cast_signed()
    });
    torn_offset != base_offset.0 && torn_offset >= previous_end.0
}

#[cfg(test)]
mod tests;
