//! Removes records from the front of the log: retention by time, size and log start, and deletion
//! on request.
//!
//! The log start never goes back, not even after a crash. It is recorded before any file is
//! changed, and recovery removes whatever a crash restores before it. Files are first renamed and
//! then removed after a delay, so that readers that have just found them can finish.

mod removal;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use records::{Offset, Timestamp};

use crate::config::{Durability, LogConfig};
use crate::error::LogError;
use crate::files;
use crate::log::{DeletedSegments, Log};
use crate::names;
use crate::segment::{Segment, SegmentCache};

/// A smaller active segment is not rolled for the sake of its trimmed records.
const TRIMMED_SEGMENT_BYTES_MIN: u32 = 64 << 10;

/// The result of applying retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionReport {
    /// Whether the active segment was rolled.
    pub rolled: bool,
    /// The number of segments that were removed from the log.
    pub segments_deleted: usize,
    /// The size of these segments in bytes.
    pub bytes_deleted: u64,
    /// The number of files that were removed from the disk, including those of segments that
    /// earlier calls deleted.
    pub files_removed: usize,
    /// The new log start.
    pub log_start: Offset,
}

/// The records at the front of a log that retention may delete.
///
/// Appends go on during retention, so the active segment may have grown past `end` by the time it
/// is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DeletablePrefix {
    /// The end of the last deletable segment, when it was checked.
    end_offset: Offset,
    /// The size of the deletable segments.
    bytes: u64,
}

impl Log {
    /// Applies retention to everything that is durable, or to the whole log if it is relaxed
    /// (acknowledges without a sync). A replicated partition passes its high watermark to
    /// [`Log::apply_retention_up_to`] instead.
    pub fn apply_retention(&self) -> Result<RetentionReport, LogError> {
        let limit = match self.config.load().durability {
            Durability::Fsync => self.durable_end(),
            Durability::Relaxed => self.log_end(),
        };
        self.apply_retention_up_to(limit)
    }

    /// Rolls the active segment if it is too old or mostly trimmed. Then deletes whole segments
    /// that end at or before `limit` if they are too old, exceed the size limit or end before the
    /// log start. Also removes files of segments that were deleted earlier.
    pub fn apply_retention_up_to(&self, limit: Offset) -> Result<RetentionReport, LogError> {
        self.apply_tiered_retention(limit, None)
    }

    /// Applies retention below the offset `limit`. First rolls the active segment if it is too old,
    /// overdue for compaction, or mostly below the log start. Then deletes the oldest segments that
    /// exceed the limits on age or size, or end before the log start. A log with tiered storage
    /// deletes only records below `uploaded_end`, and without that offset only those below its log
    /// start.
    pub fn apply_tiered_retention(
        &self,
        limit: Offset,
        uploaded_end: Option<Offset>,
    ) -> Result<RetentionReport, LogError> {
        // The first look at a segment's age reads batches, and is cached. Do that before taking the
        // lock, so that syncs do not wait for it.
        let _ = self.preview_retention(limit);
        self.ensure_writable()?;
        // On a full disk, the deletion below may need this space.
        let files_removed = self.remove_expired_files()?;

        let mut report = self.roll_and_delete(limit, uploaded_end)?;
        report.files_removed = files_removed + self.remove_expired_files()?;
        Ok(report)
    }

    /// The part of [`Log::apply_tiered_retention`] that needs `sync_lock`. It frees no blocks,
    /// because that takes long, and syncs that producers wait for need the lock too.
    fn roll_and_delete(
        &self,
        limit: Offset,
        uploaded_end: Option<Offset>,
    ) -> Result<RetentionReport, LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        let config = self.config.load();

