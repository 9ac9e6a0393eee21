//! Truncates the end of a log that the new leader does not have.
//!
//! Everything that has to be read or opened is read or opened before anything changes. Then the
//! recovery point and the durable end are lowered, so that no crash leaves them above the log end.
//! The files come last. Everything is synced before this returns, because truncated records must
//! not reappear after newer ones.
//!
//! If disk space or file descriptors run out before a segment file is changed, the log is left as
//! it was, and the truncation can be tried again. After that, any failure fences the log.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::File;
use env::disk::OpenMode;
use records::{Offset, Timestamp};

use crate::error::LogError;
use crate::files;
use crate::index::{Index, relative};
use crate::log::damage::ScrubError;
use crate::log::{Log, Writer};
use crate::names;
use crate::pace::FullSpeed;
use crate::producers::Producers;
use crate::quarantine::Quarantine;
use crate::rescan::{ReplayState, can_resume, replay};
use crate::segment::times::NewestEntry;
use crate::segment::{BatchSummary, Segment, first_timestamp};
use crate::slice::Wait;
use crate::walk::HeaderWalk;

/// The maximum size of a producer snapshot.
const SNAPSHOT_MAX: u64 = 64 << 20;

/// What a truncation keeps and removes.
struct Truncation {
    end: Offset,
    /// The position of the new end in the last segment.
    position: u32,
    kept: Arc<Segment>,
    later: Vec<Arc<Segment>>,
    /// Producer snapshots after the end, which are removed.
    snapshots: Vec<PathBuf>,
    left: Vec<Arc<Segment>>,
    /// The last segment in `left`, and its file.
    active: Arc<Segment>,
    file: Arc<dyn File>,
    producers: Producers,
    first_timestamp: Option<Timestamp>,
}

impl Log {
    /// Truncates the log so that it ends at `to`. It ends earlier if `to` is inside a batch, or if
    /// compaction left nothing right before `to`. Removes nothing if the log already ends at or
    /// before `to`. Fails if `to` is before the log start.
    pub fn truncate_to(&self, to: Offset) -> Result<(), LogError> {
        loop {
            let known = self.damages();
            let result = self.truncate_unless_damaged(to);
            let Err(LogError::Damaged { path, .. }) = &result else { return result };

            // The next attempt skips what is quarantined.
            let scrubbed = self.scrub_file(path, &FullSpeed);
            self.check_open()?;
            if let Err(ScrubError::Storage(error)) = scrubbed {
                return self.fenced_unless_passing(Err(error));
            }
            if self.damages() == known {
                return self.fencing(result);
            }
        }
    }

    /// Makes one attempt at [`Log::truncate_to`]. If it finds unknown damage while it prepares, it returns that error and has truncated
    /// nothing.
    fn truncate_unless_damaged(&self, to: Offset) -> Result<(), LogError> {
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        if to < log_start {
            return Err(LogError::OutOfRange { offset: to, log_start, log_end });
        }

        if to >= log_end {
            // This replica may have begun an epoch as the leader without appending a record. Other
            // replicas do not know that epoch.
            let _writer = self.writer.lock();
            let log_end = self.log_end();
            self.epochs.change(|epochs| epochs.truncate_from_end(log_end));
            return Ok(());
        }

        // After this, no sync has to write files for segments that are removed now.
        self.sync_locked()?;
        let mut writer = self.writer.lock();
        let prepared = match self.prepare_truncation(to) {
            Err(damaged @ LogError::Damaged { .. }) => return Err(damaged),
            prepared => prepared,
        };
        let Some(cut) = self.fenced_unless_passing(prepared)? else { return Ok(()) };
        if cut.end < log_start {
            // The log starts inside a batch or a gap, and nothing is left after its start.
            return self.restart(writer, log_start);
        }

        self.lower_ends(&mut writer, cut.end)?;
        self.replayed_with.store(self.quarantine.load_full());
        self.fencing(self.truncate_files(&mut writer, cut))
    }

