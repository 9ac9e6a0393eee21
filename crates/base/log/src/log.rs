//! One partition on one disk: the state behind an `Arc<Log>`, and the fence. [`durability`] syncs
//! and closes the log, [`damage`] looks for damaged records.
//!
//! Offsets: `log_start` is inclusive, `log_end` and `durable_end` are exclusive. These always hold:
//! `log_start <= log_end` and `synced_end <= durable_end <= log_end`.
//!
//! Lock order:
//! 1. `sync_lock`: held while syncing or while changing the set of files (retention, truncation,
//!    close). Code that locks several logs does so in the order of their keys.
//! 2. `writer`: the append lock, held for a write into the page cache, never for a sync.
//! 3. The locks inside a segment and around the epochs and transactions, held for a few
//!    instructions.
//!
//! Readers take neither of the first two, unless they have rebuilt a list of aborted transactions.
//! They load the published list of segments, which is always replaced as a whole, and the end of a
//! segment, which grows only after the bytes are in the file.
//!
//! The first failed write or sync fences all logs of the log directory. From then on nobody knows
//! what is on the disk, so nothing is written and nothing is retried until the logs are opened
//! again and recovered. Reads continue. A write that fails because the disk is full does not fence
//! the log if it can be undone (an append) or repeated as a whole (a small file). A failed sync
//! always fences.
//!
//! After a crash, anything written since the last sync may be complete, torn or missing. Recovery
//! writes committed batches again from the journal. A sync writes the index files and producer
//! snapshots that are due before it raises `synced_end`, so recovery can rely on them for
//! everything below it. The catalogue receives the leader epochs together with `synced_end`.

pub(crate) mod damage;
pub(crate) mod durability;
pub(crate) mod repair;
mod resume;
pub(crate) mod suspects;
pub(crate) mod unsynced;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use env::thread::LongLock;
use env::{Env, File};
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use uuid::Uuid;

use self::suspects::SuspectSegments;
use self::unsynced::UnsyncedState;
use crate::catalogue::{CatalogueEntry, CheckpointOffsets, CleanClose};
use crate::compact::state::CompactionState;
use crate::config::{Durability, LogConfig};
use crate::epochs::SharedEpochCache;
use crate::error::{self, LogError};
use crate::files;
use crate::free_space::FreeSpace;
use crate::handles::FileHandleBudget;
use crate::journal::handle::JournalHandle;
use crate::keys::runs::KeyIndex;
use crate::names;
use crate::producers::{ProducerEntry, ProducerStates};
use crate::quarantine::Quarantine;
use crate::resume::ResumePoint;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::state::TransactionState;

/// The state that the append lock protects.
#[derive(Debug)]
pub(crate) struct LogWriter {
    pub active_segment: Arc<Segment>,
    pub file: Arc<dyn File>,
    pub producers: ProducerStates,
    /// Everything that is not durable yet.
    pub unsynced: UnsyncedState,
    /// The active segment has index files and a producer snapshot up to this position.
    pub indexed_position: u32,
    /// The log end when index files and a snapshot were last written for the whole log, or when
    /// writing them was not worth it.
    pub indexed_log_end: Option<Offset>,
    /// The offset of a producer snapshot that does not belong to the base offset of any segment.
    pub extra_snapshot_offset: Option<Offset>,
    /// The size of the active segment at its last resume point.
    pub resume_position: u32,
    /// The position up to which blocks of the active file are preallocated.
    pub preallocated_end: u64,
    /// The timestamp of the first batch in the active segment, and the wall-clock time at which the
    /// segment was created.
    pub first_timestamp: Option<records::Timestamp>,
    pub opened_ms: i64,
}

/// Deleted segments whose files are removed after a delay.
#[derive(Debug)]
pub(crate) struct DeletedSegments {
    pub delete_at: std::time::Duration,
    pub segments: Vec<(Arc<Segment>, Vec<PathBuf>)>,
}

