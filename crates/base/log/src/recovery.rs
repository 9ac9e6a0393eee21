//! Opens a log: finds its segments and, after a crash, determines what they really contain.
//!
//! Everything before the recovery point was synced, and the segments before it are trusted. From
//! there on, every batch is checked. The first invalid batch ends the log, and everything after it
//! is truncated, but a copy is kept ([`crate::torn`]). Damage before the durable end is never
//! truncated. It is quarantined ([`damage`]), and the log continues after it.
//!
//! Truncations are synced before anything is appended. Otherwise truncated bytes could reappear
//! after newer records following the next crash.
//!
//! Nothing is written in a log directory that is fenced. A log that was closed cleanly can still be
//! opened there for reading, and leftover files stay. Any other log would need recovery, so opening
//! it fails.

mod damage;
mod epochs;
mod opening;
mod segments;
pub(crate) mod state;
mod swaps;
mod tail;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use env::Env;
use parking_lot::Mutex;
use records::Offset;
use uuid::Uuid;

use self::opening::Opening;
use self::segments::matches_rest;
use self::swaps::is_left;
use crate::catalogue::{CleanClose, Marks};
use crate::compact::state::CompactionState;
use crate::config::LogConfig;
use crate::epochs::{ListedEpochs, OpenEpochs};
use crate::error::LogError;
use crate::handles::{Handles, HeldFile};
use crate::journal::joined::JournalHandle;
use crate::keys::runs::Keys;
use crate::log::suspects::Suspects;
use crate::log::unsynced::Unsynced;
use crate::log::{Log, Writer, indexed_of};
use crate::quarantine::Quarantine;
use crate::room::FreeSpace;
use crate::segment::{SegmentCache, first_timestamp};

/// What the log directory knows about a log before it is opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenState {
    /// The log was closed cleanly, so its files are valid unless `rest` does not match them.
    pub clean: bool,
    /// The state of the log when it was closed. If the last segment is different now, the log was
    /// used since.
    pub rest: Option<CleanClose>,
    /// The log start, and how far the log is durable.
    pub marks: Marks,
    /// The checksum of the durable index files.
    pub index: Option<u32>,
    /// The leader epochs in the catalogue, and the offset up to which they, or those in Kafka's
    /// file, are valid.
    pub epochs: Option<ListedEpochs>,
    pub epochs_to: Offset,
    /// The log had quarantined ranges.
    pub is_damaged: bool,
    /// The journal, which makes small appends durable.
    pub journal: Option<JournalHandle>,
    /// The error that fenced the log directory. Shared by all its logs.
    pub fence: Arc<OnceLock<LogError>>,
    /// The free space of the disk.
    pub room: Option<Arc<FreeSpace>>,
    /// Reads report segments here when they find damage.
    pub suspects: Option<Arc<Suspects>>,
    /// The open files of the log directory. This log is already counted.
    pub handles: Arc<Handles>,
}

impl Log {
    /// Opens or creates a log, and recovers it if it was not closed cleanly. Everything before
    /// `recovery_point` is known to be durable.
    pub fn open(
        env: &Env,
        dir: &Path,
        topic_id: Uuid,
        config: LogConfig,
        clean: bool,
        recovery_point: Offset,
    ) -> Result<Log, LogError> {
        let marks = Marks { recovery_point, ..Marks::default() };
        let state = OpenState { clean, marks, epochs_to: recovery_point, ..OpenState::default() };
        Log::open_with(env, dir, topic_id, Arc::new(config), state)
    }

