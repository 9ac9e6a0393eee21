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
use crate::journal::joined::JournalHandle;
use crate::log::unsynced::Pending;
use crate::log::{Log, Writer};
use crate::names;
use crate::producers::Admission;
use crate::segment::{BatchSummary, Segment, is_time};
use crate::validate::{self, Intake, Origin, PreparedBatches, marker_of};

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    /// Offset of the first record.
    pub first: Offset,
    /// Offset of the last record.
    pub last: Offset,
    /// The broker's timestamp, if the topic uses log append time.
    pub append_time: Option<Timestamp>,
    /// The log start at the time of the append.
    pub log_start: Offset,
    /// The batch is a duplicate: nothing was written, and the offsets are those of the original.
    pub duplicate: bool,
    /// Whether this append added a producer to the leader's producer state.
    pub has_new_producer: bool,
    /// The log end after the append. The records are durable once `durable_end` is above `last`.
    pub log_end: Offset,
    /// The number of records written.
    pub records: u64,
    /// The number of bytes written.
    pub bytes: u64,
    /// Whether the next journal commit makes the records durable. If not, the segment has to be
    /// synced. For a duplicate this is unknown and set to true; the commit finds out.
    pub is_journaled: bool,
}

/// The kernel accepts at most this many buffers in one write.
const PARTS_MAX: usize = 1024;

