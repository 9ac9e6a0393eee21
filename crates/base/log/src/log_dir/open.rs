//! Opens a log directory at startup: locks it, reads the catalogue and replays the journal.
//!
//! No log is opened here. Each is recovered when [`LogDir::open_log`] first asks for it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};

use env::disk::DirEntry;
use env::{Disk, Env};
use parking_lot::{Condvar, Mutex};
use records::Offset;

use super::deleted::DeletedPartitions;
use super::identity::{Claim, LogDirError};
use super::watermarks::Watermarks;
use super::{LogDir, Logs, Unwritten, checksum, in_use, permissions, rebuild};
use crate::catalogue::{Catalogue, Key};
use crate::error::LogError;
use crate::files;
use crate::journal::{self, Journal, JournalConfig};
use crate::names::{self, CATALOGUE};
use crate::room::FreeSpace;

/// The maximum size of the catalogue: enough for a few million partitions with long names.
const CATALOGUE_MAX: u64 = 512 << 20;

impl LogDir {
    /// Whether the directory, which need not be open, is known to hold no records: it has neither a journal nor a partition's directory.
    #[must_use]
    pub fn holds_no_records(disk: &dyn Disk, path: &Path) -> bool {
        let may_hold_records = |entry: &DirEntry| {
            entry.name == journal::DIR_NAME || (entry.is_dir && entry.name.contains('-'))
        };
        disk.read_dir(path).is_ok_and(|entries| !entries.iter().any(may_hold_records))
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

        let entries = disk.read_dir(path).map_err(|error| LogError::io(path, "list", error))?;
        permissions::restrict(disk, path, &entries);
        let deleted = DeletedPartitions::find_interrupted(path, entries);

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
        let has_replayed = replayed.entries > 0 || !replayed.damage.is_empty();
        let is_done = has_replayed && !replayed.unsynced;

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

        dir.raise_durable_ends(replayed.durable_ends);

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

    /// Tells the catalogue how far partitions are known to have been durable, so that their
    /// recovery takes nothing below that for a torn write.
    fn raise_durable_ends(&self, ends: BTreeMap<Key, Offset>) {
        // A new partition whose appends have all bypassed the journal has only its directory.
        let is_listed = |key: &Key| self.logs.lock().catalogue.get(*key).is_some();
        if !ends.keys().all(is_listed) {
            for (topic_id, dir) in self.unlisted_dirs() {
                let name = dir.file_name().unwrap_or_default().to_string_lossy();
                if let Some((topic, partition)) = names::parse_partition_dir(&name)
                    && ends.contains_key(&(topic_id, partition))
                {
                    self.logs.lock().catalogue.entry((topic_id, partition), topic);
                }
            }
        }

        let mut logs = self.logs.lock();
        for (key, end) in ends {
            if let Some(listed) = logs.catalogue.get_mut(key)
                && end > listed.marks.durable_end
            {
                listed.marks.durable_end = end;
                listed.rest = None;
            }
        }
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
