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
mod legacy;
mod opening;
mod resume;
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

use self::opening::LogRecovery;
use self::segments::matches_clean_close;
use self::swaps::is_compaction_leftover;
use crate::catalogue::{CheckpointOffsets, CleanClose};
use crate::compact::state::CompactionState;
use crate::config::LogConfig;
use crate::epochs::{SharedEpochCache, StoredEpochs};
use crate::error::LogError;
use crate::free_space::FreeSpace;
use crate::handles::{FileHandleBudget, UnsyncedFile};
use crate::journal::handle::JournalHandle;
use crate::keys::runs::KeyIndex;
use crate::log::suspects::SuspectSegments;
use crate::log::unsynced::UnsyncedState;
use crate::log::{Log, LogWriter, pack_index_checksum};
use crate::quarantine::Quarantine;
use crate::resume::ResumePoint;
use crate::segment::{SegmentCache, read_first_timestamp};

/// What the log directory knows about a log before it is opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenState {
    /// The log was closed cleanly, so its files are valid unless `clean_close` does not match them.
    pub is_clean: bool,
    /// The state of the log when it was closed. If the last segment is different now, the log was
    /// used since.
    pub clean_close: Option<CleanClose>,
    /// The log start, and how far the log is durable.
    pub offsets: CheckpointOffsets,
    /// The checksum of the durable index files.
    pub index_checksum: Option<u32>,
    /// The opening skips to this point if the last segment confirms it.
    pub resume_point: Option<ResumePoint>,
    /// The leader epochs in the catalogue, and the offset up to which they, or those in Kafka's
    /// file, are valid.
    pub epochs: Option<StoredEpochs>,
    pub epochs_valid_end: Offset,
    /// The log had quarantined ranges.
    pub is_damaged: bool,
    /// The journal, which makes small appends durable.
    pub journal: Option<JournalHandle>,
    /// The error that fenced the log directory. Shared by all its logs.
    pub fatal_error: Arc<OnceLock<LogError>>,
    /// The free space of the disk.
    pub free_space: Option<Arc<FreeSpace>>,
    /// Reads report segments here when they find damage.
    pub suspect_segments: Option<Arc<SuspectSegments>>,
    /// The open files of the log directory. This log is already counted.
    pub handle_budget: Arc<FileHandleBudget>,
}

impl Log {
    /// Opens or creates a log on its own, outside of a log directory. Recovers it unless it was
    /// closed cleanly (`is_clean`). Everything before `recovery_point` is known to be durable.
    pub fn open(
        env: &Env,
        dir: &Path,
        topic_id: Uuid,
        config: LogConfig,
        is_clean: bool,
        recovery_point: Offset,
    ) -> Result<Log, LogError> {
        let offsets = CheckpointOffsets {
            recovery_point,
            ..CheckpointOffsets::default()
        };
        let state = OpenState {
            is_clean,
            offsets,
            epochs_valid_end: recovery_point,
            ..OpenState::default()
        };
        Log::open_with(env, dir, topic_id, Arc::new(config), state)
    }

