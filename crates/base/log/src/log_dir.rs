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
mod rebuild;
pub(crate) mod resting;
pub(crate) mod transfer;
mod unwritten;
mod upkeep;
pub(crate) mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use env::disk::Lock;
use env::{Disk, Env};
use parking_lot::{Condvar, Mutex};
use records::Offset;
use uuid::Uuid;

use self::deleted::DeletedPartitions;
use self::identity::{Claim, Identity, LogDirError};
use self::watermarks::{FILE, Watermarks};
use crate::catalogue::{Catalogue, CatalogueEntry, CleanClose, Key};
use crate::config::LogConfig;
use crate::error::{self, LogError};
use crate::files;
use crate::handles::Handles;
use crate::journal::joined::JournalHandle;
use crate::journal::{Journal, JournalConfig};
use crate::log::Log;
use crate::log::suspects::Suspects;
use crate::names;
use crate::names::CATALOGUE;
use crate::recovery::OpenState;
use crate::room::FreeSpace;

/// The maximum size of the catalogue: enough for a few million partitions with long names.
const CATALOGUE_MAX: u64 = 512 << 20;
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

    /// Opens a log directory. Initializes it if it is empty or missing, with a random cluster id.
    pub fn open(env: &Env, path: &Path, node_id: i32) -> Result<LogDir, LogDirError> {
        LogDir::open_in_cluster(env, path, node_id, None)
    }

    /// Opens the log directory of a node whose cluster id is already known.
    pub fn open_in_cluster(
        env: &Env,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
    ) -> Result<LogDir, LogDirError> {
        LogDir::open_with(env, path, node_id, cluster_id, JournalConfig::default())
    }

    /// Like [`LogDir::open_in_cluster`], with a configured journal.
    pub fn open_with(
        env: &Env,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
        journal: JournalConfig,
    ) -> Result<LogDir, LogDirError> {
        let claim = Claim::take(env, path, node_id, cluster_id, None)?;
        LogDir::open_claimed(env, path, claim, journal)
    }

    /// Opens a log directory that this process has locked. Reads the catalogue, replays the journal, and rebuilds the catalogue if it
    /// is missing. The logs themselves are recovered later, when they are opened.
    pub fn open_claimed(
        env: &Env,
        path: &Path,
        claim: Claim,
        journal: JournalConfig,
    ) -> Result<LogDir, LogDirError> {
        let disk = &*env.disk;
        disk.watch(path).map_err(|error| LogError::io(path, "open", error))?;
        let Claim { identity, is_new, lock } = claim;
        let (mut catalogue, written) = read_catalogue(disk, path)?;
        let room = Arc::new(FreeSpace::new(env, path.to_owned()));
        room.give_up_ballast();

        let has_crashed = in_use::mark(disk, path)?;
        // The catalogue may have been replaced just before a crash. Make that durable before
        // relying on it.
        files::sync_dir(disk, path)?;

        let deleted = DeletedPartitions::find_interrupted(disk, path)?;
        let fence = Arc::new(OnceLock::new());
        // A new directory gets a catalogue below, so only earlier releases leave one without.
        let is_missing = written.is_none();
        if is_missing {
            catalogue.journal_start = Journal::first_safe_entry(disk, path, identity.directory_id)?;
        }

        let (journal, replayed) = Journal::open(
            env,
            path,
            identity.directory_id,
            journal,
            fence.clone(),
            room.clone(),
            &mut catalogue,
        )?;

        replayed.report(path);
        if is_missing {
            rebuild::rebuild(disk, path, &mut catalogue)?;
        }
        if has_crashed {
            in_use::find_reopened(disk, path, &mut catalogue);
        }

        let clean = !is_new
            && !has_crashed
            && replayed.entries == 0
            && catalogue.iter().all(|(_, _, listed)| listed.rest.is_some());
        let start = catalogue.journal_start;
        let is_done = replayed.entries > 0 && !replayed.unsynced;

        // The numbers of lost entries will be used again, and the marks in the new entries must
        // count.
        let is_ahead = catalogue.marks_from > journal.next_entry();
        catalogue.marks_from = start;
        // A rebuilt catalogue is newer than all marks in the journal.
        let next = if is_missing { journal.next_entry() } else { start };
        let dir = LogDir {
            env: env.clone(),
            path: path.to_owned(),
            identity,
            clean,
            journal: Arc::new(journal),
            fence,
            room,
            suspects: Arc::default(),
            unsynced: AtomicBool::new(replayed.unsynced),
            unwritten: Mutex::new(Unwritten::of(replayed.unwritten)),
            written: Mutex::new(written),
            catalogue_len: AtomicUsize::new(0),
            watermarks: Mutex::new(Watermarks::read(disk, path)),
            saving_watermarks: Mutex::default(),
            logs: Mutex::new(Logs { catalogue, ..Logs::default() }),
            busy_changed: Condvar::new(),
            deleted,
            handles: Arc::default(),
            lock: Mutex::new(Some(lock)),
        };

        if is_done || is_ahead || is_missing {
            // The journal's content is in the segments now. Record that in the catalogue, so that
            // the journal can start anew.
            match dir.write_catalogue(next, is_done) {
                // The next checkpoint will do it. If there is a restart first, it reads the same
                // journal again.
                Err(error) if error.is_full() => dir.room.note_exhausted(&error),
                written => written?,
            }
        }
        Ok(dir)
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

/// Reads the catalogue and its checksum.
fn read_catalogue(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(Catalogue, Option<Vec<u8>>), LogDirError> {
    let path = path.join(CATALOGUE);
    let bytes = match disk.read(&path, CATALOGUE_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok((Catalogue::default(), None));
        }
        Err(error) => return Err(LogError::io(&path, "read", error).into()),
    };
    Catalogue::decode(&bytes).map(|catalogue| (catalogue, checksum(&bytes))).map_err(|what| {
        LogDirError::Damaged {
            path,
            what: format!("{what}; remove the file, and the next start rebuilds it"),
        }
    })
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