/// Set in [`Log::index_checksum`] if the lower half holds a checksum.
const HAS_INDEX_CHECKSUM: u64 = 1 << 32;

/// Encodes the checksum of durable index files for [`Log::index_checksum`]. `None` becomes 0.
pub(crate) fn pack_index_checksum(checksum: Option<u32>) -> u64 {
    checksum.map_or(0, |checksum| HAS_INDEX_CHECKSUM | u64::from(checksum))
}

/// One partition on one disk.
#[derive(Debug)]
pub struct Log {
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    pub(crate) topic_id: Uuid,
    pub(crate) config: ArcSwap<LogConfig>,
    pub(crate) segments: ArcSwap<Vec<Arc<Segment>>>,
    pub(crate) log_start: AtomicI64,
    /// Below `log_start` while a new one is being recorded.
    pub(crate) stored_log_start: AtomicI64,
    pub(crate) log_end: AtomicI64,
    /// The checksum of the active segment's index files together with [`HAS_INDEX_CHECKSUM`], or 0
    /// if they are not durable.
    pub(crate) index_checksum: AtomicU64,
    pub(crate) durable_end: AtomicI64,
    /// Everything before this offset is durable in its segment and no longer needs the journal.
    pub(crate) synced_end: AtomicI64,
    /// The newest resume point that is synced, until the log directory saves it.
    pub(crate) unsaved_resume_point: Mutex<Option<Box<ResumePoint>>>,
    pub(crate) epochs: SharedEpochCache,
    pub(crate) transactions: TransactionState,
    pub(crate) writer: Mutex<LogWriter>,
    pub(crate) sync_lock: LongLock,
    pub(crate) segment_cache: Mutex<SegmentCache>,
    pub(crate) pending_deletions: Mutex<Vec<DeletedSegments>>,
    /// The error that fenced the log directory. Shared by all its logs.
    pub(crate) fatal_error: Arc<OnceLock<LogError>>,
    pub(crate) journal: Option<JournalHandle>,
    /// The free space of the disk. Also shared by all logs of the log directory.
    pub(crate) free_space: Option<Arc<FreeSpace>>,
    pub(crate) is_closed: AtomicBool,
    pub(crate) is_deleted: AtomicBool,
    /// When the log was last used, in the log directory's time ([`FileHandleBudget::lru_clock`]). 0
    /// if nobody has used it since [`Log::check_and_reset_in_use`] was last called.
    pub(crate) last_used: AtomicU64,
    pub(crate) handle_budget: Arc<FileHandleBudget>,
    pub(crate) listener: Mutex<Option<Weak<dyn DurableListener>>>,
    pub(crate) is_queued_for_sync: AtomicBool,
    pub(crate) compaction: CompactionState,
    pub(crate) key_index: KeyIndex,
    /// The damaged ranges, which almost no log has. Changed under `sync_lock`.
    pub(crate) quarantine: ArcSwapOption<Quarantine>,
    /// Reads report segments here when they find damage.
    pub(crate) suspect_segments: Option<Arc<SuspectSegments>>,
    /// The quarantined ranges when the log last replayed its batches, at its opening or a
    /// truncation. Its producer and transaction state may lack what the batches in those ranges
    /// say.
    pub(crate) quarantine_at_replay: ArcSwapOption<Quarantine>,
    /// See [`Log::is_start_explicit`].
    pub(crate) is_start_explicit: AtomicBool,
}

impl LogWriter {
    /// Makes `active_segment` the one that takes appends: another segment, or the same one with
    /// different content. Resets what was known about the previous one.
    pub fn switch_segment(&mut self, active_segment: Arc<Segment>, file: Arc<dyn File>) {
        self.active_segment = active_segment;
        self.file = file;
        self.preallocated_end = 0;
        self.indexed_position = 0;
        self.indexed_log_end = None;
        self.resume_position = 0;
        self.first_timestamp = None;
    }
}