    /// Opens or creates the log in `dir`, and recovers it unless `state` shows a clean close.
    /// Finishes interrupted operations, checks the segments after the recovery point, truncates a
    /// torn tail, quarantines damage in durable records, and restores leader epochs, producers and
    /// transactions.
    pub(crate) fn open_with(
        env: &Env,
        dir: &Path,
        topic_id: Uuid,
        config: Arc<LogConfig>,
        state: OpenState,
    ) -> Result<Log, LogError> {
        let disk = &*env.disk;
        let CheckpointOffsets {
            log_start,
            recovery_point,
            durable_end,
        } = state.offsets;
        let mut recovery = LogRecovery {
            env,
            dir,
            index_interval_bytes: config.index_interval_bytes,
            producer_expiration_ms: config.producer_id_expiration_ms,
            is_clean: state.is_clean,
            stored_index_checksum: state.index_checksum,
            resume_point_bytes: config.resume_point_bytes,
            stored_resume_point: state.resume_point,
            used_resume_point: None,
            stored_epochs: state.epochs,
            epochs_valid_end: state.epochs_valid_end,
            valid_index_checksum: None,
            indexed_position: 0,
            snapshot_offset: None,
            recovery_point,
            durable_end: recovery_point.max(durable_end),
            durability: config.durability,
            is_compacted: config.cleanup.compact,
            journal: state.journal.as_ref(),
            pending_files: Vec::new(),
            unsynced_segments: Vec::new(),
            small_files: Vec::new(),
            names_changed: false,
            has_truncated: false,
            quarantine: Quarantine::default(),
            new_damage: Vec::new(),
            expects_quarantine: state.is_damaged,
            must_rebuild_quarantine: false,
            fatal_error: &state.fatal_error,
        };
        let is_new_dir = !disk.exists(dir);
        if is_new_dir {
            recovery.ensure_not_fenced()?;
            disk.create_private_dir(dir)
                .map_err(|error| LogError::from_write(dir, "create", error))?;
        }
        let mut dir_entries = recovery.list_dir()?;
        let log_start = match recovery.finish_restart(&dir_entries)? {
            Some(restart_offset) => {
                dir_entries = recovery.list_dir()?;
                restart_offset
            }
            None => log_start,
        };
        if dir_entries
            .iter()
            .any(|entry| is_compaction_leftover(&entry.name))
        {
            recovery.finish_swaps(&dir_entries)?;
            dir_entries = recovery.list_dir()?;
        }
        recovery.load_quarantine(&dir_entries)?;
        let mut segment_files = recovery.list_segment_files(&dir_entries)?;
        recovery.is_clean = recovery.is_clean
            && state
                .clean_close
                .is_none_or(|clean_close| matches_clean_close(&segment_files, clean_close));
        if !recovery.is_clean || segment_files.is_empty() {
            recovery.ensure_not_fenced()?;
        }
        let is_metadata_dirty = recovery.check_metadata(topic_id)?;
        recovery.remove_leftovers(&dir_entries, log_start)?;
        recovery.remove_segments_below_start(&mut segment_files, log_start)?;
        recovery.queue_snapshot_sync(&segment_files)?;
        let (segments, writer_file) = recovery.load_segments(segment_files, log_start)?;
        let (Some(first_segment), Some(active_segment)) = (segments.first(), segments.last())
        else {
            return Err(LogError::Closed);
        };
        let log_end = active_segment.end().next_offset;
        recovery.check_log_end(log_end)?;
        let log_start = match recovery.quarantine.range_at(log_start) {
            // The segments at the log start are missing.
            Some(_) => log_start,
            None => first_segment.base_offset.max(log_start).min(log_end),
        };
        let is_start_explicit =
            recovery.update_start_file(&dir_entries, first_segment.base_offset, log_start)?;
        recovery.save_quarantine(&segments, log_start, log_end)?;
        let epochs = recovery.load_epochs(&dir_entries, &segments, log_start, log_end)?;
        let (producers, transactions) = loop {
            match recovery.load_producers(&segments, log_start, log_end) {
                Err(LogError::Damaged { path, .. })
                    // Rebuilding the producer state reads batches that were trusted so far. After
                    // new damage is quarantined, try again without it.
                    if recovery.quarantine_new_damage(&segments, &path)? =>
                {
                    recovery.save_quarantine(&segments, log_start, log_end)?;
                }
                result => break result?,
            }
        };
        let LogRecovery {
            is_clean,
            recovery_point,
            durable_end: known_durable_end,
            ..
        } = recovery;
        // Nothing exists before the log start that could be lost.
        let end_after_open =
            |end_if_unclean: Offset| if is_clean { log_end } else { end_if_unclean }.max(log_start);
        let synced_end = end_after_open(recovery_point);
        let durable_end = end_after_open(known_durable_end);

        let resume_point = recovery.used_resume_point.take();
        let resume_point =
            resume_point.filter(|point| point.base_offset == active_segment.base_offset);
        let first_timestamp = match &resume_point {
            Some(point) => point.first_timestamp,
            None => read_first_timestamp(&*writer_file, active_segment)?,
        };
        let writer = LogWriter {
            active_segment: active_segment.clone(),
            file: writer_file,
            producers,
            unsynced: UnsyncedState {
                files: recovery
                    .unsynced_segments
                    .drain(..)
                    .map(UnsyncedFile::from)
                    .collect(),
                small_files: std::mem::take(&mut recovery.small_files),
                is_metadata_dirty,
                pending_files: std::mem::take(&mut recovery.pending_files),
                // A killed process may have left file names and small files that are not synced.
                has_new_names: is_new_dir || recovery.names_changed || !is_clean,
                is_new_dir: is_new_dir || !is_clean,
                ..UnsyncedState::default()
            },
            indexed_position: if is_clean {
                recovery.indexed_and_snapshotted_position(active_segment.base_offset)
            } else {
                0
            },
            indexed_log_end: is_clean.then_some(log_end),
            extra_snapshot_offset: None,
            resume_position: resume_point.map_or(0, |point| point.last_batch.end_position()),
            preallocated_end: 0,
            first_timestamp,
            opened_ms: env.clock.wall_ms(),
        };
        // Records that came from the write-ahead journal are durable there, and a checkpoint will
        // sync them. Only other recovered records need a sync now.
        let needs_sync = recovery.has_truncated || (!is_clean && log_end > durable_end);
        let quarantine = recovery.take_quarantine();
        let must_rebuild_quarantine = recovery.must_rebuild_quarantine;
        let log = Log {
            env: env.clone(),
            dir: dir.to_owned(),
            topic_id,
            config: ArcSwap::new(config),
            segments: ArcSwap::from_pointee(segments.clone()),
            log_start: AtomicI64::new(log_start.0),
            stored_log_start: AtomicI64::new(log_start.0),
            log_end: AtomicI64::new(log_end.0),
            index_checksum: AtomicU64::new(pack_index_checksum(recovery.valid_index_checksum)),
            durable_end: AtomicI64::new(durable_end.min(log_end).0),
            synced_end: AtomicI64::new(synced_end.min(log_end).0),
            unsaved_resume_point: Mutex::new(None),
            epochs: SharedEpochCache::new(epochs),
            transactions,
            writer: Mutex::new(writer),
            sync_lock: env::thread::LongLock::default(),
            segment_cache: Mutex::new(SegmentCache::default()),
            pending_deletions: Mutex::new(Vec::new()),
            fatal_error: state.fatal_error,
            journal: state.journal,
            free_space: state.free_space,
            is_closed: AtomicBool::new(false),
            is_deleted: AtomicBool::new(false),
            last_used: AtomicU64::new(state.handle_budget.lru_clock()),
            handle_budget: state.handle_budget,
            listener: Mutex::new(None),
            is_queued_for_sync: AtomicBool::new(false),
            compaction: CompactionState::default(),
            key_index: KeyIndex::from_dir_entries(&dir_entries, log_end),
            quarantine_at_replay: quarantine.clone().into(),
            is_start_explicit: AtomicBool::new(is_start_explicit),
            quarantine: ArcSwapOption::new(quarantine),
            suspect_segments: state.suspect_segments,
        };
        if needs_sync {
            tracing::info!(
                log = %dir.display(), %log_end, %recovery_point,
                "recovered a log that was not closed cleanly"
            );
            let _guard = log.sync_lock.lock();
            log.sync_locked()?;
        }
        if must_rebuild_quarantine {
            log.rebuild_quarantine()?;
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests;
