//! Removes records from the front of the log: retention by time, size and log start, and deletion
//! on request.
//!
//! The log start never goes back, not even after a crash. It is recorded before any file is
//! changed, and recovery removes whatever a crash restores before it. Files are first renamed and
//! then removed after a delay, so that readers that have just found them can finish.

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
    /// The number of files that were removed from the disk, including those of earlier rounds.
    pub files_removed: usize,
    /// The new log start.
    pub log_start: Offset,
}

/// The records at the front of a log that retention may delete.
///
/// Appends go on during retention, so the active segment may have grown past `end` by the time it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deletable {
    /// The end of the last deletable segment, when it was checked.
    end: Offset,
    /// The size of the deletable segments.
    bytes: u64,
}

impl Log {
    /// Applies retention to everything that is durable, or to the whole log if it is relaxed. A
    /// replicated partition passes its high watermark to [`Log::apply_retention_up_to`] instead.
    pub fn apply_retention(&self) -> Result<RetentionReport, LogError> {
        let limit = match self.config.load().durability {
            Durability::Fsync => self.durable_end(),
            Durability::Relaxed => self.log_end(),
        };
        self.apply_retention_up_to(limit)
    }

    /// Rolls the active segment if it is too old or mostly trimmed. Then deletes whole segments that end at or before
    /// `limit` if they are too old, exceed the size limit or end before the log start. Also removes
    /// files of segments that were deleted earlier.
    pub fn apply_retention_up_to(&self, limit: Offset) -> Result<RetentionReport, LogError> {
        self.apply_retention_beside(limit, None)
    }

    /// Like [`Log::apply_retention_up_to`], for a log whose records below `uploaded_end` are in a bucket.
    /// A tiered log deletes no others.
    pub fn apply_retention_beside(
        &self,
        limit: Offset,
        uploaded_end: Option<Offset>,
    ) -> Result<RetentionReport, LogError> {
        // The first look at a segment's age reads batches. Syncs should not wait for that.
        let _ = self.expired(limit);
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        let config = self.config.load();

        // Decide this with the same `config` as the deletion below, because the settings can change meanwhile.
        let uploaded_end = uploaded_end.or(config.tiering.map(|_| self.log_start()));
        let limit = uploaded_end.map_or(limit, |end| end.min(limit));
        let mut report =
            RetentionReport { files_removed: self.remove_due()?, ..RetentionReport::default() };
        {
            let mut writer = self.writer.lock();
            // Measure the age by the records. A log that is closed between two calls never gets old by the time since its opening.
            let age = writer
                .first_timestamp
                .and_then(|it| u64::try_from(self.env.clock.wall_ms().saturating_sub(it.0)).ok());
            let is_overdue = config.cleanup.compact && age > Some(config.max_compaction_lag_ms);

            if writer.active.extent().size > 0
                && (is_overdue
                    || self.is_active_segment_mostly_trimmed()
                    || self.is_old(&writer, &config, None))
            {
                self.roll(&mut writer, self.log_end())?;
                report.rolled = true;
            }
        }

        if let Some(deletable) = self.deletable(&config, limit)? {
            self.delete_segments(deletable.end, &config, &mut report)?;
        }

        report.log_start = self.log_start();
        Ok(report)
    }

    /// What [`Log::apply_retention_up_to`] would delete: the offset where that ends, and its size in bytes.
    pub fn expired(&self, limit: Offset) -> Result<(Offset, u64), LogError> {
        let deletable = self.deletable(&self.config.load(), limit)?;
        Ok(deletable.map_or((self.log_start(), 0), |it| (it.end, it.bytes)))
    }

    /// The offset up to which retention would delete if the log were not tiered. The bucket holds the older records, whose newest
    /// timestamp is `newest_uploaded`. While those have not expired, nothing after them expires by age.
    pub fn expired_in_all_tiers(
        &self,
        limit: Offset,
        newest_uploaded: Timestamp,
    ) -> Result<Offset, LogError> {
        let mut config = LogConfig { tiering: None, ..LogConfig::clone(&self.config.load()) };
        let age =
            u64::try_from(self.env.clock.wall_ms().saturating_sub(newest_uploaded.0)).unwrap_or(0);
        config.retention_ms.take_if(|retention| age <= *retention);

        Ok(self.deletable(&config, limit)?.map_or(self.log_start(), |it| it.end))
    }

    /// Whether retention would delete anything. True if that cannot be determined.
    pub(crate) fn has_deletable(&self) -> bool {
        let deletable = self.deletable(&self.config.load(), self.durable_end());
        !matches!(deletable, Ok(None)) || self.is_active_segment_mostly_trimmed()
    }

