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
use super::identity::{LogDirClaim, LogDirError};
use super::watermarks::HighWatermarks;
use super::{
    JournalEntries, LogDir, LogTable, UnwrittenPartitions, catalogue_checksum_of, in_use,
    permissions, rebuild,
};
use crate::catalogue::{Catalogue, TopicIdPartition};
use crate::error::LogError;
use crate::files;
use crate::free_space::FreeSpace;
use crate::journal::{self, Journal, JournalConfig};
use crate::names::{self, CATALOGUE};
use crate::resume::file::ResumePointFile;

/// The maximum size of the catalogue: enough for a few million partitions with long names.
const CATALOGUE_BYTES_MAX: u64 = 512 << 20;

impl LogDir {
    /// Whether the directory, which need not be open, is known to hold no records: it has neither a
    /// journal nor a partition's directory.
    #[must_use]
    pub fn holds_no_records(disk: &dyn Disk, path: &Path) -> bool {
        let may_hold_records = |entry: &DirEntry| {
            entry.name == journal::DIR_NAME || (entry.is_dir && entry.name.contains('-'))
        };
        disk.read_dir(path)
            .is_ok_and(|entries| !entries.iter().any(may_hold_records))
    }

    /// Opens a log directory. Initializes it if it is empty or missing, with a random cluster id.
    pub fn open(env: &Env, path: &Path, node_id: i32) -> Result<LogDir, LogDirError> {
        LogDir::open_in_cluster(env, path, node_id, None)
    }

    /// Locks and opens a log directory. Initializes it if it is empty or missing. Fails if it
    /// belongs to another node, or to another cluster than `cluster_id`.
    pub fn open_in_cluster(
        env: &Env,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
    ) -> Result<LogDir, LogDirError> {
        LogDir::open_with(env, path, node_id, cluster_id, JournalConfig::default())
    }

    /// Locks and opens a log directory, with the given settings for its write-ahead journal.
    /// Initializes it if it is empty or missing. Fails if it belongs to another node, or to another
    /// cluster than `cluster_id`.
    pub fn open_with(
        env: &Env,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
        journal_config: JournalConfig,
    ) -> Result<LogDir, LogDirError> {
        let claim = LogDirClaim::acquire(env, path, node_id, cluster_id, None)?;
        LogDir::open_claimed(env, path, claim, journal_config)
    }

