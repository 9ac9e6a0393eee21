//! A log directory: the directory that holds all partitions on one disk.
//!
//! Owns everything that the logs share: the lock against a second process, the identity of the
//! directory, the journal, and the catalogue of partitions. A directory that does not belong to
//! Walser is refused before anything in it is changed.
//!
//! A partition has an open [`Log`] while it is in use. A log that was idle for a while is closed,
//! and its partition is then *at rest*: only its entry in the catalogue remains, and the log is
//! opened again on demand. A partition that was never written to has no directory.
//!
//! Checkpoints write the catalogue from the current state of the logs. A recovery point in the file
//! is never above what was synced, because it is read after the log's sync, and a truncation
//! records the lower one in the journal first.
//!
//! Lock order: `written` (one writer of the catalogue), then `logs`. Never call a blocking method
//! of a log while holding `logs`. A key in `busy` belongs to whoever put it there, and others wait
//! for it.

mod adopt;
pub(crate) mod close;
mod delete;
mod deleted;
pub(crate) mod identity;
mod in_use;
mod open;
mod permissions;
mod rebuild;
mod replaced;
pub(crate) mod resting;
pub(crate) mod transfer;
mod unwritten;
mod upkeep;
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
use self::identity::Identity;
use self::watermarks::{FILE, Watermarks};
use crate::catalogue::{Catalogue, CatalogueEntry, CleanClose, Key};
use crate::config::LogConfig;
use crate::error::{self, LogError};
use crate::files;
use crate::handles::Handles;
use crate::journal::Journal;
use crate::journal::joined::JournalHandle;
use crate::log::Log;
use crate::log::suspects::Suspects;
use crate::names;
use crate::names::CATALOGUE;
use crate::recovery::OpenState;
use crate::room::FreeSpace;

/// When too many logs are open, the maximum divided by `CLOSED_PART` are closed at once, but at least `CLOSED_MIN`. One sync serves all
/// of them.
const CLOSED_PART: usize = 16;
const CLOSED_MIN: usize = 64;

/// The partitions of a log directory: the open logs with their topic names, and the catalogue for all others.
#[derive(Debug, Default)]
struct Logs {
    open: BTreeMap<Key, (String, Arc<Log>)>,
    /// Partitions whose logs are being opened or closed.
    busy: BTreeSet<Key>,
    /// The number of groups of logs that are being closed at the moment.
    closing: usize,
    /// The entries of partitions whose logs are not open.
    catalogue: Catalogue,
    /// The log directory is closed or closing, and no more logs are opened.
    closed: bool,
}

/// An open log directory.
pub struct LogDir {
    env: Env,
    path: PathBuf,
    identity: Identity,
    clean: bool,
    journal: Arc<Journal>,
    fence: Arc<OnceLock<LogError>>,
    /// Records from the journal were written into segments at startup, and the segments are not
    /// synced yet.
    unsynced: AtomicBool,
    /// Partitions with records that are still only in the journal.
    unwritten: Mutex<Unwritten>,
    /// The checksum of the catalogue that was last written.
    written: Mutex<Option<Vec<u8>>>,
    /// The size of that catalogue.
    catalogue_len: AtomicUsize,
    /// The content of the file with the high watermarks. `saving_watermarks` is locked before it, and is held while the file is
    /// written.
    watermarks: Mutex<Watermarks>,
    saving_watermarks: Mutex<()>,
    room: Arc<FreeSpace>,
    /// Segments that need to be examined for damage.
    suspects: Arc<Suspects>,
    logs: Mutex<Logs>,
    busy_changed: Condvar,
    deleted: DeletedPartitions,
    handles: Arc<Handles>,
    /// Released when the log directory is closed.
    lock: Mutex<Option<Lock>>,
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
    pub fn identity(&self) -> &Identity {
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
        self.clean
    }

    /// The failure that fenced the log directory, if there was one. Nothing has been written since.
    #[must_use]
    pub fn fenced(&self) -> Option<&LogError> {
        self.fence.get()
    }

    /// Opens or creates the log of a partition. If the log is already open, returns it. If another
    /// topic's partition directory has the same name, moves that directory aside.
    pub fn open_log(
        &self,
        topic: &str,
        partition: i32,
        topic_id: Uuid,
        config: impl Into<Arc<LogConfig>>,
    ) -> Result<Arc<Log>, LogError> {
        let key: Key = (topic_id, partition);
        {
            let mut logs = self.logs.lock();
            // While logs are being closed to free descriptors, wait before opening another. Otherwise other threads would use up all
            // descriptors while one waits for the sync of the closing logs.
            let awaits_room = |logs: &Logs| {
                logs.closing > 0 && self.is_crowded(logs) && !logs.open.contains_key(&key)
            };
            while logs.busy.contains(&key) || awaits_room(&logs) {
                self.busy_changed.wait(&mut logs);
            }

            if logs.closed {
                return Err(LogError::Closed);
            }

            if let Some((_, log)) = logs.open.get(&key) {
                if !log.is_closed() {
                    log.touch();
                    return Ok(log.clone());
                }
                let log = log.clone();
                logs.busy.insert(key);
                drop(logs);
                self.retire(&[(key, log)]);
            } else {
                logs.busy.insert(key);
            }
        }

        let opened = self.ensure_written(key).and_then(|()| {
            let listed = self.logs.lock().catalogue.get(key).cloned();
            self.open_new(topic, key, config.into(), listed)
        });
        let crowded = {
            let mut logs = self.logs.lock();
            logs.busy.remove(&key);
            if let Ok(log) = &opened {
                logs.catalogue.remove(key);
                logs.open.insert(key, (topic.to_owned(), log.clone()));
            }
            self.is_crowded(&logs)
        };

        self.busy_changed.notify_all();
        if crowded {
            self.rest_least_recently_used(key);
        }
        opened
    }