impl Log {
    /// The first offset in the log.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        Offset(self.log_start.load(Ordering::Acquire))
    }

    /// The offset after the last record.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        Offset(self.log_end.load(Ordering::Acquire))
    }

    /// Everything before this offset survives a loss of power.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        Offset(self.durable_end.load(Ordering::Acquire))
    }

    pub(crate) fn synced_end(&self) -> Offset {
        Offset(self.synced_end.load(Ordering::Acquire))
    }

    /// The topic this log belongs to.
    #[must_use]
    pub fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    /// The partition directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The current settings.
    #[must_use]
    pub fn config(&self) -> Arc<LogConfig> {
        self.config.load_full()
    }

    /// Changes the settings. Appends that already began still use the old ones.
    pub fn set_config(&self, config: impl Into<Arc<LogConfig>>) {
        self.config.store(config.into());
    }

    /// Whether the last append must be synced before it is acknowledged. This is always true with
    /// `durability=fsync`. It is true for a relaxed log if one of its limits on unsynced records is
    /// reached, so a loss of power never takes `flush.messages` acknowledged records from it.
    #[must_use]
    pub fn requires_sync_before_ack(&self) -> bool {
        let config = self.config.load();
        let unsynced_records = || u64::try_from(self.log_end() - self.durable_end()).unwrap_or(0);
        match config.durability {
            Durability::Fsync => true,
            Durability::Relaxed => {
                config.flush_ms == Some(0) || unsynced_records() >= config.flush_messages
            }
        }
    }

    /// The size of all segments in bytes, without those that wait for deletion.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.segments
            .load()
            .iter()
            .map(|segment| u64::from(segment.end().size))
            .sum()
    }

    /// The size in bytes of the segments whose base offsets are in `base_offsets`.
    #[must_use]
    pub fn size_of_segments(&self, base_offsets: std::ops::Range<Offset>) -> u64 {
        let segments = self.segments.load();
        segments
            .iter()
            .filter(|segment| base_offsets.contains(&segment.base_offset))
            .map(|segment| u64::from(segment.end().size))
            .sum()
    }

    /// The size in bytes of the segments that a log start of `start` would free.
    #[must_use]
    pub fn size_below(&self, start: Offset) -> u64 {
        let first_retained = self
            .segments
            .load()
            .iter()
            .map(|segment| segment.base_offset)
            .rfind(|base_offset| *base_offset <= start);
        self.size_of_segments(Offset::ZERO..first_retained.unwrap_or_default())
    }

    /// The highest base offset from which the segments have at least `bytes` together. Retention by
    /// size would keep those. Zero if the whole log is smaller.
    #[must_use]
    pub fn start_offset_retaining(&self, bytes: u64) -> Offset {
        let mut size = 0;
        let segments = self.segments.load();
        for segment in segments.iter().rev() {
            size += u64::from(segment.end().size);
            if size >= bytes {
                return segment.base_offset;
            }
        }
        Offset::ZERO
    }

    /// The base offset of the active segment.
    #[must_use]
    pub fn active_base_offset(&self) -> Offset {
        self.segments
            .load()
            .last()
            .map_or(Offset::ZERO, |segment| segment.base_offset)
    }

    /// Whether a segment is still part of the log.
    pub(crate) fn has_segment(&self, segment: &Arc<Segment>) -> bool {
        let segments = self.segments.load();
        let candidate =
            segments.get(segments.partition_point(|other| other.base_offset < segment.base_offset));
        candidate.is_some_and(|candidate| Arc::ptr_eq(candidate, segment))
    }

    /// The number of segments.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.load().len()
    }

    /// Sets the listener that the [`crate::Syncer`] notifies when the durable end rises.
    pub fn set_listener(&self, listener: Weak<dyn DurableListener>) {
        *self.listener.lock() = Some(listener);
    }

    /// The failure that fenced the log, if there was one. Nothing has been written since.
    #[must_use]
    pub fn fatal_error(&self) -> Option<&LogError> {
        self.fatal_error.get()
    }

    /// The oldest of the few batches that the log remembers of an idempotent producer. `None` if
    /// the producer is unknown, or has another epoch.
    #[must_use]
    pub fn first_batch_of(
        &self,
        id: records::ProducerId,
        epoch: records::ProducerEpoch,
    ) -> Option<crate::producers::ProducedBatch> {
        self.writer.lock().producers.first_batch_of(id, epoch)
    }

    /// Whether a client's batch with this header repeats one that the log has.
    #[must_use]
    pub fn is_duplicate(&self, header: &records::BatchHeader) -> bool {
        let check = self
            .writer
            .lock()
            .producers
            .check_batch(header, crate::validate::AppendOrigin::Client);
        matches!(check, Ok(crate::producers::SequenceCheck::Duplicate(_)))
    }

    /// All producers the log knows.
    #[must_use]
    pub fn active_producers(&self) -> Vec<ProducerEntry> {
        self.writer.lock().producers.entries()
    }

    /// Whether a producer has ended a transaction, as far as the log remembers. If so, some offsets
    /// are markers.
    #[must_use]
    pub fn has_ended_transactions(&self) -> bool {
        self.transactions
            .has_expired_markers
            .load(Ordering::Acquire)
            || self.writer.lock().producers.has_ended_transactions()
    }

    /// Whether the log has the state of this producer.
    #[must_use]
    pub fn knows_producer(&self, id: records::ProducerId) -> bool {
        self.writer.lock().producers.contains(id)
    }

    /// Forgets producers that have not written for longer than `producer.id.expiration.ms`.
    pub fn expire_producers(&self) {
        let expiration_ms = self.config.load().producer_id_expiration_ms;
        let now_ms = self.env.clock.wall_ms();
        let mut writer = self.writer.lock();
        // Their markers stay in the log, and the producer state may no longer show that.
        if writer.producers.has_ended_transactions() {
            self.transactions
                .has_expired_markers
                .store(true, Ordering::Release);
        }
        writer.producers.expire(now_ms, expiration_ms);
    }

    /// The oldest leader epoch that the log knows.
    #[must_use]
    pub fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.read().oldest()
    }

    /// The newest leader epoch.
    #[must_use]
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// The leader epoch of the record at `offset`.
    #[must_use]
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.read().epoch_for_offset(offset)
    }

    /// The greatest epoch that is not above `epoch`, and its end offset. Returns `None` if `epoch`
    /// is newer than all known epochs, or if there are none.
    #[must_use]
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.epochs.read().end_offset_for(epoch, self.log_end())
    }

    /// Starts a leader epoch at the log end. The new leader calls this even if it never appends a
    /// record. An epoch without records is not written to disk and is forgotten when the log is
    /// closed. That is fine, because whoever opens the log again starts a new epoch there anyway.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.ensure_writable()?;
        writer.producers.enter_era(epoch);
        self.epochs.assign(epoch, self.log_end());
        Ok(())
    }

    /// The log start, recovery point and durable end, which a restart needs.
    pub(crate) fn checkpoint_offsets(&self) -> CheckpointOffsets {
        // A truncation may be lowering both, the durable end first.
        let synced_end = self.synced_end();
        let durable_end = self.durable_end();
        let recovery_point = synced_end.min(durable_end);
        CheckpointOffsets {
            log_start: self.log_start(),
            recovery_point,
            durable_end,
        }
    }

    /// Builds the log's entry for the catalogue, the file with the state of all partitions in the
    /// log directory. `clean_close` is `None` while the log is open.
    pub(crate) fn catalogue_entry(&self, clean_close: Option<CleanClose>) -> CatalogueEntry {
        let packed = self.index_checksum.load(Ordering::Acquire);
        let index_checksum = (packed & HAS_INDEX_CHECKSUM != 0)
            .then(|| u32::try_from(packed & !HAS_INDEX_CHECKSUM).unwrap_or(0));
        // Read the offsets before the epochs. Then the list contains the epochs of all records
        // before the recovery point.
        let offsets = self.checkpoint_offsets();
        let epochs_valid_end = offsets.recovery_point;
        let epochs = Some(self.epochs.read().to_stored(epochs_valid_end));
        let is_damaged = self.quarantine.load().is_some();
        CatalogueEntry {
            offsets,
            clean_close,
            index_checksum,
            epochs,
            epochs_valid_end,
            is_damaged,
        }
    }

    /// Sets the checksum of the active segment's durable index files. `None` if there are none.
    pub(crate) fn set_index_checksum(&self, checksum: Option<u32>) {
        self.index_checksum
            .store(pack_index_checksum(checksum), Ordering::Release);
    }

    /// Whether the log must not be closed as idle: it was used since the last call, or has work to
    /// do such as retention. Resets the record of its last use.
    pub(crate) fn check_and_reset_in_use(&self) -> bool {
        let was_used = self.last_used.swap(0, Ordering::AcqRel) > 0;
        was_used
            || !self.pending_deletions.lock().is_empty()
            || self.compaction.is_running()
            || self.awaits_indexing()
            // Only an open log reports that a transaction holds its readers back.
            || self.first_open_transaction().is_some()
            || self.has_retention_work()
    }

    /// Whether the log was closed or deleted. It has to be opened again before it can be used.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Marks the log as used, so that it is not closed as idle.
    pub fn touch(&self) {
        let now = self.handle_budget.lru_clock();
        if self.last_used.load(Ordering::Relaxed) != now {
            self.last_used.store(now, Ordering::Relaxed);
        }
    }

    /// Closes the log and deletes its partition directory. The directory is renamed first, so that
    /// anyone who opens the partition again immediately finds it gone.
    pub fn delete(&self) -> Result<(), LogError> {
        self.close_for_deletion();
        // First, so that a replay of the write-ahead journal after a crash does not bring the
        // partition back.
        if let Some(journal_handle) = &self.journal {
            journal_handle.forget_segments_below(Offset::MAX)?;
        }

        let renamed_dir = rename_for_deletion(&self.env, &self.dir)?;
        self.update_dir_path(&renamed_dir);
        if let Some(parent) = self.dir.parent() {
            files::sync_dir(&*self.env.disk, parent)?;
        }

        let removed = self.env.disk.remove_dir_all(&renamed_dir);
        removed.map_err(|error| LogError::io(&renamed_dir, "remove", error))
    }

    /// Closes a log that is about to be deleted.
    pub(crate) fn close_for_deletion(&self) {
        let _guard = self.sync_lock.lock();
        let _writer = self.writer.lock();
        self.is_closed.store(true, Ordering::Release);
        self.is_deleted.store(true, Ordering::Release);
    }

    /// Updates the paths after the partition directory of a deleted log was renamed. Otherwise a
    /// remaining reader could open a file of a new topic that has the old name.
    pub(crate) fn update_dir_path(&self, dir: &Path) {
        for segment in self.segments.load().iter() {
            segment.update_dir_path(dir);
        }
        let pending_deletions = self.pending_deletions.lock();
        for (segment, _) in pending_deletions
            .iter()
            .flat_map(|deleted| &deleted.segments)
        {
            segment.update_dir_path(dir);
        }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::Acquire)
    }

    /// Tells the listener that the log was closed because it was idle.
    pub(crate) fn notify_idle_close(&self) {
        let listener = self.listener.lock().as_ref().and_then(Weak::upgrade);
        if let Some(listener) = listener {
            listener.on_idle_close(self);
        }
    }

    fn ensure_not_fenced(&self) -> Result<(), LogError> {
        error::ensure_not_fenced(&self.fatal_error)
    }

    /// Fails if the log is closed, or an I/O error has fenced its log directory.
    pub(crate) fn ensure_writable(&self) -> Result<(), LogError> {
        self.ensure_not_fenced()?;
        if self.is_closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        Ok(())
    }

    /// Passes `result` through. If it is an error, fences the log directory: the state of the disk
    /// is unknown, so nothing more is written to any of its logs. Only the first such error is kept
    /// and logged.
    pub(crate) fn fence_dir_on_error<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(error) = &result
            && self.fatal_error.set(error.clone()).is_ok()
        {
            tracing::error!(
                log = %self.dir.display(), %error,
                "a write or sync failed, so nothing more is written to this log directory; check the \
                 disk, then restart"
            );
        }
        result
    }

    /// Passes `result` through. An error fences the log directory, which then takes no more writes,
    /// unless it is a full disk or too many open files. For operations that can be repeated as a
    /// whole later.
    pub(crate) fn fence_dir_unless_transient<T>(
        &self,
        result: Result<T, LogError>,
    ) -> Result<T, LogError> {
        match result {
            Err(error) if error.is_full() => {
                self.report_disk_full(&error);
                Err(error)
            }
            Err(error) if error.is_too_many_open_files() => Err(error),
            other => self.fence_dir_on_error(other),
        }
    }

    /// Whether the disk has space for `bytes` that a coordinator writes for itself.
    #[must_use]
    pub fn has_disk_space(&self, bytes: u64) -> bool {
        self.free_space
            .as_ref()
            .is_none_or(|free_space| free_space.has_internal_space(bytes))
    }

    /// Whether the disk has space for `bytes` that a coordinator writes on behalf of a client.
    /// They may not use the reserve, the last free space that is kept for the broker itself.
    #[must_use]
    pub fn has_disk_space_for_client(&self, bytes: u64) -> bool {
        self.free_space
            .as_ref()
            .is_none_or(|free_space| !free_space.is_full() && free_space.has_internal_space(bytes))
    }

    /// Reports that a write failed because the disk was full.
    pub(crate) fn report_disk_full(&self, error: &LogError) {
        if let Some(free_space) = &self.free_space {
            free_space.record_disk_full(error);
        }
    }

    /// Makes the log start, the recovery point and the durable end durable, by committing them to
    /// the write-ahead journal.
    pub(crate) fn persist_checkpoint_offsets(&self) -> Result<(), LogError> {
        match &self.journal {
            Some(journal_handle) => self.fence_dir_unless_transient(
                journal_handle.commit_offsets(self.checkpoint_offsets()),
            ),
            None => Ok(()),
        }
    }
}

/// Renames a partition directory to a unique name that ends with `-delete`, which marks it for
/// deletion. Returns the new path.
pub(crate) fn rename_for_deletion(env: &Env, dir: &Path) -> Result<PathBuf, LogError> {
    let name = dir
        .file_name()
        .map(|name| name.to_string_lossy())
        .unwrap_or_default();
    let unique = Uuid::from_bytes(env.random.id()).simple();
    let unique = unique.to_string();
    let renamed_dir = dir.with_file_name(names::renamed_dir(&name, &unique, names::DELETED_DIR));
    env.disk
        .rename(dir, &renamed_dir)
        .map_err(|error| LogError::io(dir, "rename", error))?;
    Ok(renamed_dir)
}

/// Is notified of how far a log is durable.
pub trait DurableListener: Send + Sync {
    /// Everything before `end` is durable.
    fn on_durable(&self, end: Offset);
    /// The log could not be synced and is fenced. Nothing more will become durable.
    fn on_sync_failed(&self, error: &LogError);
    /// The log was closed because nobody used it for a while. Its offsets are final.
    fn on_idle_close(&self, _log: &Log) {}
}

#[cfg(test)]
mod tests;
