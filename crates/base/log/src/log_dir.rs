//! A log directory: the directory that holds all partitions on one disk.
//!
//! Owns everything that the logs share: the lock against a second process, the identity of the
//! directory, the journal, and the catalogue of partitions. A directory that does not belong to
//! Walser is rejected before anything in it is changed.
//!
//! A partition has an open [`Log`] while it is in use. A log that was idle for a while is closed:
//! only its entry in the catalogue remains, and the log is opened again on demand. A partition that
//! was never written to has no directory.
//!
//! Checkpoints write the catalogue from the current state of the logs. A recovery point in the file
//! is never above what was synced, because it is read after the log's sync, and a truncation
//! records the lower one in the journal first.
//!
//! Lock order: `catalogue_checksum` (one writer of the catalogue), then `logs`. Never call a
//! blocking method of a log while holding `logs`. A key in `in_transition` belongs to whoever put
//! it there, and others wait for it.

mod adopt;
pub(crate) mod close;
pub(crate) mod closed_logs;
mod delete;
mod deleted;
pub(crate) mod identity;
mod in_use;
mod maintenance;
mod open;
mod permissions;
mod rebuild;
mod replaced;
pub(crate) mod transfer;
mod unwritten;
pub(crate) mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use env::disk::Lock;
use env::{Disk, Env};
use parking_lot::{Condvar, Mutex};
use records::Offset;
use uuid::Uuid;

use self::deleted::DeletedPartitions;
use self::identity::LogDirIdentity;
use self::watermarks::{HighWatermarks, WATERMARKS_FILE};
use crate::catalogue::{Catalogue, CatalogueEntry, CleanClose, TopicIdPartition};
use crate::config::LogConfig;
use crate::error::{self, LogError};
use crate::files;
use crate::free_space::FreeSpace;
use crate::handles::FileHandleBudget;
use crate::journal::Journal;
use crate::journal::handle::JournalHandle;
use crate::log::Log;
use crate::log::suspects::SuspectSegments;
use crate::names;
use crate::names::CATALOGUE;
use crate::recovery::OpenState;
use crate::resume::file::{NewPoints, ResumePointFile};

/// When too many logs are open, the maximum divided by `EVICTION_DIVISOR` are closed at once, but
/// at least `EVICTION_BATCH_MIN`. One sync serves all of them.
const EVICTION_DIVISOR: usize = 16;
const EVICTION_BATCH_MIN: usize = 64;

/// The partitions of a log directory: the open logs with their topic names, and the catalogue for
/// all others.
#[derive(Debug, Default)]
struct LogTable {
    open: BTreeMap<TopicIdPartition, (String, Arc<Log>)>,
    /// Partitions whose logs are being opened or closed.
    in_transition: BTreeSet<TopicIdPartition>,
    /// The number of groups of logs that are being closed at the moment.
    closing_batches: usize,
    /// The entries of partitions whose logs are not open.
    catalogue: Catalogue,
    /// The log directory is closed or closing, and no more logs are opened.
    is_dir_closed: bool,
}

/// An open log directory.
pub struct LogDir {
    env: Env,
    path: PathBuf,
    identity: LogDirIdentity,
    was_clean: bool,
    journal: Arc<Journal>,
    fatal_error: Arc<OnceLock<LogError>>,
    /// Records from the journal were written into segments at startup, and the segments are not
    /// synced yet.
    has_unsynced_replay: AtomicBool,
    /// Partitions with records that are still only in the journal.
    unwritten: Mutex<UnwrittenPartitions>,
    /// The checksum of the catalogue that was last written.
    catalogue_checksum: Mutex<Option<Vec<u8>>>,
    /// The size of that catalogue.
    catalogue_len: AtomicUsize,
    resume_points: ResumePointFile,
    /// The last checkpoint has met a log whose index files wait for [`LogDir::fill_index_gaps`].
    has_index_gaps: AtomicBool,
    /// The content of the file with the high watermarks. `watermarks_write_lock` is locked before
    /// it, and is held while the file is written.
    watermarks: Mutex<HighWatermarks>,
    watermarks_write_lock: Mutex<()>,
    free_space: Arc<FreeSpace>,
    /// Segments that need to be examined for damage.
    suspect_segments: Arc<SuspectSegments>,
    logs: Mutex<LogTable>,
    transition_ended: Condvar,
    deleted: DeletedPartitions,
    handle_budget: Arc<FileHandleBudget>,
    /// Released when the log directory is closed.
    dir_lock: Mutex<Option<Lock>>,
}

