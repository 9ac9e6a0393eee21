//! Replaces old segments with a compacted one. A crash leaves either the old segments or the new
//! one.
//!
//! | step | change | after a crash |
//! |---|---|---|
//! | 1 | all appended data is synced, the recovery point is raised, the journal forgets the old segments | nothing has changed |
//! | 2 | `.log.cleaned` is renamed to `.log.swap`, and the directory is synced | recovery finishes the swap |
//! | 3 | the old files are renamed to `.deleted`, the new indexes get their final names, and the directory is synced | recovery finishes the swap |
//! | 4 | `.log.swap` is renamed to `.log`, and the directory is synced | the swap is complete |
//!
//! Step 2 is the point of no return. Before it, the old segments are unchanged. Any failure after
//! it fences the log, because the log must not continue with a segment under a wrong name. Running
//! out of file descriptors is not a disk failure, so the steps from 2 on must not need a new one
//! ([`Log::sync_names`]).
//!
//! A `.swap` file itself determines which segments it replaces: those with a base offset between
//! its own and the end of its last batch. Compaction always keeps the header of that batch.
//!
//! Readers that found an old segment continue to read its renamed file, which is removed after
//! `file.delete.delay.ms`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use env::Disk;
use env::disk::OpenMode;
use records::Offset;

use super::rewrite::CleanedSegment;
use crate::config::LogConfig;
use crate::error::{CompactionError, LogError};
use crate::files;
use crate::log::{DeletedSegments, Log};
use crate::names;
use crate::segment::{BatchSummary, Segment};
use crate::walk::{HeaderWalk, to_usize};

impl Log {
    /// Replaces `old` with `cleaned`. Fails if the log no longer contains the old segments.
    pub(super) fn replace(
        &self,
        old: &[Arc<Segment>],
        cleaned: &CleanedSegment,
        config: &LogConfig,
    ) -> Result<(), CompactionError> {
        let _one_at_a_time = self.syncing.lock();
        let current = self.segments.load_full();
        let at = current
            .iter()
            .position(|segment| old.first().is_some_and(|first| Arc::ptr_eq(first, segment)));
        let there = at.and_then(|at| current.get(at..at + old.len()));
        let same = there
            .is_some_and(|there| there.iter().zip(old).all(|(there, old)| Arc::ptr_eq(there, old)));
        let usable = self.check_open();

        let (Some(at), true, true) = (at, same, usable.is_ok()) else {
            self.remove_cleaned(cleaned);
            usable?;
            return Err(CompactionError::Changed);
        };

        if let Err(error) = self.sync_and_forget(cleaned) {
            // The disk may be full, and the next run may start with another segment, so it would
            // not overwrite these files.
            self.remove_cleaned(cleaned);
            return Err(error.into());
        }
        Ok(self.fencing(self.swap(at, old, cleaned, config))?)
    }

    /// Syncs the log, persists its marks and removes the old segments from the journal's replay, so that nothing writes to them again.
    fn sync_and_forget(&self, cleaned: &CleanedSegment) -> Result<(), LogError> {
        self.sync_locked()?;
        assert!(cleaned.extent.next <= self.synced_end(), "compacted records that are not durable");
        self.persist_marks()?;
        match &self.journal {
            Some(joined) => self.fenced_unless_passing(joined.forget(cleaned.extent.next)),
            None => Ok(()),
        }
    }

    /// Removes the new files. The next start removes any that are left.
    fn remove_cleaned(&self, cleaned: &CleanedSegment) {
        let beside = cleaned.beside.iter().map(|(path, _)| path);
        for path in beside.chain([&cleaned.log]) {
            let _ = files::remove(&*self.env.disk, path);
        }
    }

    /// Performs steps 2 to 4 of the table in the module's documentation. `at` is the index of the first old segment in the log's list.
    /// The old files are queued for delayed removal.
    fn swap(
        &self,
        at: usize,
        old: &[Arc<Segment>],
        cleaned: &CleanedSegment,
        config: &LogConfig,
    ) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let swap = self.dir.join(format!(
            "{}{}",
            names::segment_file(cleaned.base, names::LOG),
            names::SWAP
        ));
        rename(disk, &cleaned.log, &swap)?;
        self.sync_names()?;

