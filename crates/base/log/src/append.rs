//! Appends batches. Validates them before taking the append lock. Under the lock, assigns offsets,
//! writes all batches to the page cache in one call, and makes them visible to readers.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::disk::OpenMode;
use records::{Batch, EndTxnMarker, LeaderEpoch, Offset, Timestamp, TimestampType};
use smallvec::SmallVec;

use crate::config::{Durability, LogConfig};
use crate::error::{AppendError, LogError};
use crate::files;
use crate::fresh::BatchBoundary;
use crate::journal::handle::JournalHandle;
use crate::log::unsynced::PendingFile;
use crate::log::{Log, LogWriter};
use crate::names;
use crate::producers::SequenceCheck;
use crate::segment::{BatchSummary, Segment, is_valid_timestamp};
use crate::validate::{self, AppendOptions, AppendOrigin, PreparedBatches, parse_end_txn_marker};

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    /// Offset of the first record.
    pub first_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The broker's timestamp, if the topic uses log append time.
    pub append_time: Option<Timestamp>,
    /// The log start at the time of the append.
    pub log_start: Offset,
    /// The batch is a duplicate: nothing was written, and the offsets are those of the original.
    pub is_duplicate: bool,
    /// Whether this append added a producer to the leader's producer state.
    pub has_new_producer: bool,
    /// The log end after the append. The records are durable once the log's durable end is above
    /// `last_offset`.
    pub log_end: Offset,
    /// The number of records written.
    pub record_count: u64,
    /// The number of bytes written.
    pub bytes: u64,
    /// Whether the next journal commit makes the records durable. If not, the segment has to be
    /// synced. For a duplicate this is unknown and set to true; the commit finds out.
    pub is_journaled: bool,
}

/// The kernel accepts at most this many buffers in one write.
const WRITE_BUFFERS_MAX: usize = 1024;

/// A sealed segment keeps unused blocks up to its size divided by this.
const UNUSED_BLOCKS_DIVISOR: u64 = 64;

/// Batches that have their offsets, in the form in which they are written.
pub(crate) struct AppendBlock<'a> {
    pub first_offset: Offset,
    pub size: u32,
    pub buffers: SmallVec<IoSlice<'a>, 8>,
    pub batches: SmallVec<BatchSummary, 4>,
}

impl Log {
    /// Appends batches as the leader of the partition. Sets the batches' offsets and leader epoch.
    /// The records stay unchanged unless the settings require otherwise.
    ///
    /// Readers can see the records when this returns. They are durable after a [`Log::commit`] or a
    /// [`Log::sync`].
    pub fn append_as_leader(
        &self,
        batches: &[u8],
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
    ) -> Result<AppendInfo, AppendError> {
        self.append_from_client(batches, leader_epoch, origin, AppendOptions::default())
    }

    /// Like [`Log::append_as_leader`], and removes the stamps (record headers that the broker
    /// vouches for) that are not true of the client in `options`.
    pub fn append_from_client(
        &self,
        batches: &[u8],
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        options: AppendOptions<'_>,
    ) -> Result<AppendInfo, AppendError> {
        self.validate_and_append(batches, leader_epoch, origin, options, 0)
    }