/// Batches that have their offsets, in the form in which they are written.
pub(crate) struct Block<'a> {
    pub size: u32,
    pub parts: SmallVec<[IoSlice<'a>; 8]>,
    pub batches: SmallVec<[BatchSummary; 4]>,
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
        epoch: LeaderEpoch,
        origin: Origin,
    ) -> Result<AppendInfo, AppendError> {
        self.append_from_client(batches, epoch, origin, Intake::default())
    }

    /// Like [`Log::append_as_leader`], and removes the stamps that are not true of the client.
    pub fn append_from_client(
        &self,
        batches: &[u8],
        epoch: LeaderEpoch,
        origin: Origin,
        intake: Intake<'_>,
    ) -> Result<AppendInfo, AppendError> {
        self.append_checked(batches, epoch, origin, intake, 0)
    }

    /// Implements [`Log::append_as_leader`]. If the batch is a transaction marker, `version` is the version of the transaction
    /// protocol. Other batches ignore it.
    pub(crate) fn append_checked(
        &self,
        batches: &[u8],
        epoch: LeaderEpoch,
        origin: Origin,
        intake: Intake<'_>,
        version: i8,
    ) -> Result<AppendInfo, AppendError> {
        self.take_room(batches.len(), origin)?;

        let config = self.config.load();
        let now = Timestamp(self.env.clock.latest_ms());
        let limits_age = config.timestamp_before_max_ms < i64::MAX.unsigned_abs();
        let earliest = if limits_age { Timestamp(self.env.clock.wall_ms()) } else { now };
        let mut prepared = validate::prepare(
            batches,
            origin,
            intake,
            &config,
            validate::Now { earliest, latest: now },
        )?;
        let marker = sole_marker(batches, &prepared);
        let size = block_size(&prepared, origin, &config)?;

        let mut writer = self.writer.lock();
        self.check_open()?;
        for batch in &prepared {
            let admission = match marker {
                Some(marker) => writer.producers.admit_marker(&batch.header, marker, version)?,
                None => writer.producers.admit(&batch.header, origin)?,
            };
            match admission {
                Admission::New => {}
                Admission::Duplicate(original) => {
                    let first = original.first_offset();
                    let last = original.last_offset;
                    let append_time = reported_append_time(&config, original.timestamp);
                    return Ok(self.duplicate(first, last, append_time));
                }
                Admission::Repeated => {
                    let last = self.log_end() - 1;
                    return Ok(self.duplicate(last, last, None));
                }
            }
        }

        if let Some(latest) = self.latest_epoch()
            && epoch < latest
        {
            return Err(AppendError::StaleLeaderEpoch { epoch, latest });
        }

        let first = self.log_end();
        if let Some(expected) = intake.expected_end.filter(|end| *end != first) {
            return Err(AppendError::OutOfOrder { first: expected, log_end: first });
        }
        let mut next = first;
        for batch in &mut prepared {
            batch.place(next, epoch);
            next = batch.header.next_offset();
        }
        let block = Block {
            size,
            parts: prepared.iter().flat_map(validate::Prepared::parts).collect(),
            batches: prepared.iter().map(|batch| BatchSummary::of(&batch.header)).collect(),
        };

        if self.roll_is_due(&writer, &config, &block) {
            self.roll(&mut writer, first)?;
        }
        let is_journaled = self.write(&mut writer, &config, &block)?;

        self.epochs.assign(epoch, first);
        let producers_before = writer.producers.count();
        for batch in &prepared {
            if let Some(change) = writer.producers.enter(&batch.header, marker, now.0) {
                self.transactions.note(&writer.active, change);
            }
        }
        self.log_end.store(next.0, Ordering::Release);

        Ok(AppendInfo {
            first,
            last: next - 1,
            append_time: reported_append_time(&config, now),
            log_start: self.log_start(),
            duplicate: false,
            has_new_producer: writer.producers.count() > producers_before,
            log_end: next,
            records: u64::try_from(next - first).unwrap_or(0),
            bytes: u64::from(size),
            is_journaled,
        })
    }

    /// Counts `len` bytes against the free space of the disk. Whether a full disk refuses them depends on their origin.
    fn take_room(&self, len: usize, origin: Origin) -> Result<(), AppendError> {
        let Some(room) = &self.room else { return Ok(()) };
        let bytes = u64::try_from(len).unwrap_or(u64::MAX);
        match origin {
            Origin::Client | Origin::Transaction(_) => room.admit(bytes)?,
            Origin::Coordinator | Origin::TransactionOffsets(_) | Origin::Delay => {
                room.admit_own(bytes)?;
            }
            Origin::Internal => room.take(bytes),
        }
        Ok(())
    }

    /// The result for a batch that was appended before.
    fn duplicate(&self, first: Offset, last: Offset, append_time: Option<Timestamp>) -> AppendInfo {
        AppendInfo {
            first,
            last,
            append_time,
            log_start: self.log_start(),
            duplicate: true,
            has_new_producer: false,
            log_end: self.log_end(),
            records: 0,
            bytes: 0,
            is_journaled: true,
        }
    }

    /// Writes batches to the end of the active segment and makes them visible. Returns whether they
    /// are in the journal.
    pub(crate) fn write(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        block: &Block<'_>,
    ) -> Result<bool, LogError> {
        let (Some(first), Some(last)) = (block.batches.first(), block.batches.last()) else {
            return Ok(true);
        };
        let offsets_rise = self.log_end() <= first.last && first.last <= last.last;
        self.env
            .supervisor
            .assert(offsets_rise, || format!("{} would repeat an offset", self.dir().display()));

        let end = last.last.next();
        let position = writer.active.extent().size;
        self.reserve(writer, config, position, block.size)?;
        let journal = self.journal_for(writer, config);

        writer.active.freshness.record_append(position, &self.env.clock);
        self.write_to_segment(writer, position, block)?;
        writer.unsynced.active = true;
        if position == 0 {
            writer.first_timestamp = Some(first.max_timestamp).filter(|time| is_time(*time));
            writer.opened_ms = self.env.clock.wall_ms();
        }
        writer.active.publish(&block.batches, config.index_interval_bytes);

        let is_journaled = journal.is_some_and(|JournalHandle { journal, member }| {
            // The journal refuses what is too large for it. The segment has to be synced then.
            journal.write(member, writer.active.base, position, &block.parts, end)
        });
        if is_journaled {
            writer.unsynced.journaled_bytes += u64::from(block.size);
        } else {
            let unjournaled = &mut writer.unsynced.unjournaled;
            unjournaled.end = end;
            unjournaled.bytes += u64::from(block.size);
            unjournaled.unmarked_bytes += u64::from(block.size);
        }

        if config.durability == Durability::Relaxed {
            self.note_relaxed_write(position, block.size);
        }
        Ok(is_journaled)
    }

    /// Counts a write of a relaxed topic in the disk's budget. Counts whole mebibytes, so that most appends touch nothing
    /// that other logs share.
    fn note_relaxed_write(&self, position: u32, size: u32) {
        let mebibytes = (position.saturating_add(size) >> 20) - (position >> 20);
        if mebibytes > 0
            && let Some(joined) = &self.journal
        {
            joined
                .journal
                .budget
                .note_relaxed(u64::from(mebibytes) << 20, self.env.clock.monotonic());
        }
    }

    /// Writes the block at `position` of the active segment's file, in as few calls as the kernel allows. A failure goes to
    /// [`Log::undo_write`].
    fn write_to_segment(
        &self,
        writer: &mut Writer,
        position: u32,
        block: &Block<'_>,
    ) -> Result<(), LogError> {
        let mut at = u64::from(position);
        for parts in block.parts.chunks(PARTS_MAX) {
            let len: usize = parts.iter().map(|part| part.len()).sum();
            if let Err(error) = writer.file.write_all_at(parts, at) {
                return Err(self.undo_write(writer, position, error));
            }
            at += u64::try_from(len).unwrap_or(0);
        }

        let end = u64::from(position) + u64::from(block.size);
        assert!(at == end, "the write has an unexpected size");
        Ok(())
    }

    /// Handles a failed write at `position`. If the disk is full, truncates whatever was written,
    /// which leaves the log as it was. Any other error fences the log.
    fn undo_write(&self, writer: &mut Writer, position: u32, error: std::io::Error) -> LogError {
        let path = writer.active.path();
        let mut error = LogError::of_write(&path, "write", error);
        if error.is_full() {
            // Sync the truncation. The journal may make later records durable before the segment is
            // synced, and recovery must not find the remains of this write among them.
            writer.reserved = 0;
            let cut = writer.file.set_len(u64::from(position));
            match cut.and_then(|()| writer.file.sync_data()) {
                Ok(()) => self.report_full(&error),
                Err(cut) => error = LogError::io(&path, "truncate", cut),
            }
        }
        self.fenced_unless_passing::<()>(Err(error.clone())).err().unwrap_or(error)
    }

    /// The journal, if the next append may go into it. It may not in three cases: nobody waits for
    /// the records of a relaxed topic; records after one that is not in the journal have to be
    /// synced together with it; and a log that receives a lot has its segment synced instead.
    fn journal_for(&self, writer: &Writer, config: &LogConfig) -> Option<&JournalHandle> {
        let may_use_journal = config.durability == Durability::Fsync
            && config.uses_journal
            && writer.unsynced.unjournaled.end <= self.durable_end()
            && !writer.unsynced.unjournaled.is_busy;
        if may_use_journal { self.journal.as_ref() } else { None }
    }

    /// Whether `block` has to go into a new segment. An empty segment accepts any block.
    fn roll_is_due(&self, writer: &Writer, config: &LogConfig, block: &Block<'_>) -> bool {
        let extent = writer.active.extent();
        let Some(last) = block.batches.last() else { return false };
        if extent.size == 0 {
            return false;
        }

        let latest = block.batches.iter().map(|batch| batch.max_timestamp).max();
        let is_full = extent.size.saturating_add(block.size) > segment_bytes_max(config);
        let overflows_relative_offset = last.last - writer.active.base > i64::from(i32::MAX);
        is_full
            || overflows_relative_offset
            || writer.active.index_is_full(config.segment_index_bytes)
            || self.is_old(writer, config, latest)
    }

    /// Whether the active segment is older than `segment_ms`. Uses the timestamps of the records if
    /// they have any, and otherwise the clock.
    pub(crate) fn is_old(
        &self,
        writer: &Writer,
        config: &LogConfig,
        latest: Option<Timestamp>,
    ) -> bool {
        let by_records = writer.first_timestamp.zip(latest).filter(|(_, latest)| is_time(*latest));
        let age = match by_records {
            Some((first, latest)) => latest.ms_since(first),
            None => self.env.clock.wall_ms().saturating_sub(writer.opened_ms),
        };
        u64::try_from(age).is_ok_and(|age| age > config.segment_ms)
    }

    /// Seals the active segment and starts a new one at `base`. The next sync writes the index
    /// files and the snapshot of the sealed segment.
    pub(crate) fn roll(&self, writer: &mut Writer, base: Offset) -> Result<(), LogError> {
        let path = self.dir.join(names::segment_file(base, names::LOG));
        // If this fails, nothing has changed yet.
        let created = self.env.disk.open(&path, OpenMode::CreateNew);
        let created = created.map_err(|error| LogError::of_write(&path, "create", error));
        let file = self.fenced_unless_passing(created)?;

        // A truncated segment may have left index files with the same base offset. They must not be
        // taken for those of the new segment.
        for kind in [names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
            let stale = self.dir.join(names::segment_file(base, kind));
            if self.env.disk.exists(&stale) {
                self.fencing(files::remove(&*self.env.disk, &stale))?;
            }
        }

        if writer.reserved > 0 {
            // Frees reserved blocks that were not used.
            let size = u64::from(writer.active.extent().size);
            let trimmed = writer.file.set_len(size);
            self.fencing(
                trimmed.map_err(|error| LogError::io(&writer.active.path(), "trim", error)),
            )?;
        }

        let active = Arc::new(Segment::active(path, base, file.clone()));
        let sealed = writer.active.clone();
        let sealed_file = writer.file.clone();
        writer.switch_to(active, file);

        let unsynced = &mut writer.unsynced;
        if std::mem::take(&mut unsynced.active) {
            match self.handles.hold(sealed_file, &*self.env.disk) {
                Some(held) => unsynced.files.push(held),
                None => unsynced.unheld = true,
            }
        }

        self.set_indexed(None);
        let index = sealed.seal();
        if let Some(list) = sealed.aborted.complete() {
            sealed.aborted.set_filed(&list);
            unsynced.pending.push(Pending::Aborted(sealed.clone(), list));
        }

        unsynced.pending.push(Pending::Indexes(sealed, index));
        unsynced.pending.push(Pending::Snapshot(base, writer.producers.encode()));
        unsynced.names = true;
        writer.opened_ms = self.env.clock.wall_ms();

        let mut segments = self.segments.load().as_ref().clone();
        segments.push(writer.active.clone());
        self.segments.store(Arc::new(segments));
        Ok(())
    }

    /// Preallocates disk blocks for a write of `size` bytes at `position`, and up to `preallocate_bytes` beyond it. Does nothing until
    /// the segment has reached that size, so that small partitions stay small.
    fn reserve(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        position: u32,
        size: u32,
    ) -> Result<(), LogError> {
        let step = u64::from(config.preallocate_bytes);
        let end = u64::from(position) + u64::from(size);
        if step == 0 || end < step || end <= writer.reserved {
            return Ok(());
        }

        let ahead = step.min(u64::from(segment_bytes_max(config)).saturating_sub(end));
        let allocated = writer
            .file
            .allocate(u64::from(position), u64::from(size) + ahead)
            .map_err(|error| LogError::of_write(&writer.active.path(), "allocate", error));
        if allocated.as_ref().is_err_and(LogError::is_full) {
            // The reservation is optional, and there may still be room for the batches themselves.
            return Ok(());
        }

        self.fencing(allocated)?;
        if let Some(room) = &self.room {
            room.take(ahead);
        }

        writer.reserved = end + ahead;
        Ok(())
    }
}