        // Decide this with the same `config` as the deletion below, because the settings can change
        // meanwhile.
        let uploaded_end = uploaded_end.or(config.tiering.map(|_| self.log_start()));
        let limit = uploaded_end.map_or(limit, |end| end.min(limit));
        let mut report = RetentionReport::default();
        {
            let mut writer = self.writer.lock();
            // Measure the age by the records. A log that is closed between two calls never gets old
            // by the time since its opening.
            let age_ms = writer.first_timestamp.and_then(|timestamp| {
                u64::try_from(self.env.clock.wall_ms().saturating_sub(timestamp.0)).ok()
            });
            let is_overdue = config.cleanup.compact && age_ms > Some(config.max_compaction_lag_ms);

            if writer.active_segment.end().size > 0
                && (is_overdue
                    || self.is_active_segment_mostly_trimmed()
                    || self.exceeds_segment_ms(&writer, &config, None))
            {
                self.roll(&mut writer, self.log_end())?;
                report.rolled = true;
            }
        }

        if let Some(deletable) = self.find_deletable_prefix(&config, limit)? {
            self.delete_segments(deletable.end_offset, &config, &mut report)?;
        }

        report.log_start = self.log_start();
        Ok(report)
    }

    /// What [`Log::apply_retention_up_to`] would delete: the offset where that ends, and its size
    /// in bytes.
    pub fn preview_retention(&self, limit: Offset) -> Result<(Offset, u64), LogError> {
        let deletable = self.find_deletable_prefix(&self.config.load(), limit)?;
        Ok(deletable.map_or((self.log_start(), 0), |prefix| {
            (prefix.end_offset, prefix.bytes)
        }))
    }

    /// The offset up to which retention would delete, below `limit`, if the log were not tiered.
    /// Tiered storage holds the older records, whose newest timestamp is `newest_uploaded`. While
    /// those have not expired, nothing after them expires by age.
    pub fn total_retention_end(
        &self,
        limit: Offset,
        newest_uploaded: Timestamp,
    ) -> Result<Offset, LogError> {
        let mut config = LogConfig {
            tiering: None,
            ..LogConfig::clone(&self.config.load())
        };
        let age_ms =
            u64::try_from(self.env.clock.wall_ms().saturating_sub(newest_uploaded.0)).unwrap_or(0);
        config
            .retention_ms
            .take_if(|retention_ms| age_ms <= *retention_ms);

        Ok(self
            .find_deletable_prefix(&config, limit)?
            .map_or(self.log_start(), |prefix| prefix.end_offset))
    }

    /// Whether retention would delete anything. True if that cannot be determined.
    pub(crate) fn has_retention_work(&self) -> bool {
        let deletable = self.find_deletable_prefix(&self.config.load(), self.durable_end());
        !matches!(deletable, Ok(None)) || self.is_active_segment_mostly_trimmed()
    }

    /// Whether the active segment is large enough to matter, and more than half of its offsets are
    /// below the log start. Such a segment is rolled. Otherwise the newest records would keep it on
    /// the disk until it is full.
    fn is_active_segment_mostly_trimmed(&self) -> bool {
        let log_start = self.log_start();
        !self.is_low_on_disk_space()
            && self.segments.load().last().is_some_and(|active_segment| {
                let segment_end = active_segment.end();
                segment_end.size >= TRIMMED_SEGMENT_BYTES_MIN
                    && log_start - active_segment.base_offset > segment_end.next_offset - log_start
            })
    }

    /// The oldest segments that retention may delete, if any: those that end at or before the
    /// offset `limit`, and are below the log start, exceed the size limit or are too old.
    fn find_deletable_prefix(
        &self,
        config: &LogConfig,
        limit: Offset,
    ) -> Result<Option<DeletablePrefix>, LogError> {
        let segments = self.segments.load_full();
        let now_ms = self.env.clock.wall_ms();
        let log_start = self.log_start();
        let mut remaining_bytes: u64 = segments
            .iter()
            .map(|segment| u64::from(segment.end().size))
            .sum();
        let mut deletable = None::<DeletablePrefix>;
        let (retention_ms, retention_bytes) = config.local_retention();

        // Do not use the log's own cache. It would then keep a file and indexes open that nobody
        // reads.
        let temporary_cache = Mutex::default();
        for segment in segments.iter() {
            let segment_end = segment.end();
            if segment_end.next_offset > limit || segment_end.size == 0 {
                break;
            }

            let size = u64::from(segment_end.size);
            let is_below_log_start = segment_end.next_offset <= log_start;
            let exceeds_size =
                retention_bytes.is_some_and(|bytes| remaining_bytes.saturating_sub(size) >= bytes);
            let is_expired = match retention_ms {
                Some(age_ms_max) if !is_below_log_start && !exceeds_size => {
                    let newest = self.retention_timestamp(segment, config, &temporary_cache)?;
                    u64::try_from(now_ms.saturating_sub(newest.0))
                        .is_ok_and(|age_ms| age_ms > age_ms_max)
                }
                _ => false,
            };
            if !(is_below_log_start || exceeds_size || is_expired) {
                break;
            }

            remaining_bytes -= size;
            let bytes = deletable.map_or(0, |prefix| prefix.bytes) + size;
            deletable = Some(DeletablePrefix {
                end_offset: segment_end.next_offset,
                bytes,
            });
        }
        Ok(deletable)
    }

    /// The time from which retention counts a segment's age: normally its newest timestamp. If that
    /// is in the future and the log is tiered, the file's modification time is used, because tiered
    /// storage retains such records and the local disk need not.
    pub(crate) fn retention_timestamp(
        &self,
        segment: &Segment,
        config: &LogConfig,
        cache: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        let newest = segment.largest_timestamp(&*self.env.disk, cache)?;
        if config.tiering.is_some() && newest.0 > self.env.clock.wall_ms() {
            return segment.last_modified(&*self.env.disk, cache);
        }
        Ok(newest)
    }

    /// Deletes the segments that end at or before `end`: raises the log start durably, removes them
    /// from the log, and queues their files for delayed removal. If that would be all segments,
    /// rolls the active one first.
    fn delete_segments(
        &self,
        end: Offset,
        config: &LogConfig,
        report: &mut RetentionReport,
    ) -> Result<(), LogError> {
        {
            let mut writer = self.writer.lock();
            if self.log_end() == end && writer.active_segment.end().size > 0 {
                self.roll(&mut writer, end)?;
                report.rolled = true;
            }
        }

        // Sync first. Then no indexes or snapshots of deleted segments are still to be written, and
        // the segment that stays is durable before those in front of it are gone.
        self.sync_locked()?;
        let current_segments = self.segments.load_full();
        let delete_count =
            current_segments.partition_point(|segment| segment.end().next_offset <= end);
        let delete_count = delete_count.min(current_segments.len().saturating_sub(1));
        let Some((deleted, retained)) = current_segments.split_at_checked(delete_count) else {
            return Ok(());
        };
        let Some(new_log_start) = retained.first().map(|segment| segment.base_offset) else {
            return Ok(());
        };

        let has_raised = self.raise_log_start(new_log_start)?;
        if !has_raised {
            // The log start did not change, so record the new recovery point separately. Recovery
            // needs it to trust the snapshots that were just synced.
            self.persist_checkpoint_offsets()?;
        }

        if let Some(journal_handle) = &self.journal {
            // Otherwise a replay of the write-ahead journal would create the deleted segments
            // again.
            self.fence_dir_unless_transient(journal_handle.forget_segments_below(new_log_start))?;
        }

        {
            // Under the append lock, because a roll may have added segments since the list was
            // read.
            let writer = self.writer.lock();
            let retained = self
                .segments
                .load()
                .iter()
                .skip(delete_count)
                .cloned()
                .collect();
            self.segments.store(Arc::new(retained));
            drop(writer);
        }

        let mut segments = Vec::new();
        for segment in deleted {
            report.segments_deleted += 1;
            report.bytes_deleted += u64::from(segment.end().size);
            let paths = self.fence_dir_on_error(segment.rename_deleted(&*self.env.disk))?;
            segments.push((segment.clone(), paths));
        }

        self.retain_damaged_ranges(|damage| damage.end_offset > new_log_start)?;
        let delete_at =
            self.env.clock.monotonic() + Duration::from_millis(config.file_delete_delay_ms);
        self.pending_deletions.lock().push(DeletedSegments {
            delete_at,
            segments,
        });
        Ok(())
    }

    /// Deletes the records before the offset `new_start`, as for DeleteRecords. Readers no longer
    /// see them, and the deletion is durable when this returns. The next application of retention
    /// frees the space.
    pub fn advance_log_start(&self, new_start: Offset) -> Result<(), LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        if new_start > log_end || new_start < Offset::ZERO {
            return Err(LogError::OutOfRange {
                offset: new_start,
                log_start,
                log_end,
            });
        }
        if new_start == log_start && !self.is_start_explicit() {
            // The log start stays, but from now on it counts as set on purpose, so that other
            // replicas may delete what lies below it.
            return self.mark_start_explicit(new_start, new_start);
        }
        if new_start <= log_start {
            return Ok(());
        }
        if new_start > self.durable_end() {
            // Otherwise a crash could leave a log whose end is before its start.
            self.sync_locked()?;
        }
        self.raise_log_start(new_start).map(|_| ())
    }

    /// Raises the log start and records it durably. Returns false if it was not lower before.
    fn raise_log_start(&self, new_start: Offset) -> Result<bool, LogError> {
        // Set the flag before the log start rises, because others read both without a lock.
        self.is_start_explicit
            .fetch_or(new_start > self.log_start(), Ordering::AcqRel);
        let old_start = self.log_start.fetch_max(new_start.0, Ordering::AcqRel);
        if old_start >= new_start.0 {
            return Ok(false);
        }

        assert!(
            self.log_start() <= self.log_end(),
            "the log start passed the log end"
        );
        if let Err(error) = self.persist_checkpoint_offsets() {
            if error.is_full() {
                // The new log start was not recorded. Restore the old one, so that a retry does not
                // report success.
                self.log_start.store(old_start, Ordering::Release);
            }
            return Err(error);
        }
        self.stored_log_start
            .fetch_max(new_start.0, Ordering::AcqRel);

        self.epochs
            .update(|epochs| epochs.truncate_from_start(new_start));
        self.mark_start_explicit(Offset(old_start), new_start)
            .map(|()| true)
    }

    /// The log start that a crash would leave. Readers see a new log start before that.
    #[must_use]
    pub fn stored_log_start(&self) -> Offset {
        Offset(self.stored_log_start.load(Ordering::Acquire))
    }

    /// Whether the log start was set on purpose, so that other replicas may delete what lies below
    /// it. Up to release 4a70d7a, a follower applied a retention of its own. Such a log starts at
    /// its first segment, and has no `.start` file.
    #[must_use]
    pub fn is_start_explicit(&self) -> bool {
        self.is_start_explicit.load(Ordering::Acquire) || self.log_start() == Offset::ZERO
    }

    /// Marks the log start `new_start` as set on purpose, so that other replicas may delete what
    /// lies below it. Records it in the name of the `.start` file. A lack of disk space or
    /// descriptors is ignored.
    fn mark_start_explicit(&self, old_start: Offset, new_start: Offset) -> Result<(), LogError> {
        self.is_start_explicit.store(true, Ordering::Release);
        match self.fence_dir_unless_transient(self.replace_start_file(old_start, new_start)) {
            // The next open tries again.
            Err(error) if error.is_transient() => Ok(()),
            result => result,
        }
    }

    /// Replaces the empty `.start` file, whose name records the log start, with one for
    /// `new_start`. The next sync makes the name durable.
    fn replace_start_file(&self, old_start: Offset, new_start: Offset) -> Result<(), LogError> {
        let path = |offset| self.dir.join(names::segment_file(offset, names::START));
        files::write(&*self.env.disk, &path(new_start), &[])?;
        self.writer.lock().unsynced.has_new_names = true;
        if old_start == new_start {
            Ok(())
        } else {
            files::remove(&*self.env.disk, &path(old_start))
        }
    }
}

#[cfg(test)]
mod tests;
