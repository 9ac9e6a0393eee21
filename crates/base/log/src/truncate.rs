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
use crate::index::{SegmentIndex, to_relative_offset};
use crate::log::damage::ScrubError;
use crate::log::{Log, LogWriter};
use crate::names;
use crate::producers::ProducerStates;
use crate::quarantine::Quarantine;
use crate::rescan::{ProducerReplayState, can_replay_from_snapshot, replay_producer_state};
use crate::segment::times::LastTimeEntry;
use crate::segment::{Segment, read_first_timestamp};
use crate::slice::DiskWait;
use crate::throttle::Unthrottled;
use crate::walk::HeaderWalk;

/// The maximum size of a producer snapshot.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

/// What a truncation keeps and removes.
struct TruncationPlan {
    end_offset: Offset,
    /// The position of the new end in the last segment.
    position: u32,
    /// The segment that has the new end, as it is before the truncation.
    truncated_segment: Arc<Segment>,
    removed_segments: Vec<Arc<Segment>>,
    /// Producer snapshots after the end, which are removed.
    removed_snapshots: Vec<PathBuf>,
    remaining_segments: Vec<Arc<Segment>>,
    /// The last of `remaining_segments`, and its file.
    active_segment: Arc<Segment>,
    file: Arc<dyn File>,
    producers: ProducerStates,
    first_timestamp: Option<Timestamp>,
}

impl Log {
    /// Truncates the log so that it ends at `target`. It ends earlier if `target` is inside a
    /// batch, or if compaction left nothing right before it. Removes nothing if the log already
    /// ends at or before `target`. Fails if `target` is before the log start. Damaged records that
    /// are in the way are quarantined and skipped.
    pub fn truncate_to(&self, target: Offset) -> Result<(), LogError> {
        if target < self.log_end() {
            // The truncation needs the whole index, and would read the gap under its locks.
            self.fill_index_gap();
        }
        loop {
            let damage_before = self.damaged_ranges();
            let result = self.try_truncate(target);
            let Err(LogError::Damaged { path, .. }) = &result else {
                return result;
            };

            // The next attempt skips what is quarantined.
            let scrub_result = self.scrub_file(path, &Unthrottled);
            self.ensure_writable()?;
            if let Err(ScrubError::Storage(error)) = scrub_result {
                return self.fence_dir_unless_transient(Err(error));
            }
            if self.damaged_ranges() == damage_before {
                // The scrub found nothing new, so another attempt would fail in the same way.
                return self.fence_dir_on_error(result);
            }
        }
    }

    /// Makes one attempt to truncate the log to the offset `target`. If it finds unknown damage
    /// while it prepares, it returns that error and has truncated nothing.
    fn try_truncate(&self, target: Offset) -> Result<(), LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        if target < log_start {
            return Err(LogError::OutOfRange {
                offset: target,
                log_start,
                log_end,
            });
        }

        if target >= log_end {
            // This replica may have begun an epoch as the leader without appending a record. Other
            // replicas do not know that epoch.
            let _writer = self.writer.lock();
            let log_end = self.log_end();
            self.epochs
                .update(|epochs| epochs.truncate_from_end(log_end));
            return Ok(());
        }

        // After this, no sync has to write files for segments that are removed now.
        self.sync_locked()?;
        let mut writer = self.writer.lock();
        let prepared = match self.plan_truncation(target) {
            Err(damage @ LogError::Damaged { .. }) => return Err(damage),
            prepared => prepared,
        };
        let Some(plan) = self.fence_dir_unless_transient(prepared)? else {
            return Ok(());
        };
        if plan.end_offset < log_start {
            // The log starts inside a batch or a gap, and nothing is left after its start.
            return self.truncate_fully_locked(writer, log_start);
        }

