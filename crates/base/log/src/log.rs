//! One partition on one disk: the state behind an `Arc<Log>`, and the fence. [`durability`] syncs
//! and closes the log, [`damage`] looks for damaged records.
//!
//! Offsets: `log_start` is inclusive, `log_end` and `durable_end` are exclusive. These always hold:
//! `log_start <= log_end` and `synced_end <= durable_end <= log_end`.
//!
//! Lock order:
//! 1. `syncing`: held while syncing or while changing the set of files (retention, truncation,
//!    close). Code that locks several logs does so in the order of their keys.
//! 2. `writer`: the append lock, held for a write into the page cache, never for a sync.
//! 3. The locks inside a segment and around the epochs and transactions, held for a few
//!    instructions.
//!
//! Readers take neither of the first two, unless they have rebuilt a list of aborted transactions.
//! They load the published list of segments, which is always
//! replaced as a whole, and the extent of a segment, which grows only after the bytes are in the
//! file.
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

use self::suspects::Suspects;
use self::unsynced::Unsynced;
use crate::catalogue::{CatalogueEntry, CleanClose, Marks};
use crate::compact::state::CompactionState;
use crate::config::{Durability, LogConfig};
use crate::epochs::OpenEpochs;
use crate::error::{self, LogError};
use crate::files;
use crate::handles::Handles;
use crate::journal::joined::JournalHandle;
use crate::keys::runs::Keys;
use crate::names;
use crate::producers::{ProducerEntry, Producers};
use crate::quarantine::Quarantine;
use crate::room::FreeSpace;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::state::Transactions;

/// The state that the append lock protects.
#[derive(Debug)]
pub(crate) struct Writer {
    pub active: Arc<Segment>,
    pub file: Arc<dyn File>,
    pub producers: Producers,
    /// Everything that is not durable yet.
    pub unsynced: Unsynced,
    /// The active segment has index files and a producer snapshot up to this position.
    pub indexed: u32,
    /// The log end when index files and a snapshot were last written for the whole log, or when
    /// writing them was not worth it.
    pub settled: Option<Offset>,
    /// The offset of a producer snapshot that does not belong to the base offset of any segment.
    pub extra_snapshot: Option<Offset>,
    /// The position up to which blocks of the active file are reserved.
    pub reserved: u64,
    /// The timestamp of the first batch in the active segment, and the wall-clock time at which the
    /// segment was created.
    pub first_timestamp: Option<records::Timestamp>,
    pub opened_ms: i64,
}

/// Deleted segments whose files are removed after a delay.
#[derive(Debug)]
pub(crate) struct DeletedSegments {
    pub due: std::time::Duration,
    pub segments: Vec<(Arc<Segment>, Vec<PathBuf>)>,
}

/// Set in [`Log::indexed`] if the lower half holds a checksum.
const INDEXED: u64 = 1 << 32;

/// Encodes the checksum of durable index files for [`Log::indexed`]. `None` becomes 0.
pub(crate) fn indexed_of(checksum: Option<u32>) -> u64 {
    checksum.map_or(0, |checksum| INDEXED | u64::from(checksum))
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
    pub(crate) log_end: AtomicI64,
    /// The checksum of the active segment's index files together with [`INDEXED`], or 0 if they are
    /// not durable.
    pub(crate) indexed: AtomicU64,
    pub(crate) durable_end: AtomicI64,
    /// Everything before this offset is durable in its segment and no longer needs the journal.
    pub(crate) synced_end: AtomicI64,
    pub(crate) epochs: OpenEpochs,
    pub(crate) transactions: Transactions,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) syncing: LongLock,
    pub(crate) warm: Mutex<SegmentCache>,
    pub(crate) doomed: Mutex<Vec<DeletedSegments>>,
    /// The error that fenced the log directory. Shared by all its logs.
    pub(crate) fence: Arc<OnceLock<LogError>>,
    pub(crate) journal: Option<JournalHandle>,
    /// The free space of the disk. Also shared by all logs of the log directory.
    pub(crate) room: Option<Arc<FreeSpace>>,
    pub(crate) closed: AtomicBool,
    pub(crate) deleted: AtomicBool,
    /// When the log was last used, in the log directory's time ([`Handles::now`]). 0 if nobody has
    /// used it since [`Log::is_in_use`] was last called.
    pub(crate) used: AtomicU64,
    pub(crate) handles: Arc<Handles>,
    pub(crate) listener: Mutex<Option<Weak<dyn DurableListener>>>,
    pub(crate) queued: AtomicBool,
    pub(crate) compaction: CompactionState,
    pub(crate) keys: Keys,
    /// The damaged ranges, which almost no log has. Changed under `syncing`.
    pub(crate) quarantine: ArcSwapOption<Quarantine>,
    /// Reads report segments here when they find damage.
    pub(crate) suspects: Option<Arc<Suspects>>,
    /// The quarantined ranges when the log last replayed its batches, at its opening or a truncation. Its producer and transaction
    /// state may lack what the batches in those ranges say.
    pub(crate) replayed_with: ArcSwapOption<Quarantine>,
    /// See [`Log::is_start_decided`].
    pub(crate) is_start_decided: AtomicBool,
}