    /// Appends as the leader: validates the batches, checks producer epochs and sequence numbers,
    /// assigns offsets, writes, and updates the producer and transaction state. A duplicate is not
    /// written, and gets the offsets of the original.
    ///
    /// `transaction_version` is the version of the transaction protocol. It only matters if the
    /// batch is a transaction marker.
    pub(crate) fn validate_and_append(
        &self,
        batches: &[u8],
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        options: AppendOptions<'_>,
        transaction_version: i8,
    ) -> Result<AppendInfo, AppendError> {
        self.reserve_disk_space(batches.len(), origin)?;

        let config = self.config.load();
        let now = Timestamp(self.env.clock.latest_ms());
        let has_max_age = config.timestamp_before_max_ms < i64::MAX.unsigned_abs();
        let earliest = if has_max_age {
            Timestamp(self.env.clock.wall_ms())
        } else {
            now
        };
        let mut prepared = validate::prepare_batches(
            batches,
            origin,
            options,
            &config,
            validate::ClockBounds {
                earliest,
                latest: now,
            },
        )?;
        let marker = transaction_marker_in(batches, &prepared);
        let size = checked_block_size(&prepared, origin, &config)?;

        let mut writer = self.writer.lock();
        self.ensure_writable()?;
        for batch in &prepared {
            let admission = match marker {
                Some(marker) => {
                    writer
                        .producers
                        .check_marker(&batch.header, marker, transaction_version)?
                }
                None => writer.producers.check_batch(&batch.header, origin)?,
            };
            match admission {
                SequenceCheck::New => {}
                SequenceCheck::Duplicate(original) => {
                    let first_offset = original.first_offset();
                    let last_offset = original.last_offset;
                    let append_time = reported_append_time(&config, original.timestamp);
                    return Ok(self.duplicate_append_info(first_offset, last_offset, append_time));
                }
                SequenceCheck::DuplicateMarker => {
                    let last_offset = self.log_end() - 1;
                    return Ok(self.duplicate_append_info(last_offset, last_offset, None));
                }
            }
        }

        if let Some(latest_epoch) = self.latest_epoch()
            && leader_epoch < latest_epoch
        {
            return Err(AppendError::StaleLeaderEpoch {
                epoch: leader_epoch,
                latest: latest_epoch,
            });
        }

        let first_offset = self.log_end();
        if let Some(expected_end) = options.expected_end.filter(|end| *end != first_offset) {
            return Err(AppendError::OutOfOrder {
                first: expected_end,
                log_end: first_offset,
            });
        }
        let mut next_offset = first_offset;
        for batch in &mut prepared {
            batch.assign_offset(next_offset, leader_epoch);
            next_offset = batch.header.next_offset();
        }
        let block = AppendBlock {
            first_offset,
            size,
            buffers: prepared
                .iter()
                .flat_map(validate::PreparedBatch::buffers)
                .collect(),
            batches: prepared
                .iter()
                .map(|batch| BatchSummary::from_header(&batch.header))
                .collect(),
        };

        if self.should_roll(&writer, &config, &block) {
            self.roll(&mut writer, first_offset)?;
        }
        let is_journaled = self.write_block(&mut writer, &config, &block)?;

        self.epochs.assign(leader_epoch, first_offset);
        let producers_before = writer.producers.count();
        for batch in &prepared {
            if let Some(change) = writer.producers.apply_batch(&batch.header, marker, now.0) {
                self.transactions.apply(&writer.active_segment, change);
            }
        }
        // Raised last: a reader that sees the new log end must also find the epochs and
        // transactions below it.
        self.log_end.store(next_offset.0, Ordering::Release);

        Ok(AppendInfo {
            first_offset,
            last_offset: next_offset - 1,
            append_time: reported_append_time(&config, now),
            log_start: self.log_start(),
            is_duplicate: false,
            has_new_producer: writer.producers.count() > producers_before,
            log_end: next_offset,
            record_count: u64::try_from(next_offset - first_offset).unwrap_or(0),
            bytes: u64::from(size),
            is_journaled,
        })
    }

    /// Counts `len` bytes against the free space of the disk. Fails if there is too little: clients
    /// may not use the disk's reserve, coordinators may use a part of it, and internal writes are
    /// never rejected.
    fn reserve_disk_space(&self, len: usize, origin: AppendOrigin) -> Result<(), AppendError> {
        let Some(free_space) = &self.free_space else {
            return Ok(());
        };
        let bytes = u64::try_from(len).unwrap_or(u64::MAX);
        match origin {
            AppendOrigin::Client | AppendOrigin::Transaction(_) => {
                free_space.admit_client(bytes)?;
            }
            AppendOrigin::Coordinator
            | AppendOrigin::TransactionOffsets(_)
            | AppendOrigin::Delay => {
                free_space.admit_internal(bytes)?;
            }
            AppendOrigin::Internal => free_space.count_written(bytes),
        }
        Ok(())
    }

    /// The result for a batch that was appended before, with the offsets of that first append.
    fn duplicate_append_info(
        &self,
        first_offset: Offset,
        last_offset: Offset,
        append_time: Option<Timestamp>,
    ) -> AppendInfo {
        AppendInfo {
            first_offset,
            last_offset,
            append_time,
            log_start: self.log_start(),
            is_duplicate: true,
            has_new_producer: false,
            log_end: self.log_end(),
            record_count: 0,
            bytes: 0,
            // Not known for a duplicate. The next commit syncs the segment if that is needed.
            is_journaled: true,
        }
    }

