//! Determines the segments of a log that is being opened: which files exist, which of them are
//! removed, and which one new records are appended to.
//!
//! A segment that ends before the recovery point is trusted as it is. The others are read
//! (`tail.rs`). If one of them is truncated, all segments after it are removed.

use std::path::PathBuf;
use std::sync::Arc;

use env::File;
use env::disk::{DirEntry, OpenMode};
use records::Offset;

use super::opening::LogRecovery;
use crate::catalogue::{CheckpointOffsets, CleanClose};
use crate::config::Durability;
use crate::error::LogError;
use crate::files;
use crate::journal::handle::JournalHandle;
use crate::log::unsynced::PendingFile;
use crate::names;
use crate::segment::{Segment, SegmentEnd};
use crate::torn;

/// A `.log` file in the partition directory.
pub(super) struct SegmentFile {
    pub base_offset: Offset,
    pub path: PathBuf,
    pub size: u32,
}

/// The segments of the log, and the open file of the last one.
pub(super) type LoadedSegments = (Vec<Arc<Segment>>, Arc<dyn File>);

/// Whether the last segment has not changed since the log was closed.
pub(super) fn matches_clean_close(segment_files: &[SegmentFile], clean_close: CleanClose) -> bool {
    segment_files.last().is_some_and(|last| {
        last.base_offset == clean_close.last_base_offset
            && last.size == clean_close.last_segment_size
    })
}