    /// Whether the active segment is large enough to matter, and more than half of its offsets are below the log start. Such a segment
    /// is rolled. Otherwise the newest records would keep it on the disk until it is full.
    fn is_active_segment_mostly_trimmed(&self) -> bool {
        let start = self.log_start();
        !self.is_short_of_room()
            && self.segments.load().last().is_some_and(|active| {
                let extent = active.extent();
                extent.size >= TRIMMED_SEGMENT_BYTES_MIN
                    && start - active.base > extent.next - start
            })
    }

    /// The segments at the front that can be deleted, if any.
    fn deletable(&self, config: &LogConfig, limit: Offset) -> Result<Option<Deletable>, LogError> {
        let segments = self.segments.load_full();
        let now = self.env.clock.wall_ms();
        let log_start = self.log_start();
        let mut remaining_bytes: u64 =
            segments.iter().map(|segment| u64::from(segment.extent().size)).sum();
        let mut deletable = None::<Deletable>;
        let (retention_ms, retention_bytes) = config.local_retention();

        // Do not use `self.warm`. The log would then keep a file and indexes open that nobody
        // reads.
        let temporary_cache = Mutex::default();
        for segment in segments.iter() {
            let extent = segment.extent();
            if extent.next > limit || extent.size == 0 {
                break;
            }

            let size = u64::from(extent.size);
            let before_start = extent.next <= log_start;
            let too_much =
                retention_bytes.is_some_and(|bytes| remaining_bytes.saturating_sub(size) >= bytes);
            let too_old = match retention_ms {
                Some(retention) if !before_start && !too_much => {
                    let newest = self.retained_since(segment, config, &temporary_cache)?;
                    u64::try_from(now.saturating_sub(newest.0)).is_ok_and(|age| age > retention)
                }
                _ => false,
            };
            if !(before_start || too_much || too_old) {
                break;
            }

            remaining_bytes -= size;
            let bytes = deletable.map_or(0, |it| it.bytes) + size;
            deletable = Some(Deletable { end: extent.next, bytes });
        }
        Ok(deletable)
    }

    /// The time from which a segment's age counts: normally its newest timestamp. If that is in the future and the log is tiered, the
    /// file's modification time is used, because the bucket retains such records and the disk need not.
    pub(crate) fn retained_since(
        &self,
        segment: &Segment,
        config: &LogConfig,
        warm: &Mutex<SegmentCache>,
    ) -> Result<Timestamp, LogError> {
        let newest = segment.newest(&*self.env.disk, warm)?;
        if config.tiering.is_some() && newest.0 > self.env.clock.wall_ms() {
            return segment.modified(&*self.env.disk, warm);
        }
        Ok(newest)
    }

    /// Deletes the segments that end at or before `end`: raises the log start durably, removes them from the log, and queues their
    /// files for delayed removal. If that would be all segments, rolls the active one first.
    fn delete_segments(
        &self,
        end: Offset,
        config: &LogConfig,
        report: &mut RetentionReport,
    ) -> Result<(), LogError> {
        {
            let mut writer = self.writer.lock();
            if self.log_end() == end && writer.active.extent().size > 0 {
                self.roll(&mut writer, end)?;
                report.rolled = true;
            }
        }

        // Sync first. Then no indexes or snapshots of deleted segments are still to be written, and
        // the segment that stays is durable before those in front of it are gone.
        self.sync_locked()?;
        let current = self.segments.load_full();
        let count = current.partition_point(|segment| segment.extent().next <= end);
        let count = count.min(current.len().saturating_sub(1));
        let Some((gone, stay)) = current.split_at_checked(count) else { return Ok(()) };
        let Some(start) = stay.first().map(|segment| segment.base) else { return Ok(()) };

        if !self.raise_log_start(start)? {
            // The log start did not change, so record the new recovery point separately. Recovery
            // needs it to trust the snapshots that were just synced.
            self.persist_marks()?;
        }

        if let Some(joined) = &self.journal {
            self.fenced_unless_passing(joined.forget(start))?;
        }

        {
            let writer = self.writer.lock();
            let stay = self.segments.load().iter().skip(count).cloned().collect();
            self.segments.store(Arc::new(stay));
            drop(writer);
        }

        let mut segments = Vec::new();
        for segment in gone {
            report.segments_deleted += 1;
            report.bytes_deleted += u64::from(segment.extent().size);
            let paths = self.fencing(segment.rename_deleted(&*self.env.disk))?;
            segments.push((segment.clone(), paths));
        }

        self.retain_damage(|damage| damage.end > start)?;
        let due = self.env.clock.monotonic() + Duration::from_millis(config.file_delete_delay_ms);
        self.doomed.lock().push(DeletedSegments { due, segments });
        report.files_removed += self.remove_due()?;
        Ok(())
    }