    /// Writes batches to the end of the active segment, makes them visible to readers, and copies
    /// them into the write-ahead journal if they are eligible. Returns whether they are in the
    /// journal. If not, only a sync of the segment makes them durable.
    pub(crate) fn write_block(
        &self,
        writer: &mut LogWriter,
        config: &LogConfig,
        block: &AppendBlock<'_>,
    ) -> Result<bool, LogError> {
        let (Some(first_batch), Some(last_batch)) = (block.batches.first(), block.batches.last())
        else {
            return Ok(true);
        };
        let offsets_rise = self.log_end() <= first_batch.last_offset
            && first_batch.last_offset <= last_batch.last_offset;
        self.env.supervisor.assert(offsets_rise, || {
            format!("{} would repeat an offset", self.dir().display())
        });

        let end_offset = last_batch.last_offset.next();
        let position = writer.active_segment.end().size;
        self.preallocate(writer, config, position, block.size)?;
        let journal = self.journal_for_append(writer, config);

        writer
            .active_segment
            .freshness
            .record_append(position, &self.env.clock);
        self.write_to_segment(writer, position, block)?;
        writer.unsynced.is_active_segment_dirty = true;
        let start = BatchBoundary {
            position,
            offset: block.first_offset,
        };
        writer.active_segment.freshness.record_append_start(start);
        if position == 0 {
            writer.first_timestamp =
                Some(first_batch.max_timestamp).filter(|time| is_valid_timestamp(*time));
            writer.opened_ms = self.env.clock.wall_ms();
        }
        writer
            .active_segment
            .publish(&block.batches, config.index_interval_bytes);

        let is_journaled = journal.is_some_and(|JournalHandle { journal, partition }| {
            // The journal rejects what is too large for it. The segment has to be synced then.
            journal.try_append(
                partition,
                writer.active_segment.base_offset,
                position,
                &block.buffers,
                end_offset,
            )
        });
        if is_journaled {
            writer.unsynced.journaled_bytes += u64::from(block.size);
        } else {
            let unjournaled = &mut writer.unsynced.unjournaled;
            unjournaled.end_offset = end_offset;
            unjournaled.bytes += u64::from(block.size);
            unjournaled.unrecorded_bytes += u64::from(block.size);
        }

        if config.durability == Durability::Relaxed {
            self.record_relaxed_write(position, block.size);
        }
        Ok(is_journaled)
    }

    /// Reports a write of a `relaxed` topic, which is acknowledged without a sync, to the throttle
    /// for background work on this disk. Reports only when the write crosses a mebibyte boundary,
    /// so that most appends touch nothing that other logs share.
    fn record_relaxed_write(&self, position: u32, size: u32) {
        let mebibytes = (position.saturating_add(size) >> 20) - (position >> 20);
        if mebibytes > 0
            && let Some(journal_handle) = &self.journal
        {
            journal_handle
                .journal
                .budget
                .record_unsynced_write(u64::from(mebibytes) << 20, self.env.clock.monotonic());
        }
    }

    /// Writes the batches at `position` of the active segment's file, in as few calls as the kernel
    /// allows. After a failure, removes the partial write or fences the log directory.
    fn write_to_segment(
        &self,
        writer: &mut LogWriter,
        position: u32,
        block: &AppendBlock<'_>,
    ) -> Result<(), LogError> {
        let mut write_position = u64::from(position);
        for buffers in block.buffers.chunks(WRITE_BUFFERS_MAX) {
            let len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
            if let Err(error) = writer.file.write_all_at(buffers, write_position) {
                return Err(self.undo_failed_write(writer, position, error));
            }
            write_position += u64::try_from(len).unwrap_or(0);
        }

        let end = u64::from(position) + u64::from(block.size);
        assert!(write_position == end, "the write has an unexpected size");
        Ok(())
    }

    /// Handles a failed write at `position` of the active segment, and returns the error to report.
    /// If the disk is full, truncates whatever was written, which leaves the log as it was. Any
    /// other I/O error fences the log directory, which then takes no more writes.
    fn undo_failed_write(
        &self,
        writer: &mut LogWriter,
        position: u32,
        error: std::io::Error,
    ) -> LogError {
        let path = writer.active_segment.path();
        let mut error = LogError::from_write(&path, "write", error);
        if error.is_full() {
            // Sync the truncation. The journal may make later records durable before the segment is
            // synced, and recovery must not find the remains of this write among them.
            writer.preallocated_end = 0;
            let truncated = writer.file.set_len(u64::from(position));
            match truncated.and_then(|()| writer.file.sync_data()) {
                Ok(()) => self.report_disk_full(&error),
                Err(truncate_error) => error = LogError::io(&path, "truncate", truncate_error),
            }
        }
        self.fence_dir_unless_transient::<()>(Err(error.clone()))
            .err()
            .unwrap_or(error)
    }