    /// Determines what will be left, without changing anything. Returns `None` if there is nothing
    /// to truncate.
    fn prepare_truncation(&self, to: Offset) -> Result<Option<Truncation>, LogError> {
        let disk = &*self.env.disk;
        let segments = self.segments.load_full();
        let at = segments.partition_point(|segment| segment.base <= to).saturating_sub(1);
        let Some((kept, later)) = segments.get(at..).and_then(|rest| rest.split_first()) else {
            return Ok(None);
        };
        let path = kept.path();
        let file = disk.open(&path, OpenMode::Write);
        let file = file.map_err(|error| LogError::io(&path, "open", error))?;
        let extent = kept.extent();
        let damages = self.damages();
        let damaged = damages.iter().find(|range| range.first <= to && to < range.end);
        // Everything from `position` on goes. No batch before it extends beyond `limit`.
        let (position, limit) = if let Some(range) = damaged.filter(|at| at.segment == kept.base) {
            (range.position, range.first)
        } else {
            match self.find(kept, &*file, extent, to, Wait::ForDisk)? {
                None => (extent.size, extent.next),
                Some((position, base)) => (position, base.min(to)),
            }
        };
        let index = kept.with_index(disk, &self.warm, Index::clone)?;

        let active = Arc::new(Segment::active(path.clone(), kept.base, file.clone()));
        let mut quarantine =
            self.quarantine.load().as_ref().map_or_else(Quarantine::default, |it| (**it).clone());
        quarantine.retain(|range| range.end <= limit);
        active.set_holes(quarantine.holes(kept.base));
        let interval = self.config.load().index_interval_bytes;
        resume(&active, &*file, index, later.is_empty(), limit, position);
        let mut walk = active.headers(&*file, active.extent().size, position);
        loop {
            active.skip_hole();
            let step = walk.next().map_err(|error| error.in_file(&path, active.extent().next))?;
            let Some((_, header)) = step else { break };
            active.publish(&[BatchSummary::of(&header)], interval);
        }
        // There may be a gap before the first batch that goes.
        let end = active.extent().next;
        if end > limit {
            return Err(LogError::Damaged {
                path,
                position: u64::from(position),
                offset: limit,
                what: format!("the previous batch ends at offset {end}"),
            });
        }
        let (mut aborted, unlisted) = self.aborted_of(kept);
        Arc::make_mut(&mut aborted).retain(|entry| entry.transaction.last < end);
        active.aborted.set(aborted, unlisted.map(|it| it.min(end)).filter(|it| *it > kept.base));
        let mut left: Vec<Arc<Segment>> = segments.iter().take(at).cloned().collect();
        left.push(active.clone());
        let (producers, snapshots) = self.producers_before(&left, end)?;
        let first_timestamp = first_timestamp(&*file, &active)?;
        let kept = kept.clone();
        let later = later.to_vec();
        Ok(Some(Truncation {
            end,
            position,
            kept,
            later,
            snapshots,
            left,
            active,
            file,
            producers,
            first_timestamp,
        }))
    }

    /// Durably records the new end of the log, so that nothing after it counts as durable. Restores
    /// the old state if the disk is full or there is no file descriptor.
    fn lower_ends(&self, writer: &mut Writer, end: Offset) -> Result<(), LogError> {
        let log_end = self.log_end();
        let durable_end = self.durable_end();
        self.durable_end.fetch_min(end.0, Ordering::AcqRel);
        self.synced_end.fetch_min(end.0, Ordering::AcqRel);
        self.compaction.cut(end);
        self.log_end.store(end.0, Ordering::Release);

        let lowered = self.journal.as_ref().map_or(Ok(()), |joined| joined.cut(self.marks()));
        let lowered = self.fenced_unless_passing(lowered);
        if lowered.is_err() {
            // All records still exist and are durable, but the small files may not be. Leave
            // `synced_end` low, so that the next sync writes them and raises it.
            self.log_end.store(log_end.0, Ordering::Release);
            self.durable_end.fetch_max(durable_end.0, Ordering::AcqRel);
            writer.unsynced.active = true;
            if let Some(joined) = &self.journal {
                joined.mark_later(self.marks());
            }
        } else {
            self.epochs.change(|epochs| epochs.truncate_from_end(end));
        }
        lowered
    }

    /// Truncates the files. If this fails, files may be partly truncated, or damage may no longer
    /// be listed, so the caller fences the log.
    fn truncate_files(&self, writer: &mut Writer, cut: Truncation) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let Truncation { end, position, kept, file, active, .. } = cut;
        // Do this before the files change, because new records will reuse these offsets.
        self.retain_damage(|range| range.end <= end)?;
        kept.set_holes(self.holes(kept.base));

        for segment in cut.later.iter().rev() {
            for kind in [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
                files::remove(disk, &segment.sibling(kind))?;
            }
        }

        for kind in [names::INDEX, names::TIME_INDEX] {
            files::remove(disk, &kept.sibling(kind))?;
        }