impl std::fmt::Debug for LogDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogDir")
            .field("path", &self.path)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl LogDir {
    /// The environment (clock, disk, randomness) that the log directory runs in.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The identity of the log directory.
    #[must_use]
    pub fn identity(&self) -> &LogDirIdentity {
        &self.identity
    }

    /// The id of the cluster that the log directory belongs to.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    /// The path of the log directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the log directory was closed cleanly the last time.
    #[must_use]
    pub fn was_clean(&self) -> bool {
        self.was_clean
    }

    /// The failure that fenced the log directory, if there was one. Nothing has been written since.
    #[must_use]
    pub fn fatal_error(&self) -> Option<&LogError> {
        self.fatal_error.get()
    }

    /// Opens or creates the log of a partition, and recovers it if necessary. If the log is already
    /// open, returns it. If another topic's partition directory has the same name, moves that
    /// directory aside. Closes the least recently used logs if too many are open.
    pub fn open_log(
        &self,
        topic: &str,
        partition: i32,
        topic_id: Uuid,
        config: impl Into<Arc<LogConfig>>,
    ) -> Result<Arc<Log>, LogError> {
        let key: TopicIdPartition = (topic_id, partition);
        {
            let mut logs = self.logs.lock();
            // While logs are being closed to free descriptors, wait before opening another.
            // Otherwise other threads would use up all descriptors while one waits for the sync of
            // the closing logs.
            let must_wait_for_descriptors = |logs: &LogTable| {
                logs.closing_batches > 0
                    && self.has_too_many_open(logs)
                    && !logs.open.contains_key(&key)
            };
            while logs.in_transition.contains(&key) || must_wait_for_descriptors(&logs) {
                self.transition_ended.wait(&mut logs);
            }

            if logs.is_dir_closed {
                return Err(LogError::Closed);
            }

            if let Some((_, log)) = logs.open.get(&key) {
                if !log.is_closed() {
                    log.touch();
                    return Ok(log.clone());
                }
                // The log was closed but is still listed as open. Move its state to the catalogue,
                // and open it again from there.
                let log = log.clone();
                logs.in_transition.insert(key);
                drop(logs);
                self.move_to_catalogue(&[(key, log)]);
            } else {
                logs.in_transition.insert(key);
            }
        }

        let opened = self.ensure_replayed(key).and_then(|()| {
            let entry = self.logs.lock().catalogue.get(key).cloned();
            self.load_log(topic, key, config.into(), entry)
        });
        let is_over_limit = {
            let mut logs = self.logs.lock();
            logs.in_transition.remove(&key);
            if let Ok(log) = &opened {
                logs.catalogue.remove(key);
                logs.open.insert(key, (topic.to_owned(), log.clone()));
            }
            self.has_too_many_open(&logs)
        };

        self.transition_ended.notify_all();
        if is_over_limit {
            self.close_least_recently_used(key);
        }
        opened
    }

    /// Whether more logs are open than the limit on open files allows.
    fn has_too_many_open(&self, logs: &LogTable) -> bool {
        logs.open.len() > self.handle_budget.open_logs_max(&*self.env.disk)
    }

    /// Opens a partition's log with its `entry` from the catalogue, the stored state of all
    /// partitions. A new partition has none. If the directory belongs to another topic whose log is
    /// not open, moves it aside and starts an empty log.
    fn load_log(
        &self,
        topic: &str,
        key: TopicIdPartition,
        config: Arc<LogConfig>,
        entry: Option<CatalogueEntry>,
    ) -> Result<Arc<Log>, LogError> {
        let (topic_id, partition) = key;
        let dir = self.path.join(names::partition_dir(topic, partition));
        let entry = entry.unwrap_or_default();
        self.handle_budget.record_log_opened();
        let open_state = || OpenState {
            is_clean: entry.clean_close.is_some(),
            clean_close: entry.clean_close,
            offsets: entry.offsets,
            index_checksum: entry.index_checksum,
            resume_point: self.resume_points.get(key),
            epochs: entry.epochs.clone(),
            epochs_valid_end: entry.epochs_valid_end,
            is_damaged: entry.is_damaged,
            journal: Some(JournalHandle {
                journal: self.journal.clone(),
                partition: self.journal.register_partition(topic, partition, topic_id),
            }),
            fatal_error: self.fatal_error.clone(),
            free_space: Some(self.free_space.clone()),
            suspect_segments: Some(self.suspect_segments.clone()),
            handle_budget: self.handle_budget.clone(),
        };

        let opened = Log::open_with(&self.env, &dir, topic_id, config.clone(), open_state());
        let opened = match opened {
            // A crash interrupted the deletion of an earlier topic, or the metadata is wrong.
            Err(LogError::TopicIdMismatch {
                found: other_topic_id,
                ..
            }) if !self.is_open((other_topic_id, partition)) => {
                let stray_dir = self.rename_as_stray(&dir, (other_topic_id, partition))?;
                tracing::error!(
                    topic, partition, of = names::format_id(other_topic_id),
                    moved_to = %stray_dir.display(),
                    "the partition directory belonged to another topic and was moved aside, so the \
                     partition is empty now; if no topic of this name was deleted, its \
                     partition.metadata is damaged and the moved directory holds the records; \
                     otherwise delete it"
                );
                Log::open_with(&self.env, &dir, topic_id, config, open_state())
            }
            opened => opened,
        };
        opened.map(Arc::new)
    }

    fn is_open(&self, key: TopicIdPartition) -> bool {
        let logs = self.logs.lock();
        logs.in_transition.contains(&key)
            || logs.open.get(&key).is_some_and(|(_, log)| !log.is_closed())
    }

    /// The log of a partition, if it is open.
    #[must_use]
    pub fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<Log>> {
        let logs = self.logs.lock();
        let (_, log) = logs.open.get(&(topic_id, partition))?;
        (!log.is_closed()).then(|| log.clone())
    }

    /// All open logs.
    #[must_use]
    pub fn open_logs(&self) -> Vec<Arc<Log>> {
        self.logs
            .lock()
            .open
            .values()
            .map(|(_, log)| log.clone())
            .collect()
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.env.disk
    }

    fn open_logs_with_keys(&self) -> Vec<(TopicIdPartition, Arc<Log>)> {
        self.logs
            .lock()
            .open
            .iter()
            .map(|(key, (_, log))| (*key, log.clone()))
            .collect()
    }

    /// Renames the directory of the partition `key` to end with `-stray`, so that another topic of
    /// the same name can use the name. Returns the new path. Nothing in it is deleted or read
    /// again.
    fn rename_as_stray(&self, dir: &Path, key: TopicIdPartition) -> Result<PathBuf, LogError> {
        let disk = &*self.env.disk;
        let name = dir
            .file_name()
            .map(|name| name.to_string_lossy())
            .unwrap_or_default();
        let unique = names::format_id(Uuid::from_bytes(self.env.random.id()));
        let stray_dir = self
            .path
            .join(names::renamed_dir(&name, &unique, names::STRAY_DIR));
        // First, so that a replay of the write-ahead journal after a crash does not create the
        // directory again.
        self.journal.forget_segments(&[key], Offset::MAX)?;
        disk.rename(dir, &stray_dir)
            .map_err(|error| LogError::io(dir, "rename", error))?;
        files::sync_dir(disk, &self.path)?;
        self.logs.lock().catalogue.remove(key);
        Ok(stray_dir)
    }

    /// Makes everything durable that was added to the journal so far.
    pub(crate) fn commit_journal(&self) -> Result<(), LogError> {
        self.journal.commit()
    }

    /// The time that the quickest of the last few commits took.
    pub(crate) fn commit_time(&self) -> std::time::Duration {
        self.journal.commit_time()
    }

    /// The first step of a commit, so that tests can have several in flight. Returns `None` if none
    /// can begin now.
    #[cfg(feature = "test-support")]
    pub fn begin_commit(&self) -> Result<Option<crate::journal::group::JournalCommit>, LogError> {
        self.journal.begin_commit()
    }

    /// For tests: writes and syncs the journal entry of a commit, and raises the durable ends of
    /// all logs as far as that allows.
    #[cfg(feature = "test-support")]
    pub fn finish_commit(
        &self,
        commit: crate::journal::group::JournalCommit,
    ) -> Result<(), LogError> {
        self.journal.finish_commit(commit)?;
        for log in self.open_logs().iter() {
            _ = log.advance_durable_end();
        }
        Ok(())
    }

    /// Whether the next commit has to wait until a part of the journal is filled with zeros.
    #[cfg(feature = "test-support")]
    #[must_use]
    pub fn waits_for_zero_fill(&self) -> bool {
        self.journal.waits_for_zero_fill()
    }

    /// The first step of [`LogDir::zero_fill_journal`], so that tests can commit before the
    /// second. Returns `None` if there is nothing to fill at the moment.
    #[cfg(feature = "test-support")]
    pub fn begin_zero_fill(&self) -> Result<Option<crate::journal::ring::ZeroFillRange>, LogError> {
        self.journal.begin_zero_fill()
    }

    /// The second step of [`LogDir::zero_fill_journal`], after the disk has written the zeros.
    /// Returns whether the part is filled.
    #[cfg(feature = "test-support")]
    pub fn end_zero_fill(
        &self,
        outcome: crate::journal::ring::ZeroFillOutcome,
    ) -> Result<bool, LogError> {
        self.journal.end_zero_fill(outcome)
    }

    /// The number of open logs.
    pub(crate) fn open_count(&self) -> usize {
        self.logs.lock().open.len()
    }

    /// The size of the catalogue, which every checkpoint writes.
    pub(crate) fn catalogue_len(&self) -> usize {
        self.catalogue_len.load(Ordering::Relaxed)
    }

    /// Removes closed logs from the table of open logs, and stores their state in the in-memory
    /// catalogue, from which they are opened again. Deleted logs get no entry.
    fn move_to_catalogue(&self, closed_logs: &[(TopicIdPartition, Arc<Log>)]) {
        // This may read from the disk, so it comes before the lock.
        let clean_closes: Vec<Option<CleanClose>> = closed_logs
            .iter()
            .map(|(_, log)| log.clean_close_state())
            .collect();
        // If a crash comes before the catalogue has the new recovery points, these do not count.
        self.save_resume_points(take_resume_points(closed_logs));

        let mut logs = self.logs.lock();
        for ((key, log), clean_close) in closed_logs.iter().zip(clean_closes) {
            let Some((topic, _)) = logs.open.remove(key) else {
                continue;
            };
            if !log.is_deleted() {
                *logs.catalogue.entry(*key, &topic) = log.catalogue_entry(clean_close);
            }
        }
    }

    /// Fails if an earlier I/O error has fenced the log directory, because nobody knows what is on
    /// the disk.
    fn ensure_not_fenced(&self) -> Result<(), LogError> {
        error::ensure_not_fenced(&self.fatal_error)
    }

    /// Replaces the catalogue, the file with the state of every partition, unless it is already up
    /// to date. It covers the checkpoint offsets in all write-ahead journal entries before
    /// `next_sequence`. `entries` says whether their records are still needed. The journal may then
    /// reuse the files of entries that are not.
    fn write_catalogue(&self, next_sequence: u64, entries: JournalEntries) -> Result<(), LogError> {
        self.ensure_not_fenced()?;
        let mut stored_checksum = self.catalogue_checksum.lock();
        let resume_points = take_resume_points(&self.open_logs_with_keys());
        let mut catalogue = {
            let logs = self.logs.lock();
            let mut catalogue = logs.catalogue.clone();
            for (key, (topic, log)) in &logs.open {
                if !log.is_deleted() {
                    *catalogue.entry(*key, topic) = log.catalogue_entry(None);
                }
            }
            catalogue
        };

        catalogue.offsets_replay_start = catalogue.offsets_replay_start.max(next_sequence);
        if entries == JournalEntries::Release {
            catalogue.journal_start = catalogue.journal_start.max(next_sequence);
        }

        let bytes = catalogue.encode();
        self.catalogue_len.store(bytes.len(), Ordering::Relaxed);
        let new_checksum = catalogue_checksum_of(&bytes);
        if *stored_checksum != new_checksum {
            // If the write fails, it is unknown which version is on the disk.
            *stored_checksum = None;
            files::replace(&*self.env.disk, &self.path.join(CATALOGUE), &bytes)?;
            *stored_checksum = new_checksum;
        }

        self.logs.lock().catalogue.journal_start = catalogue.journal_start;
        self.journal.release_before(catalogue.journal_start);
        drop(stored_checksum);

        self.save_resume_points(resume_points);
        self.resume_points
            .compact(|key| catalogue.get(key).is_some());
        Ok(())
    }

    fn save_resume_points(&self, points: NewPoints) {
        if self.fatal_error.get().is_none() {
            self.resume_points.save(points);
        }
    }
}

