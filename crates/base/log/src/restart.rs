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

use crate::catalogue::Marks;
use crate::epochs::Epochs;
use crate::error::LogError;
use crate::files;
use crate::journal::joined::JournalHandle;
use crate::log::{Log, Writer};
use crate::names;
use crate::producers::Producers;
use crate::segment::Segment;

impl Log {
    /// Removes all records and continues at `start`, which becomes the log start and the log end.
    /// This is durable when it returns. Leader epochs and producers are forgotten as well.
    pub fn restart_at(&self, start: Offset) -> Result<(), LogError> {
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        if start < Offset::ZERO {
            let log_start = self.log_start();
            let log_end = self.log_end();
            return Err(LogError::OutOfRange { offset: start, log_start, log_end });
        }
        // After this, no sync has to write files for segments that are removed now.
        self.sync_locked()?;
        self.restart(self.writer.lock(), start)
    }

    /// [`Log::restart_at`] for a log that was just synced. The caller holds `syncing`.
    pub(crate) fn restart(
        &self,
        mut writer: MutexGuard<'_, Writer>,
        start: Offset,
    ) -> Result<(), LogError> {
        if self.log_end() > Offset::ZERO {
            // The catalogue may say that the log was closed cleanly. After a crash, others would
            // then rely on its offsets without opening it.
            self.persist_marks()?;
        }
        let disk = &*self.env.disk;
        let path = self.dir.join(restart_file(start));
        let file = disk.open(&path, OpenMode::Create);
        let file = file.map_err(|error| LogError::of_write(&path, "create", error));
        let file = self.fenced_unless_passing(file)?;
        self.fencing(self.sync_names())?;

        let active = Arc::new(Segment::active(path, start, file.clone()));
        self.segments.store(Arc::new(vec![active.clone()]));
        self.is_start_decided.store(false, Ordering::Release);
        self.move_ends(start);
        self.epochs.change(|epochs| *epochs = Epochs::default());
        self.quarantine.store(None);
        self.compaction.cut(start);
        self.set_indexed(None);
        self.transactions.clear();
        writer.producers = Producers::default();
        writer.producers.void_verifications();
        writer.switch_to(active.clone(), file);
        writer.extra_snapshot = None;
        writer.opened_ms = self.env.clock.wall_ms();
        writer.unsynced.truncate(start);

        let cleared = clear(disk, &self.dir, self.journal.as_ref(), start);
        if let Err(error) = self.fenced_unless_passing(cleared) {
            self.closed.store(true, Ordering::Release);
            return Err(error);
        }
        let named = self
            .sync_names()
            .and_then(|()| active.rename(disk, &active.sibling(names::LOG)))
            .and_then(|()| self.sync_names());
        self.fencing(named)
    }

    /// Sets the log start and all ends of the log to `to`.
    fn move_ends(&self, to: Offset) {
        let offsets = [&self.log_start, &self.synced_end, &self.durable_end, &self.log_end];
        let set = |offset: &AtomicI64| offset.store(to.0, Ordering::Release);
        // Readers take no lock, and must not find the log start after the log end.
        if to < self.log_end() {
            offsets.into_iter().for_each(set);
        } else {
            offsets.into_iter().rev().for_each(set);
        }
    }
}

fn restart_file(start: Offset) -> String {
    format!("{}{}", names::segment_file(start, names::LOG), names::RESTART)
}

/// Finds the file that an unfinished restart left behind. Returns the offset at which the log
/// begins now.
pub(crate) fn find_unfinished(names: &[DirEntry]) -> Option<Offset> {
    let mut found = names.iter().filter_map(|entry| entry.name.strip_suffix(names::RESTART));
    found.find_map(names::parse_segment_file).map(|(start, _)| start)
}

/// Finishes a restart that was interrupted.
pub(crate) fn finish(
    disk: &dyn Disk,
    dir: &Path,
    journal: Option<&JournalHandle>,
    start: Offset,
) -> Result<(), LogError> {
    // The name may not be durable yet.
    files::sync_dir(disk, dir)?;
    clear(disk, dir, journal, start)?;
    files::sync_dir(disk, dir)?;
    let path = dir.join(restart_file(start));
    disk.rename(&path, &dir.join(names::segment_file(start, names::LOG)))
        .map_err(|error| LogError::io(&path, "rename", error))?;
    files::sync_dir(disk, dir)?;
    tracing::info!(dir = %dir.display(), %start, "finished the restart of a log at another offset");
    Ok(())
}

/// Records the new start in the journal and removes the old files.
fn clear(
    disk: &dyn Disk,
    dir: &Path,
    journal: Option<&JournalHandle>,
    start: Offset,
) -> Result<(), LogError> {
    if let Some(joined) = journal {
        joined.cut(Marks { log_start: start, recovery_point: start, durable_end: start })?;
    }

    let entries = disk.read_dir(dir).map_err(|error| LogError::io(dir, "list", error))?;
    let kept = restart_file(start);
    let is_void = |name: &str| {
        // Deleted segments are removed when their delay is over.
        let is_of_segment = names::parse_segment_file(name).is_some();
        let is_kept = name == kept || name.ends_with(names::DELETED);
        (is_of_segment && !is_kept) || name == names::QUARANTINE || name == names::EPOCHS
    };
    let void = entries.iter().filter(|entry| is_void(&entry.name));
    void.map(|entry| dir.join(&entry.name)).try_for_each(|path| files::remove(disk, &path))
}

#[cfg(test)]
mod tests;