        if active.aborted.complete().is_none_or(|list| list.is_empty()) {
            // Otherwise the file stays, because snapshots before the end rely on it. Its later
            // entries are ignored until it is written again.
            files::remove(disk, &kept.sibling(names::TXN_INDEX))?;
        }

        let failed = |error| LogError::io(&kept.path(), "truncate", error);
        file.set_len(u64::from(position)).map_err(failed)?;
        file.sync_data().map_err(failed)?;
        for snapshot in &cut.snapshots {
            files::remove(disk, snapshot)?;
        }

        self.sync_names()?;
        self.transactions.change(|ongoing| ongoing.truncate(end, &cut.producers));
        writer.producers = cut.producers;
        writer.switch_to(active, file);
        writer.first_timestamp = cut.first_timestamp;
        writer.extra_snapshot = None;
        writer.unsynced.truncate(end);
        self.segments.store(Arc::new(cut.left));
        Ok(())
    }

    /// Syncs the partition directory when that cannot be postponed. If there is no file descriptor
    /// for it, syncs the whole file system, for which a descriptor is always open.
    pub(crate) fn sync_names(&self) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        match (files::sync_dir(disk, &self.dir), self.dir.parent()) {
            (Err(error), Some(log_dir)) if error.is_too_many_open() => {
                disk.sync_all(log_dir).map_err(|error| LogError::io(log_dir, "sync", error))
            }
            (synced, _) => synced,
        }
    }

    /// The producer state at `end`, and the snapshots after it.
    fn producers_before(
        &self,
        segments: &[Arc<Segment>],
        end: Offset,
    ) -> Result<(Producers, Vec<PathBuf>), LogError> {
        let disk = &*self.env.disk;
        let now = self.env.clock.wall_ms();
        let entries =
            disk.read_dir(&self.dir).map_err(|error| LogError::io(&self.dir, "list", error))?;
        let mut from = segments.first().map_or(Offset::ZERO, |segment| segment.base);
        let mut producers = Producers::default();
        let mut later = Vec::new();
        let compacted_to = self.config.load().cleanup.compact.then_some(end);

        for entry in &entries {
            let Some((offset, names::SNAPSHOT)) = names::parse_segment_file(&entry.name) else {
                continue;
            };

            let path = self.dir.join(&entry.name);
            if offset > end {
                later.push(path);
                continue;
            }

            match disk.read(&path, SNAPSHOT_MAX).map_err(|error| LogError::io(&path, "read", error))
            {
                // Do not skip this snapshot: it may have the only trace of batches that were
                // deleted.
                Err(error) if error.is_too_many_open() => return Err(error),
                Ok(bytes)
                    if let Ok(read) = Producers::decode(&bytes, now)
                        && can_resume(offset, &read, segments, compacted_to) =>
                {
                    from = offset;
                    producers = read;
                }
                Ok(_) | Err(_) => {}
            }
        }

        let mut state = ReplayState { producers, ..ReplayState::default() };
        replay(disk, &self.warm, segments, from, end, &mut state, now)?;
        state.producers.void_verifications();
        Ok((state.producers, later))
    }
}

/// Resumes a segment from the index entries for the batches before `end` and `size`. The last entry
/// is left out, because the walk that follows adds it again. If that entry does not point to a
/// batch, all entries are discarded. So are those of an index that is not `is_sure`, because it comes
/// from files without a checksum, if the batches contradict its greatest timestamp.
pub(crate) fn resume(
    segment: &Segment,
    file: &dyn File,
    mut index: Index,
    is_sure: bool,
    end: Offset,
    size: u32,
) {
    let base = segment.base;
    let before = relative(base, end);
    index.offsets.retain(|entry| entry.relative < before && entry.position < size);
    let Some(last) = index.offsets.pop() else { return };
    let position = HeaderWalk::hinted(file, base, Some(last), 0, size).position();
    if position != last.position {
        return;
    }

    index.times.retain(|entry| entry.relative <= last.relative);
    let covered = base.plus(i64::from(last.relative)).next();
    if !is_sure
        && matches!(segment.confirms(file, NewestEntry::of(&index), covered, size), Ok(false))
    {
        return;
    }

    index.times.retain(|entry| entry.relative < last.relative);
    let next =
        index.offsets.last().map_or(base, |entry| base.plus(i64::from(entry.relative)).next());
    segment.resume(index, last.position, next);
}

#[cfg(test)]
mod tests;
