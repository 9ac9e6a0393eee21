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

use super::opening::Opening;
use crate::catalogue::{CleanClose, Marks};
use crate::config::Durability;
use crate::error::LogError;
use crate::files;
use crate::journal::joined::JournalHandle;
use crate::log::unsynced::Pending;
use crate::names;
use crate::segment::{Extent, Segment};
use crate::torn;

/// A `.log` file in the partition directory.
pub(super) struct SegmentFile {
    pub base: Offset,
    pub path: PathBuf,
    pub size: u32,
}

/// The segments of the log, and the open file of the last one.
pub(super) type LoadedSegments = (Vec<Arc<Segment>>, Arc<dyn File>);

/// Whether the last segment has not changed since the log was closed.
pub(super) fn matches_rest(found: &[SegmentFile], rest: CleanClose) -> bool {
    found.last().is_some_and(|last| last.base == rest.last_base && last.size == rest.last_size)
}

impl Opening<'_> {
    /// Lists the `.log` files, sorted by base offset.
    pub(super) fn segments(&self, names: &[DirEntry]) -> Result<Vec<SegmentFile>, LogError> {
        let mut found = Vec::new();
        for entry in names {
            let Some((base, names::LOG)) = names::parse_segment_file(&entry.name) else { continue };
            let path = self.dir.join(&entry.name);
            let failed = |error| LogError::io(&path, "open", error);
            let len =
                self.disk().open(&path, OpenMode::Read).map_err(failed)?.len().map_err(failed)?;
            let size = u32::try_from(len).ok().filter(|size| *size <= i32::MAX.unsigned_abs());
            let size = size.ok_or_else(|| LogError::Damaged {
                path: path.clone(),
                position: len,
                offset: base,
                what: "a segment holds at most 2 GiB".to_owned(),
            })?;
            found.push(SegmentFile { base, path, size });
        }
        Ok(found)
    }

    /// Adds the producer snapshot at the recovery point to the next sync, if a segment begins there.
    ///
    /// Recovery trusts this snapshot, although a killed process may not have synced it. After retention deletes the earlier segments,
    /// only the snapshot holds the state of their producers.
    pub(super) fn sync_snapshot_later(&mut self, found: &[SegmentFile]) -> Result<(), LogError> {
        let base = self.recovery_point;
        let is_after_another = found.iter().skip(1).any(|segment| segment.base == base);
        let path = self.dir.join(names::segment_file(base, names::SNAPSHOT));
        if !self.clean && is_after_another && self.disk().exists(&path) {
            let file = self.disk().open(&path, OpenMode::Write);
            self.small.push(file.map_err(|error| LogError::io(&path, "open", error))?);
        }
        Ok(())
    }

    /// Makes sure that a recovery finds and trusts the snapshot at `base`, because the caller removes the segments before it.
    fn secure_snapshot(
        &self,
        joined: &JournalHandle,
        base: Offset,
        log_start: Offset,
    ) -> Result<(), LogError> {
        if !self.clean {
            let path = self.dir.join(names::segment_file(base, names::SNAPSHOT));
            let file = self.disk().open(&path, OpenMode::Write);
            let file = file.map_err(|error| LogError::io(&path, "open", error))?;

            let synced = file.sync_data().map_err(|error| LogError::io(&path, "sync", error));
            match synced.and_then(|()| files::sync_dir(self.disk(), self.dir)) {
                Err(error) if error.is_passing() => return Err(error),
                synced => joined.journal.fencing(synced)?,
            }
        }

        // The recovery point of a log that came to rest may be only in memory.
        joined.mark(Marks { log_start, recovery_point: base, durable_end: base })
    }

    /// Removes the segments before the log start.
    pub(super) fn drop_deleted(
        &mut self,
        found: &mut Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<(), LogError> {
        // These segments were deleted, but a crash may have restored their names. If there is no
        // trusted producer snapshot for the first segment that stays, keep them all: they are
        // needed to rebuild the state of the producers, and retention deletes them later.
        let mut keep = found.partition_point(|segment| segment.base <= log_start).saturating_sub(1);
        if let Some(first) = found.get(keep)
            && !(self.trusts(first.base) && self.snapshot(first.base).is_some())
        {
            keep = 0;
        }

        if keep > 0
            && !self.is_fenced()
            && let (Some(joined), Some(first)) = (self.journal, found.get(keep))
        {
            self.secure_snapshot(joined, first.base, log_start)?;
            joined.forget(first.base)?;
        }

        for gone in found.drain(..keep) {
            self.remove_segment(gone.base)?;
        }
        self.check_front(found, log_start)
    }

    pub(super) fn remove_indexes(&mut self, base: Offset) -> Result<(), LogError> {
        for kind in [names::INDEX, names::TIME_INDEX] {
            let stale = self.dir.join(names::segment_file(base, kind));
            if self.disk().exists(&stale) {
                self.remove(&stale)?;
            }
        }
        Ok(())
    }

    pub(super) fn remove_segment(&mut self, base: Offset) -> Result<(), LogError> {
        let kinds =
            [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX, names::SNAPSHOT];
        for kind in kinds {
            let path = self.dir.join(names::segment_file(base, kind));
            self.remove(&path)?;
        }
        Ok(())
    }

    /// Removes a segment that follows a torn write or a gap, and keeps its records aside.
    pub(super) fn discard_segment(&mut self, segment: &SegmentFile) -> Result<(), LogError> {
        if segment.size > 0
            && let Some(copy) = self.torn_copy(segment.base)
        {
            let renamed = self.disk().rename(&segment.path, &copy);
            renamed.map_err(|error| LogError::of_write(&segment.path, "rename", error))?;
            torn::report(&segment.path, 0, &copy);
        }
        self.remove_segment(segment.base)
    }

    /// Where to keep the records from `first` on, which are cut off as torn. `None` on a relaxed
    /// topic, which loses acknowledged records in any power cut.
    pub(super) fn torn_copy(&self, first: Offset) -> Option<PathBuf> {
        let is_kept = self.durability == Durability::Fsync && !self.is_fenced();
        let kind = format!("{}{}", self.env.clock.wall_ms(), names::TORN);
        is_kept.then(|| self.dir.join(names::segment_file(first, &kind)))
    }

    /// Trusts, checks, truncates or removes each segment. Appends can continue in the last one.
    pub(super) fn load_segments(
        &mut self,
        found: Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<LoadedSegments, LogError> {
        let mut segments: Vec<Arc<Segment>> = Vec::with_capacity(found.len().max(1));
        let mut open: Option<Arc<dyn File>> = None;
        let bases: Vec<Offset> = found.iter().map(|segment| segment.base).collect();
        for (at, segment) in found.into_iter().enumerate() {
            if self.cut {
                self.discard_segment(&segment)?;
                continue;
            }

            let next_base = bases.get(at + 1).copied();
            if let Some(next) = next_base
                && (self.clean || next < self.recovery_point)
            {
                // There is durable data after this segment, so its indexes were written and synced
                // too.
                let extent = Extent { size: segment.size, next };
                let sealed = Segment::sealed(segment.path, segment.base, extent);
                sealed.set_holes(self.quarantine.holes(sealed.base));
                segments.push(Arc::new(sealed));
                open = None;
                continue;
            }

            let expected = segments.last().map(|before| before.extent().next);
            if let Some(expected) = expected
                && expected != segment.base
            {
                self.check_gap(&segment, expected)?;
                self.cut = true;
                self.discard_segment(&segment)?;
                continue;
            }

            if open.is_some() {
                self.seal_last(&segments);
            }

            let (checked, file) = self.check_segment(&segment, next_base)?;
            segments.push(checked);
            open = Some(file);
        }

        if segments.last().is_some_and(|last| last.ends_in_hole()) && open.take().is_some() {
            // A damaged end must stay unchanged, so the log continues in a new segment.
            self.seal_last(&segments);
        }

        match open {
            Some(file) => Ok((segments, file)),
            None => self.add_segment(segments, log_start),
        }
    }

    fn seal_last(&mut self, segments: &[Arc<Segment>]) {
        if let Some(last) = segments.last() {
            let index = last.seal();
            self.pending.push(Pending::Indexes(last.clone(), index));
        }
    }

    /// Appends a new, empty active segment after the last one, or at `log_start` if there is none.
    fn add_segment(
        &mut self,
        mut segments: Vec<Arc<Segment>>,
        log_start: Offset,
    ) -> Result<LoadedSegments, LogError> {
        let base = segments.last().map_or(log_start, |last| last.extent().next);
        // Check this before creating the file, which the next start would take for the rest of the
        // log.
        self.check_end(base)?;
        self.check_fence()?;
        self.remove_indexes(base)?;

        let path = self.dir.join(names::segment_file(base, names::LOG));
        let file = self
            .disk()
            .open(&path, OpenMode::Create)
            .map_err(|error| LogError::of_write(&path, "create", error))?;
        self.names_changed = true;
        segments.push(Arc::new(Segment::active(path, base, file.clone())));
        Ok((segments, file))
    }

    /// Fails if the log ends before its durable end, because then it is unknown where the missing
    /// records are.
    pub(super) fn check_end(&self, end: Offset) -> Result<(), LogError> {
        if end >= self.durable {
            return Ok(());
        }
        let path = self.dir.to_owned();
        Err(LogError::TailMissing { path, end, recovery_point: self.durable })
    }
}
