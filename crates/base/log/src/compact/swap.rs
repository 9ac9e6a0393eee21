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
//! ([`Log::sync_partition_dir`]).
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
    /// Replaces `old_segments` with the compacted segment `cleaned`, so that a crash leaves one or
    /// the other. Fails, and removes the new files, if the log was closed or no longer contains the
    /// old segments.
    pub(super) fn replace_segments(
        &self,
        old_segments: &[Arc<Segment>],
        cleaned: &CleanedSegment,
        config: &LogConfig,
    ) -> Result<(), CompactionError> {
        let _guard = self.sync_lock.lock();
        let current_segments = self.segments.load_full();
        let first_index = current_segments.iter().position(|segment| {
            old_segments
                .first()
                .is_some_and(|first| Arc::ptr_eq(first, segment))
        });
        let present = first_index.and_then(|first_index| {
            current_segments.get(first_index..first_index + old_segments.len())
        });
        let is_unchanged = present.is_some_and(|present| {
            present
                .iter()
                .zip(old_segments)
                .all(|(segment, old_segment)| Arc::ptr_eq(segment, old_segment))
        });
        let open_check = self.ensure_writable();

        let (Some(first_index), true, true) = (first_index, is_unchanged, open_check.is_ok())
        else {
            self.remove_cleaned_files(cleaned);
            open_check?;
            return Err(CompactionError::SegmentsChanged);
        };

        if let Err(error) = self.prepare_swap(cleaned) {
            // The disk may be full, and the next run may start with another segment, so it would
            // not overwrite these files.
            self.remove_cleaned_files(cleaned);
            return Err(error.into());
        }
        Ok(self.fence_dir_on_error(self.swap_segments(
            first_index,
            old_segments,
            cleaned,
            config,
        ))?)
    }

    /// Prepares the swap of a compacted segment: syncs the log, persists its recovery point, and
    /// voids the write-ahead journal's entries for the old segments. Those entries name file
    /// positions, so replaying them after a crash would corrupt the new file.
    fn prepare_swap(&self, cleaned: &CleanedSegment) -> Result<(), LogError> {
        self.sync_locked()?;
        assert!(
            cleaned.segment_end.next_offset <= self.synced_end(),
            "compacted records that are not durable"
        );
        self.persist_checkpoint_offsets()?;
        match &self.journal {
            Some(journal_handle) => self.fence_dir_unless_transient(
                journal_handle.forget_segments_below(cleaned.segment_end.next_offset),
            ),
            None => Ok(()),
        }
    }

    /// Removes the new files. The next start removes any that are left.
    fn remove_cleaned_files(&self, cleaned: &CleanedSegment) {
        let index_paths = cleaned.index_renames.iter().map(|(path, _)| path);
        for path in index_paths.chain([&cleaned.log_path]) {
            let _ = files::remove(&*self.env.disk, path);
        }
    }

    /// Puts a compacted segment in the place of `old_segments`, which begin at `first_index` in the
    /// log's list. Renames `.log.cleaned` to `.log.swap`, the old files to `.deleted`, and the new
    /// ones to their final names, and syncs the directory after each step. From the first rename
    /// on, recovery finishes the swap. The old files are removed after `file.delete.delay.ms`.
    fn swap_segments(
        &self,
        first_index: usize,
        old_segments: &[Arc<Segment>],
        cleaned: &CleanedSegment,
        config: &LogConfig,
    ) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let swap_path = self.dir.join(format!(
            "{}{}",
            names::segment_file(cleaned.base_offset, names::LOG),
            names::SWAP
        ));
        rename(disk, &cleaned.log_path, &swap_path)?;
        self.sync_partition_dir()?;

        // Keep the new index in memory: until the renames below, the index file may still be the
        // old one.
        let base_offset = cleaned.base_offset;
        let segment_end = cleaned.segment_end;
        let new_segment = Arc::new(Segment::new_compacted(
            swap_path,
            base_offset,
            segment_end,
            &cleaned.index,
        ));
        new_segment.txn_index.set_in_file(&cleaned.aborted);
        {
            // Appends may have added segments at the end. The caller's `sync_lock` prevents all
            // other changes.
            let _writer = self.writer.lock();
            let mut segments = self.segments.load().as_ref().clone();
            segments.splice(
                first_index..first_index + old_segments.len(),
                [new_segment.clone()],
            );
            self.segments.store(Arc::new(segments));
        }
        let mut segments = Vec::new();
        for segment in old_segments {
            let extensions: &[&str] = match segment.base_offset == cleaned.base_offset {
                // The new segment has the same base offset, so the producer snapshot still applies.
                true => &[
                    names::LOG,
                    names::INDEX,
                    names::TIME_INDEX,
                    names::TXN_INDEX,
                ],
                false => &[
                    names::LOG,
                    names::INDEX,
                    names::TIME_INDEX,
                    names::TXN_INDEX,
                    names::SNAPSHOT,
                ],
            };
            let suffix = format!(
                ".{}{}",
                self.compaction.next_replaced_file_id(),
                names::DELETED
            );
            segments.push((
                segment.clone(),
                segment.rename_with_suffix(disk, extensions, &suffix)?,
            ));
        }
        for (from, to) in &cleaned.index_renames {
            rename(disk, from, to)?;
        }
        self.sync_partition_dir()?;
        new_segment.rename(
            disk,
            &self
                .dir
                .join(names::segment_file(cleaned.base_offset, names::LOG)),
        )?;
        self.sync_partition_dir()?;
        let delete_at =
            self.env.clock.monotonic() + Duration::from_millis(config.file_delete_delay_ms);
        self.pending_deletions.lock().push(DeletedSegments {
            delete_at,
            segments,
        });
        Ok(())
    }
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), LogError> {
    disk.rename(from, to)
        .map_err(|error| LogError::io(from, "rename", error))
}