/// Takes the resume points of `logs` that are not saved yet.
fn take_resume_points(logs: &[(TopicIdPartition, Arc<Log>)]) -> NewPoints {
    logs.iter()
        .filter_map(|(key, log)| Some((*key, log.take_resume_point()?)))
        .collect()
}

/// What becomes of the journal entries whose checkpoint offsets a new catalogue covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalEntries {
    /// Some of their records may not be synced in the segments, so a start has to replay them.
    Retain,
    /// All their records are synced in the segments, so their files can be reused.
    Release,
}

/// The part of the file that identifies its content.
fn catalogue_checksum_of(file: &[u8]) -> Option<Vec<u8>> {
    file.get(..8).map(<[u8]>::to_vec)
}

/// The partitions whose records are only in the journal, because the disk was full at the start.
/// Locked while the records are copied into the segments. Lock this before `logs`.
#[derive(Debug, Default)]
struct UnwrittenPartitions {
    pub partitions: BTreeSet<TopicIdPartition>,
    /// The free space when the records last did not fit. The journal is not read again until there
    /// is more.
    free_bytes_at_failure: u64,
}

impl UnwrittenPartitions {
    pub fn new(partitions: BTreeSet<TopicIdPartition>) -> UnwrittenPartitions {
        UnwrittenPartitions {
            partitions,
            free_bytes_at_failure: 0,
        }
    }
}

impl LogDir {
    /// The broker epoch of the last process that saved high watermarks here.
    #[must_use]
    pub fn last_broker_epoch(&self) -> Option<i64> {
        self.watermarks.lock().broker_epoch
    }

    /// The high watermark that was last saved for a partition.
    #[must_use]
    pub fn saved_high_watermark(&self, topic_id: Uuid, partition: i32) -> Offset {
        self.watermarks
            .lock()
            .offsets
            .get(&(topic_id, partition))
            .copied()
            .unwrap_or_default()
    }

    /// Applies `update` to the saved high watermarks, and writes the file durably if they differ
    /// afterwards. Other callers wait meanwhile, so a value that `update` reads never replaces a
    /// newer one.
    pub fn save_high_watermarks(
        &self,
        update: impl FnOnce(&mut HighWatermarks),
    ) -> Result<(), LogError> {
        let _guard = self.watermarks_write_lock.lock();
        let mut updated = self.watermarks.lock().clone();
        update(&mut updated);
        if updated != *self.watermarks.lock() {
            self.ensure_not_fenced()?;
            files::replace(
                &*self.env.disk,
                &self.path.join(WATERMARKS_FILE),
                &updated.encode(),
            )?;
            *self.watermarks.lock() = updated;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