impl Writer {
    /// Continues in another segment, or in the same segment with different content.
    pub fn switch_to(&mut self, active: Arc<Segment>, file: Arc<dyn File>) {
        self.active = active;
        self.file = file;
        self.reserved = 0;
        self.indexed = 0;
        self.settled = None;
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

    /// Whether the last append must be synced before it is acknowledged. This is always true for
    /// `fsync` logs. It is true for a relaxed log if one of its limits on unsynced records is
    /// reached, so a loss of power never takes `flush_messages` acknowledged records from it.
    #[must_use]
    pub fn acknowledges_synced(&self) -> bool {
        let config = self.config.load();
        let unsynced = || u64::try_from(self.log_end() - self.durable_end()).unwrap_or(0);
        match config.durability {
            Durability::Fsync => true,
            Durability::Relaxed => {
                config.flush_ms == Some(0) || unsynced() >= config.flush_messages
            }
        }
    }

    /// The size of all segments in bytes, without those that wait for deletion.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.segments.load().iter().map(|segment| u64::from(segment.extent().size)).sum()
    }

    /// The size in bytes of the segments that begin at these offsets.
    #[must_use]
    pub fn size_of_segments(&self, bases: std::ops::Range<Offset>) -> u64 {
        let segments = self.segments.load();
        segments
            .iter()
            .filter(|it| bases.contains(&it.base))
            .map(|it| u64::from(it.extent().size))
            .sum()
    }

    /// The size in bytes of the segments that a log start of `start` would free.
    #[must_use]
    pub fn size_below(&self, start: Offset) -> u64 {
        let first_kept = self.segments.load().iter().map(|it| it.base).rfind(|base| *base <= start);
        self.size_of_segments(Offset::ZERO..first_kept.unwrap_or_default())
    }

    /// The highest base offset from which the segments have at least `bytes`. Retention by size would keep those.
    #[must_use]
    pub fn start_of_last(&self, bytes: u64) -> Offset {
        let mut size = 0;
        let segments = self.segments.load();
        let first_kept = segments.iter().rfind(|segment| {
            size += u64::from(segment.extent().size);
            size >= bytes
        });
        first_kept.map_or(Offset::ZERO, |segment| segment.base)
    }

    /// The base offset of the active segment.
    #[must_use]
    pub fn active_segment(&self) -> Offset {
        self.segments.load().last().map_or(Offset::ZERO, |segment| segment.base)
    }