    /// Like [`Log::open`], with everything that the log directory knows about the log.
    pub(crate) fn open_with(
        env: &Env,
        dir: &Path,
        topic_id: Uuid,
        config: Arc<LogConfig>,
        state: OpenState,
    ) -> Result<Log, LogError> {
        let disk = &*env.disk;
        let Marks { log_start, recovery_point, durable_end } = state.marks;
        let mut opening = Opening {
            env,
            dir,
            interval: config.index_interval_bytes,
            expiration_ms: config.producer_id_expiration_ms,
            clean: state.clean,
            index: state.index,
            epochs: state.epochs,
            epochs_to: state.epochs_to,
            indexed: None,
            covered: 0,
            snapshot_at: None,
            recovery_point,
            durable: recovery_point.max(durable_end),
            durability: config.durability,
            is_compacted: config.cleanup.compact,
            journal: state.journal.as_ref(),
            pending: Vec::new(),
            synced: Vec::new(),
            small: Vec::new(),
            names_changed: false,
            cut: false,
            quarantine: Quarantine::default(),
            found: Vec::new(),
            is_remade: false,
            fence: &state.fence,
        };
        let created = !disk.exists(dir);
        if created {
            opening.check_fence()?;
            disk.create_private_dir(dir)
                .map_err(|error| LogError::of_write(dir, "create", error))?;
        }
        let mut names = opening.names()?;
        let log_start = match opening.finish_restart(&names)? {
            Some(restarted) => {
                names = opening.names()?;
                restarted
            }
            None => log_start,
        };
        if names.iter().any(|entry| is_left(&entry.name)) {
            opening.finish_swaps(&names)?;
            names = opening.names()?;
        }
        opening.load_quarantine(&names, state.is_damaged)?;
        let mut found = opening.segments(&names)?;
        opening.clean = opening.clean && state.rest.is_none_or(|rest| matches_rest(&found, rest));
        if !opening.clean || found.is_empty() {
            opening.check_fence()?;
        }
        let unsynced_metadata = opening.check_metadata(topic_id)?;
        opening.remove_leftovers(&names, log_start)?;
        opening.drop_deleted(&mut found, log_start)?;
        opening.sync_snapshot_later(&found)?;
        let (segments, writer_file) = opening.load_segments(found, log_start)?;
        let (Some(first), Some(active)) = (segments.first(), segments.last()) else {
            return Err(LogError::Closed);
        };
        let log_end = active.extent().next;
        opening.check_end(log_end)?;
        let log_start = match opening.quarantine.of(log_start) {
            // The segments at the log start are missing.
            Some(_) => log_start,
            None => first.base.max(log_start).min(log_end),
        };
        let is_start_decided = opening.name_start(&names, first.base, log_start)?;
        opening.settle_quarantine(&segments, log_start, log_end)?;
        let epochs = opening.load_epochs(&names, &segments, log_start, log_end)?;
        let (producers, transactions) = loop {
            match opening.load_producers(&segments, log_start, log_end) {
                Err(LogError::Damaged { path, .. })
                    if opening.finds_more_damage(&segments, &path)? =>
                {
                    opening.settle_quarantine(&segments, log_start, log_end)?;
                }
                loaded => break loaded?,
            }
        };
        let Opening { clean, recovery_point, durable, .. } = opening;
        // Nothing exists before the log start that could be lost.
        let mark = |unclean: Offset| if clean { log_end } else { unclean }.max(log_start);
        let synced_end = mark(recovery_point);
        let durable_end = mark(durable);

        let first_timestamp = first_timestamp(&*writer_file, active)?;
        let writer = Writer {
            active: active.clone(),
            file: writer_file,
            producers,
            unsynced: Unsynced {
                files: opening.synced.drain(..).map(HeldFile::from).collect(),
                small: std::mem::take(&mut opening.small),
                metadata: unsynced_metadata,
                pending: std::mem::take(&mut opening.pending),
                // A killed process may have left file names and small files that are not synced.
                names: created || opening.names_changed || !clean,
                directory: created || !clean,
                ..Unsynced::default()
            },
            indexed: if clean { opening.covered(active.base) } else { 0 },
            settled: clean.then_some(log_end),
            extra_snapshot: None,
            reserved: 0,
            first_timestamp,
            opened_ms: env.clock.wall_ms(),
        };
        // Records that came from the journal are durable there, and a checkpoint will sync them.
        // Only other recovered records need a sync now.
        let recovered = opening.cut || (!clean && log_end > durable_end);
        let quarantine = opening.published();
        let is_remade = opening.is_remade;
        let log = Log {
            env: env.clone(),
            dir: dir.to_owned(),
            topic_id,
            config: ArcSwap::new(config),
            segments: ArcSwap::from_pointee(segments.clone()),
            log_start: AtomicI64::new(log_start.0),
            log_end: AtomicI64::new(log_end.0),
            indexed: AtomicU64::new(indexed_of(opening.indexed)),
            durable_end: AtomicI64::new(durable_end.min(log_end).0),
            synced_end: AtomicI64::new(synced_end.min(log_end).0),
            epochs: OpenEpochs::new(epochs),
            transactions,
            writer: Mutex::new(writer),
            syncing: env::thread::LongLock::default(),
            warm: Mutex::new(SegmentCache::default()),
            doomed: Mutex::new(Vec::new()),
            fence: state.fence,
            journal: state.journal,
            room: state.room,
            closed: AtomicBool::new(false),
            deleted: AtomicBool::new(false),
            used: AtomicU64::new(state.handles.now()),
            handles: state.handles,
            listener: Mutex::new(None),
            queued: AtomicBool::new(false),
            compaction: CompactionState::default(),
            keys: Keys::found(&names, log_end),
            replayed_with: quarantine.clone().into(),
            is_start_decided: AtomicBool::new(is_start_decided),
            quarantine: ArcSwapOption::new(quarantine),
            suspects: state.suspects,
        };
        if recovered {
            tracing::info!(
                log = %dir.display(), %log_end, %recovery_point,
                "recovered a log that was not closed cleanly"
            );
            let _one_at_a_time = log.syncing.lock();
            log.sync_locked()?;
        }
        if is_remade {
            log.remake_quarantine()?;
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests;