        // Keep the new index in memory: until the renames below, the index file may still be the
        // old one.
        let base = cleaned.base;
        let extent = cleaned.extent;
        let new = Arc::new(Segment::compacted(swap, base, extent, &cleaned.index));
        new.aborted.set_filed(&cleaned.aborted);
        {
            // Appends may have added segments at the end. `syncing` prevents all other changes.
            let _writer = self.writer.lock();
            let mut segments = self.segments.load().as_ref().clone();
            segments.splice(at..at + old.len(), [new.clone()]);
            self.segments.store(Arc::new(segments));
        }
        let mut segments = Vec::new();
        for segment in old {
            let kinds: &[&str] = match segment.base == cleaned.base {
                // The new segment has the same base offset, so the producer snapshot still applies.
                true => &[names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX],
                false => &[
                    names::LOG,
                    names::INDEX,
                    names::TIME_INDEX,
                    names::TXN_INDEX,
                    names::SNAPSHOT,
                ],
            };
            let ending = format!(".{}{}", self.compaction.next_replaced(), names::DELETED);
            segments.push((segment.clone(), segment.rename_with_suffix(disk, kinds, &ending)?));
        }
        for (from, to) in &cleaned.beside {
            rename(disk, from, to)?;
        }
        self.sync_names()?;
        new.rename(disk, &self.dir.join(names::segment_file(cleaned.base, names::LOG)))?;
        self.sync_names()?;
        let due = self.env.clock.monotonic() + Duration::from_millis(config.file_delete_delay_ms);
        self.doomed.lock().push(DeletedSegments { due, segments });
        Ok(())
    }
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), LogError> {
    disk.rename(from, to).map_err(|error| LogError::io(from, "rename", error))
}

/// A `.log.swap` file that a crash left behind. It is complete and durable. The old segments may or
/// may not still exist.
pub(crate) struct SwapFile {
    path: PathBuf,
    base: Offset,
    segment: Segment,
}

impl SwapFile {
    /// Reads the headers of the file. Returns `None` if `name` is not that of a `.log.swap` file.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        name: &str,
        interval: u32,
    ) -> Result<Option<SwapFile>, LogError> {
        let log = name.strip_suffix(names::SWAP).and_then(names::parse_segment_file);
        let Some((base, names::LOG)) = log else { return Ok(None) };
        let path = dir.join(name);
        let failed = |error| LogError::io(&path, "open", error);
        let file = disk.open(&path, OpenMode::Read).map_err(failed)?;
        let size = u32::try_from(file.len().map_err(failed)?).unwrap_or(u32::MAX);
        let segment = Segment::active(path.clone(), base, file.clone());

        let mut walk = HeaderWalk::new(&*file, 0, size);
        while let Some((_, header)) =
            walk.next().map_err(|error| error.in_file(&path, segment.extent().next))?
        {
            segment.publish(&[BatchSummary::of(&header)], interval);
        }
        Ok(Some(SwapFile { path, base, segment }))
    }

    /// Whether a file belongs to a segment that this one replaces.
    pub fn replaces(&self, base: Offset, kind: &str) -> bool {
        let is_inside = base >= self.base && base < self.segment.extent().next;
        is_inside
            && match kind {
                names::LOG | names::INDEX | names::TIME_INDEX | names::TXN_INDEX => true,
                names::SNAPSHOT => base != self.base,
                _ => false,
            }
    }

    /// Writes the indexes and gives the segment its final name. The files of the old segments must
    /// be gone. The first reader who needs the list of aborted transactions rebuilds it.
    pub fn finish(&self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let (offsets, times) = self.segment.finished_index().encode();
        for (kind, content) in [(names::INDEX, offsets), (names::TIME_INDEX, times)] {
            let path = dir.join(names::segment_file(self.base, kind));
            let file = files::write(disk, &path, &content)?;
            file.sync_data().map_err(|error| LogError::io(&path, "sync", error))?;
        }

        files::sync_dir(disk, dir)?;
        rename(disk, &self.path, &dir.join(names::segment_file(self.base, names::LOG)))?;
        files::sync_dir(disk, dir)?;
        let bytes = to_usize(self.segment.extent().size);
        tracing::info!(segment = %self.path.display(), bytes, "finished an interrupted compaction");
        Ok(())
    }
}