    /// Whether a segment is still part of the log.
    pub(crate) fn has_segment(&self, segment: &Arc<Segment>) -> bool {
        let all = self.segments.load();
        let found = all.get(all.partition_point(|other| other.base < segment.base));
        found.is_some_and(|found| Arc::ptr_eq(found, segment))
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
    pub fn fenced(&self) -> Option<&LogError> {
        self.fence.get()
    }

    /// The oldest remembered batch of a producer, if that has this epoch.
    #[must_use]
    pub fn first_batch_of(
        &self,
        id: records::ProducerId,
        epoch: records::ProducerEpoch,
    ) -> Option<crate::producers::ProducedBatch> {
        self.writer.lock().producers.first_batch_of(id, epoch)
    }

    /// All producers the log knows.
    #[must_use]
    pub fn active_producers(&self) -> Vec<ProducerEntry> {
        self.writer.lock().producers.entries()
    }

    /// Whether a producer has ended a transaction, as far as the log remembers. If so, some offsets are markers.
    #[must_use]
    pub fn has_ended_transactions(&self) -> bool {
        self.transactions.has_expired_markers.load(Ordering::Acquire)
            || self.writer.lock().producers.has_ended_transactions()
    }

    /// Whether the log has the state of this producer.
    #[must_use]
    pub fn knows_producer(&self, id: records::ProducerId) -> bool {
        self.writer.lock().producers.knows(id)
    }

    /// Forgets producers that have not written for longer than the expiration time.
    pub fn expire_producers(&self) {
        let after = self.config.load().producer_id_expiration_ms;
        let now = self.env.clock.wall_ms();
        let mut writer = self.writer.lock();
        if writer.producers.has_ended_transactions() {
            self.transactions.has_expired_markers.store(true, Ordering::Release);
        }
        writer.producers.expire(now, after);
    }

    /// The oldest leader epoch that the log knows.
    #[must_use]
    pub fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.read().oldest()
    }