impl LogRecovery<'_> {
    /// Lists the `.log` files among the partition's directory entries, sorted by base offset. Fails
    /// if one is larger than a segment can be.
    pub(super) fn list_segment_files(
        &self,
        dir_entries: &[DirEntry],
    ) -> Result<Vec<SegmentFile>, LogError> {
        let mut segment_files = Vec::new();
        for entry in dir_entries {
            let Some((base_offset, names::LOG)) = names::parse_segment_file(&entry.name) else {
                continue;
            };
            let path = self.dir.join(&entry.name);
            let to_error = |error| LogError::io(&path, "open", error);
            let len = self
                .disk()
                .open(&path, OpenMode::Read)
                .map_err(to_error)?
                .len()
                .map_err(to_error)?;
            let size = u32::try_from(len)
                .ok()
                .filter(|size| *size <= i32::MAX.unsigned_abs());
            let size = size.ok_or_else(|| LogError::Damaged {
                path: path.clone(),
                position: len,
                offset: base_offset,
                what: "a segment holds at most 2 GiB".to_owned(),
            })?;
            segment_files.push(SegmentFile {
                base_offset,
                path,
                size,
            });
        }
        Ok(segment_files)
    }

    /// Adds the producer snapshot at the recovery point to the next sync, if a segment begins
    /// there.
    ///
    /// Recovery trusts this snapshot, although a killed process may not have synced it. After
    /// retention deletes the earlier segments, only the snapshot holds the state of their
    /// producers.
    pub(super) fn queue_snapshot_sync(
        &mut self,
        segment_files: &[SegmentFile],
    ) -> Result<(), LogError> {
        let base_offset = self.recovery_point;
        let begins_later_segment = segment_files
            .iter()
            .skip(1)
            .any(|segment| segment.base_offset == base_offset);
        let path = self
            .dir
            .join(names::segment_file(base_offset, names::SNAPSHOT));
        if !self.is_clean && begins_later_segment && self.disk().exists(&path) {
            let file = self.disk().open(&path, OpenMode::Write);
            self.small_files
                .push(file.map_err(|error| LogError::io(&path, "open", error))?);
        }
        Ok(())
    }

    /// Makes sure that the next recovery finds and trusts the producer snapshot at `base_offset`,
    /// because the caller removes the segments before it. Syncs the file after an unclean shutdown,
    /// and durably records that offset as the recovery point.
    fn make_snapshot_durable(
        &self,
        journal_handle: &JournalHandle,
        base_offset: Offset,
        log_start: Offset,
    ) -> Result<(), LogError> {
        if !self.is_clean {
            let path = self
                .dir
                .join(names::segment_file(base_offset, names::SNAPSHOT));
            let file = self.disk().open(&path, OpenMode::Write);
            let file = file.map_err(|error| LogError::io(&path, "open", error))?;

            let sync_result = file
                .sync_data()
                .map_err(|error| LogError::io(&path, "sync", error));
            match sync_result.and_then(|()| files::sync_dir(self.disk(), self.dir)) {
                Err(error) if error.is_transient() => return Err(error),
                sync_result => journal_handle.journal.fence_dir_on_error(sync_result)?,
            }
        }

        // The recovery point of a log that was closed as idle may be only in memory.
        journal_handle.commit_offsets(CheckpointOffsets {
            log_start,
            recovery_point: base_offset,
            durable_end: base_offset,
        })
    }

    /// Removes the segments before the log start, from the disk and from `segment_files`. Then
    /// handles segments that are missing after the log start.
    pub(super) fn remove_segments_below_start(
        &mut self,
        segment_files: &mut Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<(), LogError> {
        // These segments were deleted, but a crash may have restored their names. If there is no
        // trusted producer snapshot for the first segment that stays, keep them all: they are
        // needed to rebuild the state of the producers, and retention deletes them later.
        let mut first_retained = segment_files
            .partition_point(|segment| segment.base_offset <= log_start)
            .saturating_sub(1);
        if let Some(first_segment) = segment_files.get(first_retained)
            && !(self.trusts_files_before(first_segment.base_offset)
                && self.read_snapshot(first_segment.base_offset).is_some())
        {
            first_retained = 0;
        }

        if first_retained > 0
            && !self.is_fenced()
            && let (Some(journal_handle), Some(first_segment)) =
                (self.journal, segment_files.get(first_retained))
        {
            self.make_snapshot_durable(journal_handle, first_segment.base_offset, log_start)?;
            // Otherwise a replay of the write-ahead journal would create the removed segments
            // again.
            journal_handle.forget_segments_below(first_segment.base_offset)?;
        }

        for segment_file in segment_files.drain(..first_retained) {
            self.remove_segment(segment_file.base_offset)?;
        }
        self.handle_missing_head(segment_files, log_start)
    }

    /// Removes the offset and time index files of the segment with this base offset, if they exist.
    pub(super) fn remove_indexes(&mut self, base_offset: Offset) -> Result<(), LogError> {
        for extension in [names::INDEX, names::TIME_INDEX] {
            let path = self.dir.join(names::segment_file(base_offset, extension));
            if self.disk().exists(&path) {
                self.remove_file(&path)?;
            }
        }
        Ok(())
    }

    /// Removes a segment's log file, indexes and producer snapshot.
    pub(super) fn remove_segment(&mut self, base_offset: Offset) -> Result<(), LogError> {
        let extensions = [
            names::LOG,
            names::INDEX,
            names::TIME_INDEX,
            names::TXN_INDEX,
            names::SNAPSHOT,
        ];
        for extension in extensions {
            let path = self.dir.join(names::segment_file(base_offset, extension));
            self.remove_file(&path)?;
        }
        Ok(())
    }

    /// Removes a segment that follows a torn write or a gap. Unless the topic is relaxed, its
    /// records are kept in a `.torn` file, in case they were acknowledged after all.
    pub(super) fn discard_segment(&mut self, segment: &SegmentFile) -> Result<(), LogError> {
        if segment.size > 0
            && let Some(copy_path) = self.torn_copy_path(segment.base_offset)
        {
            let renamed = self.disk().rename(&segment.path, &copy_path);
            renamed.map_err(|error| LogError::from_write(&segment.path, "rename", error))?;
            torn::log_saved_copy(&segment.path, 0, &copy_path);
        }
        self.remove_segment(segment.base_offset)
    }

    /// The path at which to save the records from `first_offset` on, which are cut off as torn.
    /// `None` on a relaxed topic, which loses acknowledged records in any power cut.
    pub(super) fn torn_copy_path(&self, first_offset: Offset) -> Option<PathBuf> {
        let saves_copy = self.durability == Durability::Fsync && !self.is_fenced();
        let extension = format!("{}{}", self.env.clock.wall_ms(), names::TORN);
        saves_copy.then(|| self.dir.join(names::segment_file(first_offset, &extension)))
    }

    /// Loads the segments of a log. Those before the recovery point are trusted without being read.
    /// The others are verified, and after a torn write or a gap the rest is discarded. Returns the
    /// segments and the open file of the last one, which takes appends.
    pub(super) fn load_segments(
        &mut self,
        segment_files: Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<LoadedSegments, LogError> {
        let mut segments: Vec<Arc<Segment>> = Vec::with_capacity(segment_files.len().max(1));
        let mut last_file: Option<Arc<dyn File>> = None;
        let base_offsets: Vec<Offset> = segment_files
            .iter()
            .map(|segment| segment.base_offset)
            .collect();
        for (index, segment) in segment_files.into_iter().enumerate() {
            if self.has_truncated {
                self.discard_segment(&segment)?;
                continue;
            }

            let next_base_offset = base_offsets.get(index + 1).copied();
            if let Some(end_offset) = next_base_offset
                && (self.is_clean || end_offset < self.recovery_point)
            {
                // There is durable data after this segment, so its indexes were written and synced
                // too.
                let segment_end = SegmentEnd {
                    size: segment.size,
                    next_offset: end_offset,
                };
                let sealed = Segment::new_sealed(segment.path, segment.base_offset, segment_end);
                sealed.set_damaged_regions(self.quarantine.damaged_regions(sealed.base_offset));
                segments.push(Arc::new(sealed));
                last_file = None;
                continue;
            }

            let expected_offset = segments.last().map(|previous| previous.end().next_offset);
            if let Some(expected_offset) = expected_offset
                && expected_offset != segment.base_offset
            {
                self.check_gap(&segment, expected_offset)?;
                self.has_truncated = true;
                self.discard_segment(&segment)?;
                continue;
            }

            if last_file.is_some() {
                self.seal_last_segment(&segments);
            }

            let (recovered_segment, file) = self.recover_segment(&segment, next_base_offset)?;
            segments.push(recovered_segment);
            last_file = Some(file);
        }

        if segments.last().is_some_and(|last| last.ends_in_damage()) && last_file.is_some() {
            last_file = None;
            // A damaged end must stay unchanged, so the log continues in a new segment.
            self.seal_last_segment(&segments);
        }

        match last_file {
            Some(file) => Ok((segments, file)),
            None => self.add_active_segment(segments, log_start),
        }
    }

    fn seal_last_segment(&mut self, segments: &[Arc<Segment>]) {
        if let Some(last) = segments.last() {
            let index = last.seal();
            self.pending_files
                .push(PendingFile::Indexes(last.clone(), index));
        }
    }

    /// Appends a new, empty active segment after the last one, or at `log_start` if there is none.
    /// Returns all segments and the new file.
    fn add_active_segment(
        &mut self,
        mut segments: Vec<Arc<Segment>>,
        log_start: Offset,
    ) -> Result<LoadedSegments, LogError> {
        let base_offset = segments
            .last()
            .map_or(log_start, |last| last.end().next_offset);
        // Check this before creating the file, which the next start would take for the rest of the
        // log.
        self.check_log_end(base_offset)?;
        self.ensure_not_fenced()?;
        self.remove_indexes(base_offset)?;

        let path = self.dir.join(names::segment_file(base_offset, names::LOG));
        let file = self
            .disk()
            .open(&path, OpenMode::Create)
            .map_err(|error| LogError::from_write(&path, "create", error))?;
        self.names_changed = true;
        segments.push(Arc::new(Segment::new_active(
            path,
            base_offset,
            file.clone(),
        )));
        Ok((segments, file))
    }

    /// Fails if the log ends before its durable end, because then it is unknown where the missing
    /// records are.
    pub(super) fn check_log_end(&self, end: Offset) -> Result<(), LogError> {
        if end >= self.durable_end {
            return Ok(());
        }
        let path = self.dir.to_owned();
        Err(LogError::TailMissing {
            path,
            end,
            recovery_point: self.durable_end,
        })
    }
}