    /// The write-ahead journal, or `None` if the next append has to bypass it. It has to in three
    /// cases: nobody waits for the records of a relaxed topic; records after one that is not in the
    /// journal have to be synced together with it; and a log that receives a lot has its segment
    /// synced instead.
    fn journal_for_append(&self, writer: &LogWriter, config: &LogConfig) -> Option<&JournalHandle> {
        let may_use_journal = config.durability == Durability::Fsync
            && config.uses_journal
            && writer.unsynced.unjournaled.end_offset <= self.durable_end()
            && !writer.unsynced.unjournaled.is_high_volume;
        if may_use_journal {
            self.journal.as_ref()
        } else {
            None
        }
    }

    /// Whether the active segment has to be rolled before `block` is appended, because of its size,
    /// its relative offsets, its index size or its age. An empty segment accepts any block.
    fn should_roll(&self, writer: &LogWriter, config: &LogConfig, block: &AppendBlock<'_>) -> bool {
        let segment_end = writer.active_segment.end();
        let Some(last_batch) = block.batches.last() else {
            return false;
        };
        if segment_end.size == 0 {
            return false;
        }

        let max_timestamp = block.batches.iter().map(|batch| batch.max_timestamp).max();
        let is_full = segment_end.size.saturating_add(block.size) > segment_bytes_max(config);
        let overflows_relative_offset =
            last_batch.last_offset - writer.active_segment.base_offset > i64::from(i32::MAX);
        is_full
            || overflows_relative_offset
            || writer
                .active_segment
                .index_is_full(config.segment_index_bytes)
            || self.exceeds_segment_ms(writer, config, max_timestamp)
    }

    /// Whether the active segment is older than `segment.ms`. Measures from its first record to
    /// `new_timestamp`, that of the records about to be appended. If one of the two is missing,
    /// measures the wall-clock time since the segment was opened.
    pub(crate) fn exceeds_segment_ms(
        &self,
        writer: &LogWriter,
        config: &LogConfig,
        new_timestamp: Option<Timestamp>,
    ) -> bool {
        let timestamps = writer
            .first_timestamp
            .zip(new_timestamp)
            .filter(|(_, new_timestamp)| is_valid_timestamp(*new_timestamp));
        let age_ms = match timestamps {
            Some((first_timestamp, new_timestamp)) => new_timestamp.ms_since(first_timestamp),
            None => self.env.clock.wall_ms().saturating_sub(writer.opened_ms),
        };
        u64::try_from(age_ms).is_ok_and(|age_ms| age_ms > config.segment_ms)
    }