    /// Opens a log directory that this process has locked. Reads the catalogue (the file with every
    /// partition's state), replays the write-ahead journal into the segments, and rebuilds the
    /// catalogue if it is missing. The logs themselves are recovered later, when they are opened.
    pub fn open_claimed(
        env: &Env,
        path: &Path,
        claim: LogDirClaim,
        journal_config: JournalConfig,
    ) -> Result<LogDir, LogDirError> {
        let disk = &*env.disk;
        disk.watch_write_errors(path)
            .map_err(|error| LogError::io(path, "open", error))?;
        let LogDirClaim {
            identity,
            is_new,
            lock,
        } = claim;
        let (mut catalogue, stored_checksum) = read_catalogue(disk, path)?;
        let free_space = Arc::new(FreeSpace::new(env, path.to_owned()));
        // On a full disk, this frees the few megabytes that the replay needs.
        free_space.release_ballast_if_full();

        let has_crashed = in_use::create_marker(disk, path)?;
        // The catalogue may have been replaced just before a crash. Make that durable before
        // relying on it.
        files::sync_dir(disk, path)?;

        let entries = disk
            .read_dir(path)
            .map_err(|error| LogError::io(path, "list", error))?;
        permissions::make_record_dirs_private(disk, path, &entries);
        let deleted = DeletedPartitions::find_interrupted(path, entries);

        let fatal_error = Arc::new(OnceLock::new());
        // A new directory gets a catalogue below, so only earlier releases leave one without.
        let is_catalogue_missing = stored_checksum.is_none();
        if is_catalogue_missing {
            catalogue.journal_start = Journal::first_safe_entry(disk, path, identity.directory_id)?;
        }

        let (journal, replay_report) = Journal::open(
            env,
            path,
            identity.directory_id,
            journal_config,
            fatal_error.clone(),
            free_space.clone(),
            &mut catalogue,
        )?;

        replay_report.log_summary(path);
        if is_catalogue_missing {
            rebuild::rebuild_catalogue(disk, path, &mut catalogue)?;
        }
        if has_crashed {
            in_use::invalidate_stale_closes(disk, path, &mut catalogue);
        }

        let was_clean = !is_new
            && !has_crashed
            && replay_report.entry_count == 0
            && catalogue
                .iter()
                .all(|(_, _, entry)| entry.clean_close.is_some());
        let journal_start = catalogue.journal_start;
        let has_replayed = replay_report.entry_count > 0 || !replay_report.damage.is_empty();
        let is_replay_synced = has_replayed && !replay_report.needs_sync;

        // The sequence numbers of lost journal entries will be used again, and the checkpoint
        // offsets in the new entries must count.
        let is_catalogue_ahead = catalogue.offsets_replay_start > journal.begin_replay_point();
        catalogue.offsets_replay_start = journal_start;
        // A rebuilt catalogue is newer than all checkpoint offsets in the journal.
        let next_sequence = if is_catalogue_missing {
            journal.begin_replay_point()
        } else {
            journal_start
        };
        let dir = LogDir {
            env: env.clone(),
            path: path.to_owned(),
            identity,
            was_clean,
            journal: Arc::new(journal),
            fatal_error,
            free_space,
            suspect_segments: Arc::default(),
            has_unsynced_replay: AtomicBool::new(replay_report.needs_sync),
            unwritten: Mutex::new(UnwrittenPartitions::new(replay_report.unwritten)),
            catalogue_checksum: Mutex::new(stored_checksum),
            catalogue_len: AtomicUsize::new(0),
            has_index_gaps: AtomicBool::new(false),
            resume_points: ResumePointFile::read(&env.disk, path),
            watermarks: Mutex::new(HighWatermarks::read(disk, path)),
            watermarks_write_lock: Mutex::default(),
            logs: Mutex::new(LogTable {
                catalogue,
                ..LogTable::default()
            }),
            transition_ended: Condvar::new(),
            deleted,
            handle_budget: Arc::default(),
            dir_lock: Mutex::new(Some(lock)),
        };

        dir.raise_durable_ends(replay_report.durable_ends);

        if is_replay_synced || is_catalogue_ahead || is_catalogue_missing {
            // The journal's content is in the segments now. Record that in the catalogue, so that
            // the journal can start anew.
            let journal_entries = if is_replay_synced {
                JournalEntries::Release
            } else {
                JournalEntries::Retain
            };
            match dir.write_catalogue(next_sequence, journal_entries) {
                // The next checkpoint will do it. If there is a restart first, it reads the same
                // journal again.
                Err(error) if error.is_full() => dir.free_space.record_disk_full(&error),
                result => result?,
            }
        }
        Ok(dir)
    }

    /// Raises each partition's durable end in the catalogue, the stored state of all partitions, to
    /// the offset in `ends`. Recovery then takes nothing below that for a torn write. Such a
    /// partition no longer counts as closed cleanly.
    fn raise_durable_ends(&self, ends: BTreeMap<TopicIdPartition, Offset>) {
        // A new partition whose appends have all bypassed the journal has only its directory.
        let is_catalogued = |key: &TopicIdPartition| self.logs.lock().catalogue.get(*key).is_some();
        if !ends.keys().all(is_catalogued) {
            for (topic_id, dir) in self.uncatalogued_dirs() {
                let name = dir.file_name().unwrap_or_default().to_string_lossy();
                if let Some((topic, partition)) = names::parse_partition_dir(&name)
                    && ends.contains_key(&(topic_id, partition))
                {
                    self.logs
                        .lock()
                        .catalogue
                        .entry((topic_id, partition), topic);
                }
            }
        }

        let mut logs = self.logs.lock();
        for (key, end) in ends {
            if let Some(entry) = logs.catalogue.get_mut(key)
                && end > entry.offsets.durable_end
            {
                entry.offsets.durable_end = end;
                entry.clean_close = None;
            }
        }
    }
}

/// Reads the catalogue, the file with every partition's state, and returns it with its checksum. A
/// missing file gives an empty catalogue and no checksum. A damaged one is an error, because
/// recovery would otherwise truncate acknowledged records.
fn read_catalogue(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(Catalogue, Option<Vec<u8>>), LogDirError> {
    let path = path.join(CATALOGUE);
    let bytes = match disk.read(&path, CATALOGUE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok((Catalogue::default(), None));
        }
        Err(error) => return Err(LogError::io(&path, "read", error).into()),
    };
    Catalogue::decode(&bytes)
        .map(|catalogue| (catalogue, catalogue_checksum_of(&bytes)))
        .map_err(|what| LogDirError::Damaged {
            path,
            what: format!("{what}; remove the file, and the next start rebuilds it"),
        })
}
