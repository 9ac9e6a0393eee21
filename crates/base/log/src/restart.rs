//! Removes all records of a log and continues at another offset. A follower needs this if its log
//! ends before its leader's begins.
//!
//! A crash leaves either the old log or the empty one. What decides is an empty file that is named
//! like the new segment, with [`names::RESTART`] at the end. Once its name is durable, everything
//! else in the partition directory is void:
//! 1. The journal forgets the partition and records where it begins now.
//! 2. The old files are removed.
//! 3. The new file gets the name of a segment.
//!
//! If the journal lacks disk space or a file descriptor, the log is closed. The next open finishes
//! the restart, as it does after a crash ([`crate::recovery`]).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use env::Disk;
use env::disk::{DirEntry, OpenMode};
use parking_lot::MutexGuard;
use records::Offset;

use crate::catalogue::CheckpointOffsets;
use crate::epochs::LeaderEpochCache;
use crate::error::LogError;
use crate::files;
use crate::journal::handle::JournalHandle;
use crate::log::{Log, LogWriter};
use crate::names;
use crate::producers::ProducerStates;
use crate::segment::Segment;

impl Log {
    /// Removes all records and continues at `start`, which becomes the log start and the log end,
    /// as a follower must if its log ends before the leader's begins. This is durable when it
    /// returns. Leader epochs and producers are forgotten as well.
    pub fn truncate_fully_and_start_at(&self, start: Offset) -> Result<(), LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        if start < Offset::ZERO {
            let log_start = self.log_start();
            let log_end = self.log_end();
            return Err(LogError::OutOfRange {
                offset: start,
                log_start,
                log_end,
            });
        }
        // After this, no sync has to write files for segments that are removed now.
        self.sync_locked()?;
        self.truncate_fully_locked(self.writer.lock(), start)
    }

    /// Removes all records of a log that was just synced, and continues at the offset `start`.
    /// First creates an empty `.restart` file, whose durable name voids the old files, so that the
    /// next open can finish the work. That file then becomes the new segment. The caller holds
    /// `sync_lock`.
    pub(crate) fn truncate_fully_locked(
        &self,
        mut writer: MutexGuard<'_, LogWriter>,
        start: Offset,
    ) -> Result<(), LogError> {
        if self.log_end() > Offset::ZERO {
            // The stored state may say that the log was closed cleanly. After a crash, others would
            // then rely on its old offsets without opening it.
            self.persist_checkpoint_offsets()?;
        }
        let disk = &*self.env.disk;
        let path = self.dir.join(restart_file(start));
        let file = disk.open(&path, OpenMode::Create);
        let file = file.map_err(|error| LogError::from_write(&path, "create", error));
        let file = self.fence_dir_unless_transient(file)?;
        self.fence_dir_on_error(self.sync_partition_dir())?;

        let active_segment = Arc::new(Segment::new_active(path, start, file.clone()));
        self.segments.store(Arc::new(vec![active_segment.clone()]));
        self.is_start_explicit.store(false, Ordering::Release);
        self.reset_offsets(start);
        self.epochs
            .update(|epochs| *epochs = LeaderEpochCache::default());
        self.quarantine.store(None);
        self.compaction.truncate_to(start);
        self.set_index_checksum(None);
        self.transactions.clear();
        writer.producers = ProducerStates::default();
        writer.producers.invalidate_verifications();
        writer.switch_segment(active_segment.clone(), file);
        writer.extra_snapshot_offset = None;
        writer.opened_ms = self.env.clock.wall_ms();
        writer.unsynced.truncate(start);

        let clear_result = remove_old_files(disk, &self.dir, self.journal.as_ref(), start);
        if let Err(error) = self.fence_dir_unless_transient(clear_result) {
            // The next open finishes the truncation.
            self.is_closed.store(true, Ordering::Release);
            return Err(error);
        }
        let rename_result = self
            .sync_partition_dir()
            .and_then(|()| {
                active_segment.rename(disk, &active_segment.path_with_extension(names::LOG))
            })
            .and_then(|()| self.sync_partition_dir());
        self.fence_dir_on_error(rename_result)
    }

    /// Sets the log start, the recovery point, the durable end and the log end to `new_offset`.
    fn reset_offsets(&self, new_offset: Offset) {
        let offsets = [
            &self.log_start,
            &self.synced_end,
            &self.durable_end,
            &self.log_end,
        ];
        let set = |offset: &AtomicI64| offset.store(new_offset.0, Ordering::Release);
        // Readers take no lock, and must not find the log start after the log end.
        if new_offset < self.log_end() {
            offsets.into_iter().for_each(set);
        } else {
            offsets.into_iter().rev().for_each(set);
        }
    }
}

fn restart_file(start: Offset) -> String {
    format!(
        "{}{}",
        names::segment_file(start, names::LOG),
        names::RESTART
    )
}

/// Finds the file that an unfinished restart left behind. Returns the offset at which the log
/// begins now.
pub(crate) fn find_unfinished_truncation(entries: &[DirEntry]) -> Option<Offset> {
    let mut restart_files = entries
        .iter()
        .filter_map(|entry| entry.name.strip_suffix(names::RESTART));
    restart_files
        .find_map(names::parse_segment_file)
        .map(|(start, _)| start)
}

/// Finishes a full truncation that a crash interrupted: removes the old files, and renames the
/// empty `.restart` file to be the log's first segment, at the offset `start`.
pub(crate) fn finish_truncation(
    disk: &dyn Disk,
    dir: &Path,
    journal: Option<&JournalHandle>,
    start: Offset,
) -> Result<(), LogError> {
    // The name may not be durable yet.
    files::sync_dir(disk, dir)?;
    remove_old_files(disk, dir, journal, start)?;
    files::sync_dir(disk, dir)?;
    let path = dir.join(restart_file(start));
    disk.rename(&path, &dir.join(names::segment_file(start, names::LOG)))
        .map_err(|error| LogError::io(&path, "rename", error))?;
    files::sync_dir(disk, dir)?;
    tracing::info!(dir = %dir.display(), %start, "finished the restart of a log at another offset");
    Ok(())
}

/// For a full truncation: records the new log start in the write-ahead journal, which voids the
/// partition's earlier entries, and removes all old files except the `.restart` file.
fn remove_old_files(
    disk: &dyn Disk,
    dir: &Path,
    journal: Option<&JournalHandle>,
    start: Offset,
) -> Result<(), LogError> {
    if let Some(journal_handle) = journal {
        journal_handle.commit_truncation(CheckpointOffsets {
            log_start: start,
            recovery_point: start,
            durable_end: start,
        })?;
    }

    let entries = disk
        .read_dir(dir)
        .map_err(|error| LogError::io(dir, "list", error))?;
    let restart_name = restart_file(start);
    let is_obsolete = |name: &str| {
        // Deleted segments are removed when their delay is over.
        let is_segment_file = names::parse_segment_file(name).is_some();
        let is_retained = name == restart_name || name.ends_with(names::DELETED);
        (is_segment_file && !is_retained) || name == names::QUARANTINE || name == names::EPOCHS
    };
    let obsolete_entries = entries.iter().filter(|entry| is_obsolete(&entry.name));
    obsolete_entries
        .map(|entry| dir.join(&entry.name))
        .try_for_each(|path| files::remove(disk, &path))
}

#[cfg(test)]
mod tests;