    /// Removes files whose delay is over. If the disk is short of space, removes them without
    /// delay.
    pub(crate) fn remove_due(&self) -> Result<usize, LogError> {
        let now = self.env.clock.monotonic();
        self.remove_due_at(if self.is_short_of_room() { Duration::MAX } else { now })
    }

    /// Removes all files of deleted segments without delay. For a closed log, which has no readers
    /// that could come back for them.
    pub(crate) fn remove_doomed(&self) -> Result<(), LogError> {
        self.remove_due_at(Duration::MAX).map(|_| ())
    }

    /// Removes the files of deleted segments whose delay is over at `now`, and returns their number. First shrinks files that nobody
    /// reads.
    fn remove_due_at(&self, now: Duration) -> Result<usize, LogError> {
        let mut doomed = self.doomed.lock();
        let mut removed = 0;
        for gone in doomed.extract_if(.., |doomed| doomed.due <= now) {
            for (segment, paths) in gone.segments {
                // A reader that found the segment earlier continues to read its file.
                let unread = Arc::strong_count(&segment) == 1 && segment.open_file().is_none();
                for path in paths {
                    if unread {
                        files::shrink(&self.env, &path);
                    }
                    files::remove(&*self.env.disk, &path)?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Deletes the records before `to`. Readers no longer see them, and the deletion is durable
    /// when this returns. The next round of retention frees the space.
    pub fn advance_log_start(&self, to: Offset) -> Result<(), LogError> {
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        let log_start = self.log_start();
        let log_end = self.log_end();
        if to > log_end || to < Offset::ZERO {
            return Err(LogError::OutOfRange { offset: to, log_start, log_end });
        }
        if to == log_start && !self.is_start_decided() {
            return self.decide_start(to, to);
        }
        if to <= log_start {
            return Ok(());
        }
        if to > self.durable_end() {
            // Otherwise a crash could leave a log whose end is before its start.
            self.sync_locked()?;
        }
        self.raise_log_start(to).map(|_| ())
    }

    /// Raises the log start and records it. Returns false if it was not lower before.
    fn raise_log_start(&self, to: Offset) -> Result<bool, LogError> {
        // Set the flag before the log start rises, because others read both without a lock.
        self.is_start_decided.fetch_or(to > self.log_start(), Ordering::AcqRel);
        let before = self.log_start.fetch_max(to.0, Ordering::AcqRel);
        if before >= to.0 {
            return Ok(false);
        }

        assert!(self.log_start() <= self.log_end(), "the log start passed the log end");
        if let Err(error) = self.persist_marks() {
            if error.is_full() {
                // The new log start was not recorded. Restore the old one, so that a retry does not
                // report success.
                self.log_start.store(before, Ordering::Release);
            }
            return Err(error);
        }

        self.epochs.change(|epochs| epochs.truncate_from_start(to));
        self.decide_start(Offset(before), to).map(|()| true)
    }

    /// Whether the log start was set on purpose, so that other replicas may delete what lies below it. Up to release 4a70d7a, a
    /// follower applied a retention of its own. Such a log starts at its first segment, and has no `.start` file.
    #[must_use]
    pub fn is_start_decided(&self) -> bool {
        self.is_start_decided.load(Ordering::Acquire) || self.log_start() == Offset::ZERO
    }

    /// Marks the log start `to` as set on purpose, and records it in the `.start` file, which was named after `before`. A transient
    /// failure is ignored.
    fn decide_start(&self, before: Offset, to: Offset) -> Result<(), LogError> {
        self.is_start_decided.store(true, Ordering::Release);
        match self.fenced_unless_passing(self.name_start(before, to)) {
            // The next open tries again.
            Err(error) if error.is_passing() => Ok(()),
            named => named,
        }
    }

    /// Names the `.start` file after the new log start.
    fn name_start(&self, before: Offset, to: Offset) -> Result<(), LogError> {
        let path = |offset| self.dir.join(names::segment_file(offset, names::START));
        files::write(&*self.env.disk, &path(to), &[])?;
        self.writer.lock().unsynced.names = true;
        if before == to { Ok(()) } else { files::remove(&*self.env.disk, &path(before)) }
    }
}

#[cfg(test)]
mod tests;