/// A `.log.swap` file that a crash left behind. It is complete and durable. The old segments may or
/// may not still exist.
pub(crate) struct SwapFile {
    path: PathBuf,
    base_offset: Offset,
    segment: Segment,
}

impl SwapFile {
    /// Opens a `.log.swap` file that an interrupted compaction left behind, and reads its batch
    /// headers to learn its offsets and rebuild its indexes. Returns `None` if `name` is not that
    /// of such a file.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        name: &str,
        index_interval_bytes: u32,
    ) -> Result<Option<SwapFile>, LogError> {
        let parsed_name = name
            .strip_suffix(names::SWAP)
            .and_then(names::parse_segment_file);
        let Some((base_offset, names::LOG)) = parsed_name else {
            return Ok(None);
        };
        let path = dir.join(name);
        let to_error = |error| LogError::io(&path, "open", error);
        let file = disk.open(&path, OpenMode::Read).map_err(to_error)?;
        let size = u32::try_from(file.len().map_err(to_error)?).unwrap_or(u32::MAX);
        let segment = Segment::new_active(path.clone(), base_offset, file.clone());

        let mut walk = HeaderWalk::new(&*file, 0, size);
        while let Some((_, header)) = walk
            .next()
            .map_err(|error| error.into_log_error(&path, segment.end().next_offset))?
        {
            segment.publish(&[BatchSummary::from_header(&header)], index_interval_bytes);
        }
        Ok(Some(SwapFile {
            path,
            base_offset,
            segment,
        }))
    }

    /// Whether the file with this base offset and extension belongs to a segment that the swap file
    /// replaces. The producer snapshot at the swap file's own base offset stays, because it still
    /// applies.
    pub fn replaces(&self, base_offset: Offset, extension: &str) -> bool {
        let is_inside =
            base_offset >= self.base_offset && base_offset < self.segment.end().next_offset;
        is_inside
            && match extension {
                names::LOG | names::INDEX | names::TIME_INDEX | names::TXN_INDEX => true,
                names::SNAPSHOT => base_offset != self.base_offset,
                _ => false,
            }
    }

    /// Finishes an interrupted compaction: writes the indexes and gives the `.log.swap` file its
    /// final name. The files of the old segments must be gone. The first consumer who needs the
    /// list of aborted transactions rebuilds it.
    pub fn finish(&self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let (offsets, times) = self.segment.index_snapshot().encode();
        for (extension, content) in [(names::INDEX, offsets), (names::TIME_INDEX, times)] {
            let path = dir.join(names::segment_file(self.base_offset, extension));
            let file = files::write(disk, &path, &content)?;
            file.sync_data()
                .map_err(|error| LogError::io(&path, "sync", error))?;
        }

        files::sync_dir(disk, dir)?;
        rename(
            disk,
            &self.path,
            &dir.join(names::segment_file(self.base_offset, names::LOG)),
        )?;
        files::sync_dir(disk, dir)?;
        let bytes = to_usize(self.segment.end().size);
        tracing::info!(segment = %self.path.display(), bytes, "finished an interrupted compaction");
        Ok(())
    }
}