    /// Seals the active segment and starts a new one at `base_offset`. Leaves it to the next sync
    /// to write the sealed segment's index files and the producer snapshot.
    pub(crate) fn roll(&self, writer: &mut LogWriter, base_offset: Offset) -> Result<(), LogError> {
        let path = self.dir.join(names::segment_file(base_offset, names::LOG));
        // If this fails, nothing has changed yet.
        let created = self.env.disk.open(&path, OpenMode::CreateNew);
        let created = created.map_err(|error| LogError::from_write(&path, "create", error));
        let file = self.fence_dir_unless_transient(created)?;

        // A truncated segment may have left index files with the same base offset. They must not be
        // taken for those of the new segment.
        for extension in [names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
            let stale_path = self.dir.join(names::segment_file(base_offset, extension));
            if self.env.disk.exists(&stale_path) {
                self.fence_dir_on_error(files::remove(&*self.env.disk, &stale_path))?;
            }
        }

        // Frees reserved blocks that were not used, unless they are few. With the mount option
        // `discard`, that can wait for the disk, and this thread serves connections.
        let size = u64::from(writer.active_segment.end().size);
        if writer.preallocated_end.saturating_sub(size) > size / UNUSED_BLOCKS_DIVISOR {
            let trimmed = writer.file.set_len(size);
            self.fence_dir_on_error(
                trimmed.map_err(|error| LogError::io(&writer.active_segment.path(), "trim", error)),
            )?;
        }

        let active = Arc::new(Segment::new_active(path, base_offset, file.clone()));
        let sealed = writer.active_segment.clone();
        let sealed_file = writer.file.clone();
        writer.switch_segment(active, file);

        let unsynced = &mut writer.unsynced;
        if std::mem::take(&mut unsynced.is_active_segment_dirty) {
            match self
                .handle_budget
                .try_keep_open(sealed_file, &*self.env.disk)
            {
                Some(unsynced_file) => unsynced.files.push(unsynced_file),
                // Too many files are open. The next sync covers the closed file by syncing the
                // whole file system.
                None => unsynced.has_closed_files = true,
            }
        }

        self.set_index_checksum(None);
        let index = sealed.seal();
        if let Some(aborted) = sealed.txn_index.complete_list() {
            sealed.txn_index.set_in_file(&aborted);
            unsynced
                .pending_files
                .push(PendingFile::TxnIndex(sealed.clone(), aborted));
        }

        unsynced
            .pending_files
            .push(PendingFile::Indexes(sealed, index));
        unsynced.pending_files.push(PendingFile::Snapshot(
            base_offset,
            writer.producers.encode(),
        ));
        unsynced.has_new_names = true;
        writer.opened_ms = self.env.clock.wall_ms();

        let mut segments = self.segments.load().as_ref().clone();
        segments.push(writer.active_segment.clone());
        self.segments.store(Arc::new(segments));
        Ok(())
    }

    /// Preallocates disk blocks for a write of `size` bytes at `position`, and up to
    /// `preallocate_bytes` beyond it. Does nothing until the segment has reached that size, so that
    /// small partitions stay small.
    fn preallocate(
        &self,
        writer: &mut LogWriter,
        config: &LogConfig,
        position: u32,
        size: u32,
    ) -> Result<(), LogError> {
        let step = u64::from(config.preallocate_bytes);
        let end_position = u64::from(position) + u64::from(size);
        if step == 0 || end_position < step || end_position <= writer.preallocated_end {
            return Ok(());
        }

        let extra_bytes =
            step.min(u64::from(segment_bytes_max(config)).saturating_sub(end_position));
        let allocated = writer
            .file
            .allocate(u64::from(position), u64::from(size) + extra_bytes)
            .map_err(|error| {
                LogError::from_write(&writer.active_segment.path(), "allocate", error)
            });
        if allocated.as_ref().is_err_and(LogError::is_full) {
            // Preallocation is optional, and there may still be space for the batches themselves.
            return Ok(());
        }

        self.fence_dir_on_error(allocated)?;
        if let Some(free_space) = &self.free_space {
            free_space.count_written(extra_bytes);
        }

        writer.preallocated_end = end_position + extra_bytes;
        Ok(())
    }
}

/// The maximum size of a segment. Positions in an index are signed 32-bit numbers.
pub(crate) fn segment_bytes_max(config: &LogConfig) -> u32 {
    config.segment_bytes.min(i32::MAX.unsigned_abs())
}

/// The total size of the batches as they are written. Fails if they do not fit into one segment.
/// Delayed records (scheduled for later delivery) are exempt, because the broker has accepted them
/// before.
fn checked_block_size(
    prepared: &PreparedBatches<'_>,
    origin: AppendOrigin,
    config: &LogConfig,
) -> Result<u32, AppendError> {
    let size: usize = prepared.iter().map(validate::PreparedBatch::len).sum();
    let max = segment_bytes_max(config);
    match u32::try_from(size) {
        Ok(size) if size <= max || origin == AppendOrigin::Delay => Ok(size),
        Ok(_) | Err(_) => Err(AppendError::LargerThanSegment { size, max }),
    }
}

/// The timestamp to report to the producer, if the topic uses log append time.
fn reported_append_time(config: &LogConfig, now: Timestamp) -> Option<Timestamp> {
    (config.timestamp_type == TimestampType::LogAppendTime).then_some(now)
}

/// The transaction marker in `bytes`, if the first batch is a control batch. A marker is always
/// appended on its own.
fn transaction_marker_in(bytes: &[u8], prepared: &PreparedBatches<'_>) -> Option<EndTxnMarker> {
    prepared
        .first()
        .filter(|batch| batch.header.attributes.is_control())?;
    let batch = Batch::parse(bytes).ok()?;
    parse_end_txn_marker(&batch)
}