        // The durable end is lowered before the files change, so that no crash leaves it above the
        // log end.
        self.lower_ends(&mut writer, plan.end_offset)?;
        self.quarantine_at_replay.store(self.quarantine.load_full());
        self.fence_dir_on_error(self.truncate_files(&mut writer, plan))
    }

    /// Plans a truncation to the offset `target`, without changing anything: finds the new end, and
    /// rebuilds the last segment's indexes and the producer state there. Returns `None` if there is
    /// nothing to truncate.
    fn plan_truncation(&self, target: Offset) -> Result<Option<TruncationPlan>, LogError> {
        let disk = &*self.env.disk;
        let segments = self.segments.load_full();
        let segment_index = segments
            .partition_point(|segment| segment.base_offset <= target)
            .saturating_sub(1);
        let Some((truncated_segment, removed_segments)) = segments
            .get(segment_index..)
            .and_then(|rest| rest.split_first())
        else {
            return Ok(None);
        };
        let path = truncated_segment.path();
        let file = disk.open(&path, OpenMode::Write);
        let file = file.map_err(|error| LogError::io(&path, "open", error))?;
        let segment_end = truncated_segment.end();
        let damaged_ranges = self.damaged_ranges();
        let range_at_target = damaged_ranges
            .iter()
            .find(|range| range.start_offset <= target && target < range.end_offset);
        // Everything from `position` on goes. No batch before it extends beyond `offset_limit`.
        let (position, offset_limit) = if let Some(range) = range_at_target
            .filter(|range| range.segment_base_offset == truncated_segment.base_offset)
        {
            (range.position, range.start_offset)
        } else {
            match self.find_batch(
                truncated_segment,
                &*file,
                segment_end,
                target,
                DiskWait::Allowed,
            )? {
                None => (segment_end.size, segment_end.next_offset),
                Some((position, base_offset)) => (position, base_offset.min(target)),
            }
        };
        let index = truncated_segment.with_index(
            disk,
            &self.segment_cache,
            truncated_segment.base_offset,
            SegmentIndex::clone,
        )?;

        let active_segment = Arc::new(Segment::new_active(
            path.clone(),
            truncated_segment.base_offset,
            file.clone(),
        ));
        let mut quarantine = self
            .quarantine
            .load()
            .as_ref()
            .map_or_else(Quarantine::default, |quarantine| (**quarantine).clone());
        quarantine.retain(|range| range.end_offset <= offset_limit);
        active_segment
            .set_damaged_regions(quarantine.damaged_regions(truncated_segment.base_offset));
        let index_interval_bytes = self.config.load().index_interval_bytes;
        // The active segment's indexes are in memory. Those of a sealed one come from files without
        // a checksum.
        let trust = if removed_segments.is_empty() {
            IndexTrust::Trusted
        } else {
            IndexTrust::Unverified
        };
        resume_from_index(
            &active_segment,
            &*file,
            index,
            trust,
            offset_limit,
            position,
        );
        let mut walk = active_segment.batches(&*file, active_segment.end().size, position);
        loop {
            active_segment.skip_damaged_region();
            let next_batch = walk
                .next()
                .map_err(|error| error.into_log_error(&path, active_segment.end().next_offset))?;
            let Some((_, batch)) = next_batch else { break };
            active_segment.publish_read(&batch, index_interval_bytes);
        }
        // There may be a gap before the first batch that goes.
        let end = active_segment.end().next_offset;
        if end > offset_limit {
            return Err(LogError::Damaged {
                path,
                position: u64::from(position),
                offset: offset_limit,
                what: format!("the previous batch ends at offset {end}"),
            });
        }
        let (mut aborted, old_unindexed_end) = self.known_aborted(truncated_segment);
        Arc::make_mut(&mut aborted).retain(|entry| entry.transaction.marker_offset < end);
        active_segment.txn_index.set_in_memory(
            aborted,
            old_unindexed_end
                .map(|unindexed_end| unindexed_end.min(end))
                .filter(|unindexed_end| *unindexed_end > truncated_segment.base_offset),
        );
        let mut remaining_segments: Vec<Arc<Segment>> =
            segments.iter().take(segment_index).cloned().collect();
        remaining_segments.push(active_segment.clone());
        let (producers, removed_snapshots) = self.rebuild_producers_at(&remaining_segments, end)?;
        let first_timestamp = read_first_timestamp(&*file, &active_segment)?;
        let truncated_segment = truncated_segment.clone();
        let removed_segments = removed_segments.to_vec();
        Ok(Some(TruncationPlan {
            end_offset: end,
            position,
            truncated_segment,
            removed_segments,
            removed_snapshots,
            remaining_segments,
            active_segment,
            file,
            producers,
            first_timestamp,
        }))
    }

    /// The first step of a truncation: lowers the log end, the durable end and the recovery point
    /// to `end`, and records that in the write-ahead journal, so that nothing after it counts as
    /// durable. Restores the old state if that fails, as on a full disk.
    fn lower_ends(&self, writer: &mut LogWriter, end: Offset) -> Result<(), LogError> {
        let old_log_end = self.log_end();
        let old_durable_end = self.durable_end();
        self.durable_end.fetch_min(end.0, Ordering::AcqRel);
        self.synced_end.fetch_min(end.0, Ordering::AcqRel);
        self.compaction.truncate_to(end);
        self.log_end.store(end.0, Ordering::Release);

        let result = self.journal.as_ref().map_or(Ok(()), |journal_handle| {
            journal_handle.commit_truncation(self.checkpoint_offsets())
        });
        let result = self.fence_dir_unless_transient(result);
        if result.is_err() {
            // All records still exist and are durable, but the small files may not be. Leave
            // `synced_end` low, so that the next sync writes them and raises it.
            self.log_end.store(old_log_end.0, Ordering::Release);
            self.durable_end
                .fetch_max(old_durable_end.0, Ordering::AcqRel);
            writer.unsynced.is_active_segment_dirty = true;
            if let Some(journal_handle) = &self.journal {
                journal_handle.queue_offsets(self.checkpoint_offsets());
            }
        } else {
            self.epochs.update(|epochs| epochs.truncate_from_end(end));
        }
        result
    }

    /// Carries out a planned truncation: removes the later segments and snapshots, shortens and
    /// syncs the last segment, and installs the new producer and transaction state. If this fails,
    /// files may be partly truncated, so the caller must stop all writes to the log directory.
    fn truncate_files(&self, writer: &mut LogWriter, plan: TruncationPlan) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let TruncationPlan {
            end_offset: end,
            position,
            truncated_segment,
            file,
            active_segment,
            ..
        } = plan;
        // Do this before the files change, because new records will reuse these offsets.
        self.retain_damaged_ranges(|range| range.end_offset <= end)?;
        truncated_segment.set_damaged_regions(self.damaged_regions(truncated_segment.base_offset));

        for segment in plan.removed_segments.iter().rev() {
            for extension in [
                names::LOG,
                names::INDEX,
                names::TIME_INDEX,
                names::TXN_INDEX,
            ] {
                files::remove(disk, &segment.path_with_extension(extension))?;
            }
        }

        for extension in [names::INDEX, names::TIME_INDEX] {
            files::remove(disk, &truncated_segment.path_with_extension(extension))?;
        }

        if active_segment
            .txn_index
            .complete_list()
            .is_none_or(|list| list.is_empty())
        {
            // Otherwise the file stays, because snapshots before the end rely on it. Its later
            // entries are ignored until it is written again.
            files::remove(
                disk,
                &truncated_segment.path_with_extension(names::TXN_INDEX),
            )?;
        }

        let to_error = |error| LogError::io(&truncated_segment.path(), "truncate", error);
        file.set_len(u64::from(position)).map_err(to_error)?;
        file.sync_data().map_err(to_error)?;
        for snapshot in &plan.removed_snapshots {
            files::remove(disk, snapshot)?;
        }

        self.sync_partition_dir()?;
        self.transactions
            .update(|unstable| unstable.truncate(end, &plan.producers));
        writer.producers = plan.producers;
        writer.switch_segment(active_segment, file);
        writer.first_timestamp = plan.first_timestamp;
        writer.extra_snapshot_offset = None;
        writer.unsynced.truncate(end);
        self.segments.store(Arc::new(plan.remaining_segments));
        Ok(())
    }

    /// Syncs the partition directory when that cannot be postponed. If there is no file descriptor
    /// for it, syncs the whole file system, for which a descriptor is always open.
    pub(crate) fn sync_partition_dir(&self) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        match (files::sync_dir(disk, &self.dir), self.dir.parent()) {
            (Err(error), Some(log_dir)) if error.is_too_many_open_files() => disk
                .sync_all(log_dir)
                .map_err(|error| LogError::io(log_dir, "sync", error)),
            (result, _) => result,
        }
    }

    /// Rebuilds the producer state at the offset `end` for a truncation, from the last usable
    /// snapshot and the batches after it. Also returns the paths of the snapshots after `end`,
    /// which have to be removed.
    fn rebuild_producers_at(
        &self,
        segments: &[Arc<Segment>],
        end: Offset,
    ) -> Result<(ProducerStates, Vec<PathBuf>), LogError> {
        let disk = &*self.env.disk;
        let now_ms = self.env.clock.wall_ms();
        let entries = disk
            .read_dir(&self.dir)
            .map_err(|error| LogError::io(&self.dir, "list", error))?;
        let mut replay_start = segments
            .first()
            .map_or(Offset::ZERO, |segment| segment.base_offset);
        let mut producers = ProducerStates::default();
        let mut later_snapshots = Vec::new();
        let compacted_end = self.config.load().cleanup.compact.then_some(end);

        for entry in &entries {
            let Some((offset, names::SNAPSHOT)) = names::parse_segment_file(&entry.name) else {
                continue;
            };

            let path = self.dir.join(&entry.name);
            if offset > end {
                later_snapshots.push(path);
                continue;
            }

            match disk
                .read(&path, SNAPSHOT_BYTES_MAX)
                .map_err(|error| LogError::io(&path, "read", error))
            {
                // Do not skip this snapshot: it may have the only trace of batches that were
                // deleted.
                Err(error) if error.is_too_many_open_files() => return Err(error),
                Ok(bytes)
                    if let Ok(snapshot_state) = ProducerStates::decode(&bytes, now_ms)
                        && can_replay_from_snapshot(
                            offset,
                            &snapshot_state,
                            segments,
                            compacted_end,
                        ) =>
                {
                    replay_start = offset;
                    producers = snapshot_state;
                }
                Ok(_) | Err(_) => {}
            }
        }

        let mut state = ProducerReplayState {
            producers,
            ..ProducerReplayState::default()
        };
        replay_producer_state(
            disk,
            &self.segment_cache,
            segments,
            replay_start,
            end,
            &mut state,
            now_ms,
        )?;
        state.producers.invalidate_verifications();
        Ok((state.producers, later_snapshots))
    }
}