    /// Whether more logs are open than the limit on open files allows.
    fn is_crowded(&self, logs: &Logs) -> bool {
        logs.open.len() > self.handles.open_max(&*self.env.disk)
    }

    /// Opens a partition's log with the state from its catalogue entry. If the directory belongs to another topic whose log is not
    /// open, moves it aside and starts an empty log.
    fn open_new(
        &self,
        topic: &str,
        key: Key,
        config: Arc<LogConfig>,
        listed: Option<CatalogueEntry>,
    ) -> Result<Arc<Log>, LogError> {
        let dir = self.path.join(names::partition_dir(topic, key.1));
        let listed = listed.unwrap_or_default();
        self.handles.count_opening();
        let state = || OpenState {
            clean: listed.rest.is_some(),
            rest: listed.rest,
            marks: listed.marks,
            index: listed.index,
            epochs: listed.epochs.clone(),
            epochs_to: listed.epochs_to,
            is_damaged: listed.is_damaged,
            journal: Some(JournalHandle {
                journal: self.journal.clone(),
                member: self.journal.member(topic, key.1, key.0),
            }),
            fence: self.fence.clone(),
            room: Some(self.room.clone()),
            suspects: Some(self.suspects.clone()),
            handles: self.handles.clone(),
        };

        let opened = Log::open_with(&self.env, &dir, key.0, config.clone(), state());
        let opened = match opened {
            // A crash interrupted the deletion of an earlier topic, or the metadata is wrong.
            Err(LogError::TopicIdMismatch { found, .. }) if !self.is_open((found, key.1)) => {
                let aside = self.set_aside(&dir, (found, key.1))?;
                tracing::error!(
                    topic, partition = key.1, of = names::id_text(found),
                    moved_to = %aside.display(),
                    "the partition directory belonged to another topic and was moved aside, so the \
                     partition is empty now; if no topic of this name was deleted, its \
                     partition.metadata is damaged and the moved directory holds the records; \
                     otherwise delete it"
                );
                Log::open_with(&self.env, &dir, key.0, config, state())
            }
            opened => opened,
        };
        opened.map(Arc::new)
    }

    fn is_open(&self, key: Key) -> bool {
        let logs = self.logs.lock();
        logs.busy.contains(&key) || logs.open.get(&key).is_some_and(|(_, log)| !log.is_closed())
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
        self.logs.lock().open.values().map(|(_, log)| log.clone()).collect()
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.env.disk
    }

    fn open_by_key(&self) -> Vec<(Key, Arc<Log>)> {
        self.logs.lock().open.iter().map(|(key, (_, log))| (*key, log.clone())).collect()
    }

    /// Moves a partition directory aside, so that another topic of the same name can use the name.
    /// Nothing in it is deleted or read again.
    fn set_aside(&self, dir: &Path, of: Key) -> Result<PathBuf, LogError> {
        let disk = &*self.env.disk;
        let name = dir.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
        let unique = names::id_text(Uuid::from_bytes(self.env.random.id()));
        let aside = self.path.join(names::moved_dir(&name, &unique, names::STRAY_DIR));
        self.journal.forget(&[of], Offset::MAX)?;
        disk.rename(dir, &aside).map_err(|error| LogError::io(dir, "rename", error))?;
        files::sync_dir(disk, &self.path)?;
        self.logs.lock().catalogue.remove(of);
        Ok(aside)
    }

    /// Makes everything durable that was added to the journal so far.
    pub(crate) fn commit(&self) -> Result<(), LogError> {
        self.journal.commit()
    }

    /// The time that the quickest of the last few commits took.
    pub(crate) fn commit_time(&self) -> std::time::Duration {
        self.journal.commit_time()
    }

    /// The first step of a commit, so that tests can have several under way. Returns `None` if none can begin now.
    #[cfg(feature = "test-support")]
    pub fn begin_commit(&self) -> Result<Option<crate::journal::group::Commit>, LogError> {
        self.journal.begin_commit()
    }

    /// Writes and syncs the entry of a commit, and raises the durable ends of all logs as far as that allows.
    #[cfg(feature = "test-support")]
    pub fn finish_commit(&self, commit: crate::journal::group::Commit) -> Result<(), LogError> {
        self.journal.finish_commit(commit)?;
        for log in self.open_logs().iter() {
            _ = log.take_committed();
        }
        Ok(())
    }