/// The maximum size of a segment. Positions in an index are signed 32-bit numbers.
pub(crate) fn segment_bytes_max(config: &LogConfig) -> u32 {
    config.segment_bytes.min(i32::MAX.unsigned_abs())
}

/// The size of the batches as they are written. They have to fit into one segment, unless they are delayed records.
fn block_size(
    prepared: &PreparedBatches<'_>,
    origin: Origin,
    config: &LogConfig,
) -> Result<u32, AppendError> {
    let size: usize = prepared.iter().map(validate::Prepared::len).sum();
    let max = segment_bytes_max(config);
    match u32::try_from(size) {
        Ok(size) if size <= max || origin == Origin::Delay => Ok(size),
        Ok(_) | Err(_) => Err(AppendError::LargerThanSegment { size, max }),
    }
}

/// The timestamp to report to the producer, if the topic uses log append time.
fn reported_append_time(config: &LogConfig, now: Timestamp) -> Option<Timestamp> {
    (config.timestamp_type == TimestampType::LogAppendTime).then_some(now)
}

/// The marker, if the batch is one. A marker is always appended on its own.
fn sole_marker(bytes: &[u8], prepared: &PreparedBatches<'_>) -> Option<EndTxnMarker> {
    prepared.first().filter(|batch| batch.header.attributes.is_control())?;
    let batch = Batch::parse(bytes).ok()?;
    marker_of(&batch)
}