/// Whether the entries of an index can be relied on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexTrust {
    /// They were built in memory, or their files match a stored checksum.
    Trusted,
    /// They come from files without a checksum.
    Unverified,
}

/// Initializes an empty `segment` from the entries of `index` for the batches before the offset
/// `end` and the position `size`, so that the caller only has to read the batches after them. The
/// last entry is left out, because that read adds it again. Leaves the segment empty if that entry
/// does not point to a batch, or if the batches contradict the greatest timestamp of an unverified
/// index.
pub(crate) fn resume_from_index(
    segment: &Segment,
    file: &dyn File,
    mut index: SegmentIndex,
    trust: IndexTrust,
    end: Offset,
    size: u32,
) {
    let base_offset = segment.base_offset;
    let relative_end = to_relative_offset(base_offset, end);
    index
        .offsets
        .retain(|entry| entry.relative_offset < relative_end && entry.position < size);
    let Some(last_entry) = index.offsets.pop() else {
        return;
    };
    let position =
        HeaderWalk::from_index_hint(file, base_offset, Some(last_entry), 0, size).position();
    if position != last_entry.position {
        return;
    }

    index
        .times
        .retain(|entry| entry.relative_offset <= last_entry.relative_offset);
    let indexed_end = base_offset
        .plus(i64::from(last_entry.relative_offset))
        .next();
    if trust == IndexTrust::Unverified
        && matches!(
            segment.confirms_time_entry(file, LastTimeEntry::from_index(&index), indexed_end, size),
            Ok(false)
        )
    {
        return;
    }

    index
        .times
        .retain(|entry| entry.relative_offset < last_entry.relative_offset);
    let next_offset = index.offsets.last().map_or(base_offset, |entry| {
        base_offset.plus(i64::from(entry.relative_offset)).next()
    });
    segment.restore_from_index(index, last_entry.position, next_offset);
}

#[cfg(test)]
mod tests;