    /// Whether the next commit has to wait until a part of the journal is filled with zeros.
    #[cfg(feature = "test-support")]
    #[must_use]
    pub fn waits_for_filling(&self) -> bool {
        self.journal.waits_for_filling()
    }

    /// The first step of [`LogDir::fill_journal_ahead`], so that tests can commit before the
    /// second. Returns `None` if there is nothing to fill at the moment.
    #[cfg(feature = "test-support")]
    pub fn begin_filling(&self) -> Result<Option<crate::journal::ring::Gap>, LogError> {
        self.journal.begin_filling()
    }

    /// The second step of [`LogDir::fill_journal_ahead`], after the disk has written the zeros.
    /// Returns whether the part is filled.
    #[cfg(feature = "test-support")]
    pub fn end_filling(&self, filled: crate::journal::ring::Filled) -> Result<bool, LogError> {
        self.journal.end_filling(filled)
    }

    /// The number of open logs.
    pub(crate) fn open_count(&self) -> usize {
        self.logs.lock().open.len()
    }

    /// The size of the catalogue, which every checkpoint writes.
    pub(crate) fn catalogue_len(&self) -> usize {
        self.catalogue_len.load(Ordering::Relaxed)
    }

    /// Moves closed logs from the list of open logs to the catalogue.
    fn retire(&self, closed: &[(Key, Arc<Log>)]) {
        let rests: Vec<Option<CleanClose>> = closed.iter().map(|(_, log)| log.rest()).collect();
        let mut logs = self.logs.lock();
        for ((key, log), rest) in closed.iter().zip(rests) {
            let Some((topic, _)) = logs.open.remove(key) else { continue };
            if !log.is_deleted() {
                *logs.catalogue.entry(*key, &topic) = log.listed(rest);
            }
        }
    }

    /// Refuses to write after a failure, because nobody knows what is on the disk.
    fn check_fence(&self) -> Result<(), LogError> {
        error::check_fence(&self.fence)
    }

    /// Writes the catalogue, unless the file is already up to date. The catalogue covers the marks
    /// of all journal entries before `next`. If `is_done`, it covers everything in these entries,
    /// and they are no longer needed.
    fn write_catalogue(&self, next: u64, is_done: bool) -> Result<(), LogError> {
        self.check_fence()?;
        let mut written = self.written.lock();
        let mut catalogue = {
            let logs = self.logs.lock();
            let mut catalogue = logs.catalogue.clone();
            for (key, (topic, log)) in &logs.open {
                if !log.is_deleted() {
                    *catalogue.entry(*key, topic) = log.listed(None);
                }
            }
            catalogue
        };

        catalogue.marks_from = catalogue.marks_from.max(next);
        if is_done {
            catalogue.journal_start = catalogue.journal_start.max(next);
        }

        let bytes = catalogue.encode();
        self.catalogue_len.store(bytes.len(), Ordering::Relaxed);
        let checksum = checksum(&bytes);
        if *written != checksum {
            *written = None;
            files::replace(&*self.env.disk, &self.path.join(CATALOGUE), &bytes)?;
            *written = checksum;
        }

        self.logs.lock().catalogue.journal_start = catalogue.journal_start;
        self.journal.release(catalogue.journal_start);
        Ok(())
    }
}

/// The part of the file that identifies its content.
fn checksum(file: &[u8]) -> Option<Vec<u8>> {
    file.get(..8).map(<[u8]>::to_vec)
}

/// The partitions whose records are only in the journal, because the disk was full at the start. Locked while the records are copied
/// into the segments. Lock this before `logs`.
#[derive(Debug, Default)]
struct Unwritten {
    pub partitions: BTreeSet<Key>,
    /// The free space when the records last did not fit. The journal is not read again until there
    /// is more.
    space_before: u64,
}

impl Unwritten {
    pub fn of(partitions: BTreeSet<Key>) -> Unwritten {
        Unwritten { partitions, space_before: 0 }
    }
}

impl LogDir {
    /// The broker epoch of the last process that saved high watermarks here.
    #[must_use]
    pub fn last_run(&self) -> Option<i64> {
        self.watermarks.lock().run
    }

    /// The high watermark that was last saved for a partition.
    #[must_use]
    pub fn saved_high_watermark(&self, topic_id: Uuid, partition: i32) -> Offset {
        self.watermarks.lock().offsets.get(&(topic_id, partition)).copied().unwrap_or_default()
    }

    /// Applies `change` to the saved high watermarks, and writes the file durably if they differ afterwards. Other callers wait
    /// meanwhile, so a value that `change` reads never replaces a newer one.
    pub fn save_high_watermarks(
        &self,
        change: impl FnOnce(&mut Watermarks),
    ) -> Result<(), LogError> {
        let _one_at_a_time = self.saving_watermarks.lock();
        let mut next = self.watermarks.lock().clone();
        change(&mut next);
        if next != *self.watermarks.lock() {
            self.check_fence()?;
            files::replace(&*self.env.disk, &self.path.join(FILE), &next.encode())?;
            *self.watermarks.lock() = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