    /// The newest leader epoch.
    #[must_use]
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.newest()
    }

    /// The leader epoch of the record at `offset`.
    #[must_use]
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.read().of(offset)
    }

    /// The greatest epoch that is not above `epoch`, and its end offset. Returns `None` if `epoch`
    /// is newer than all known epochs, or if there are none.
    #[must_use]
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.epochs.read().end_of(epoch, self.log_end())
    }

    /// Starts a leader epoch at the log end. The new leader calls this even if it never appends a
    /// record. An epoch without records is not written to disk and is forgotten when the log is
    /// closed. That is fine, because whoever opens the log again starts a new epoch there anyway.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.check_open()?;
        writer.producers.enter_era(epoch);
        self.epochs.assign(epoch, self.log_end());
        Ok(())
    }

    /// The log start, recovery point and durable end, which a restart needs.
    pub(crate) fn marks(&self) -> Marks {
        // A truncation may be lowering both, the durable end first.
        let synced_end = self.synced_end();
        let durable_end = self.durable_end();
        let recovery_point = synced_end.min(durable_end);
        Marks { log_start: self.log_start(), recovery_point, durable_end }
    }

    /// The log's entry for the catalogue.
    pub(crate) fn listed(&self, rest: Option<CleanClose>) -> CatalogueEntry {
        let index = self.indexed.load(Ordering::Acquire);
        let index = (index & INDEXED != 0).then(|| u32::try_from(index & !INDEXED).unwrap_or(0));
        // Read the marks before the epochs. Then the list contains the epochs of all records before
        // the recovery point.
        let marks = self.marks();
        let epochs_to = marks.recovery_point;
        let epochs = Some(self.epochs.read().listed(epochs_to));
        let is_damaged = self.quarantine.load().is_some();
        CatalogueEntry { marks, rest, index, epochs, epochs_to, is_damaged }
    }

    /// Sets the checksum of the active segment's durable index files. `None` if there are none.
    pub(crate) fn set_indexed(&self, checksum: Option<u32>) {
        self.indexed.store(indexed_of(checksum), Ordering::Release);
    }

    /// Whether the log must stay open: it was used since the last call, or has work to do such as retention. Clears the mark of use.
    pub(crate) fn is_in_use(&self) -> bool {
        self.used.swap(0, Ordering::AcqRel) > 0
            || !self.doomed.lock().is_empty()
            || self.compaction.is_running()
            || self.awaits_indexing()
            // Only an open log reports that a transaction holds its readers back.
            || self.first_open_transaction().is_some()
            || self.has_deletable()
    }

    /// Whether the log was closed or deleted. It has to be opened again before it can be used.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the log as used, so that it is not closed as idle.
    pub fn touch(&self) {
        let now = self.handles.now();
        if self.used.load(Ordering::Relaxed) != now {
            self.used.store(now, Ordering::Relaxed);
        }
    }

    /// Closes the log and deletes its partition directory. The directory is renamed first, so that
    /// anyone who opens the partition again immediately finds it gone.
    pub fn delete(&self) -> Result<(), LogError> {
        self.close_for_deletion();
        if let Some(joined) = &self.journal {
            joined.forget(Offset::MAX)?;
        }

        let doomed = rename_for_deletion(&self.env, &self.dir)?;
        self.note_moved_to(&doomed);
        if let Some(parent) = self.dir.parent() {
            files::sync_dir(&*self.env.disk, parent)?;
        }

        let removed = self.env.disk.remove_dir_all(&doomed);
        removed.map_err(|error| LogError::io(&doomed, "remove", error))
    }

    /// Closes a log that is about to be deleted.
    pub(crate) fn close_for_deletion(&self) {
        let _one_at_a_time = self.syncing.lock();
        let _writer = self.writer.lock();
        self.closed.store(true, Ordering::Release);
        self.deleted.store(true, Ordering::Release);
    }

    /// Updates the paths after the partition directory of a deleted log was renamed. Otherwise a
    /// remaining reader could open a file of a new topic that has the old name.
    pub(crate) fn note_moved_to(&self, dir: &Path) {
        for segment in self.segments.load().iter() {
            segment.note_moved_to(dir);
        }
        let doomed = self.doomed.lock();
        doomed.iter().flat_map(|doomed| &doomed.segments).for_each(|(it, _)| it.note_moved_to(dir));
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    /// Tells the listener that the log was closed because it was idle.
    pub(crate) fn notify_rested(&self) {
        let listener = self.listener.lock().as_ref().and_then(Weak::upgrade);
        if let Some(listener) = listener {
            listener.rested(self);
        }
    }

    fn check_fence(&self) -> Result<(), LogError> {
        error::check_fence(&self.fence)
    }

    pub(crate) fn check_open(&self) -> Result<(), LogError> {
        self.check_fence()?;
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        Ok(())
    }

    /// Fences the log if `result` is an error.
    pub(crate) fn fencing<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(error) = &result
            && self.fence.set(error.clone()).is_ok()
        {
            tracing::error!(
                log = %self.dir.display(), %error,
                "a write or sync failed, so nothing more is written to this log directory; check the \
                 disk, then restart"
            );
        }
        result
    }

    /// Like [`Log::fencing`], but does not fence if the disk is full or there are too many open
    /// files. For operations that can be repeated as a whole later.
    pub(crate) fn fenced_unless_passing<T>(
        &self,
        result: Result<T, LogError>,
    ) -> Result<T, LogError> {
        match result {
            Err(error) if error.is_full() => {
                self.report_full(&error);
                Err(error)
            }
            Err(error) if error.is_too_many_open() => Err(error),
            other => self.fencing(other),
        }
    }

    /// Whether the disk has space for `bytes` from a coordinator. What a coordinator writes on behalf of a client (`for_client`) may
    /// not use the reserve.
    #[must_use]
    pub fn has_room(&self, bytes: u64, for_client: bool) -> bool {
        self.room
            .as_ref()
            .is_none_or(|room| !(for_client && room.is_full()) && room.has_own_room(bytes))
    }

    /// Reports that a write failed because the disk was full.
    pub(crate) fn report_full(&self, error: &LogError) {
        if let Some(room) = &self.room {
            room.note_exhausted(error);
        }
    }

    /// Makes the log start and the recovery point durable in the journal.
    pub(crate) fn persist_marks(&self) -> Result<(), LogError> {
        match &self.journal {
            Some(joined) => self.fenced_unless_passing(joined.mark(self.marks())),
            None => Ok(()),
        }
    }
}

/// Renames a partition directory to mark it for deletion.
pub(crate) fn rename_for_deletion(env: &Env, dir: &Path) -> Result<PathBuf, LogError> {
    let name = dir.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
    let unique = Uuid::from_bytes(env.random.id()).simple();
    let unique = unique.to_string();
    let doomed = dir.with_file_name(names::moved_dir(&name, &unique, names::DELETED_DIR));
    env.disk.rename(dir, &doomed).map_err(|error| LogError::io(dir, "rename", error))?;
    Ok(doomed)
}

/// Is told how far a log is durable.
pub trait DurableListener: Send + Sync {
    /// Everything before `end` is durable.
    fn durable(&self, end: Offset);
    /// The log could not be synced and is fenced. Nothing more will become durable.
    fn failed(&self, error: &LogError);
    /// The log was closed because nobody used it for a while. Its offsets are final.
    fn rested(&self, _log: &Log) {}
}

#[cfg(test)]
mod tests;
