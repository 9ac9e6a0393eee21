//! Finds damage in an open log and keeps readers away from it.
//!
//! Readers compare their position in the log with the list of damaged ranges, which is published as
//! a whole and which almost no log has. A read that runs into unknown damage returns an error and
//! adds the segment to [`SuspectSegments`](crate::log::suspects::SuspectSegments). The owner of
//! that list has the segment examined later, so that readers do not wait for it.
//!
//! Examining a segment takes no lock. Only if something was found, it takes `sync_lock` and checks
//! that the segment is still part of the log. Changes by truncation, retention or compaction are
//! not damage.

use std::io;
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use records::Offset;
use thiserror::Error;

use super::Log;
use crate::damage::{DamagedRange, DamagedRegion};
use crate::epochs::LeaderEpochCache;
use crate::error::{LogError, ReadError};
use crate::examine::{DamagedPart, ExamineError, SegmentToCheck, find_damaged_parts};
use crate::quarantine::Quarantine;
use crate::segment::{Segment, SegmentEnd};
use crate::throttle::IoThrottle;

/// The result of a scrub, which verifies every batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The number of examined segments.
    pub segments: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The number of newly found damaged ranges.
    pub new_damaged_ranges: u64,
}

/// Why an examination ended early.
#[derive(Clone, Debug, Error)]
pub enum ScrubError {
    /// [`IoThrottle::continue_after`] returned false.
    #[error("the examination was stopped")]
    Stopped,
    /// The log cannot be read.
    #[error(transparent)]
    Storage(#[from] LogError),
}

impl Log {
    /// The damaged ranges, in offset order.
    #[must_use]
    pub fn damaged_ranges(&self) -> Vec<DamagedRange> {
        self.quarantine
            .load()
            .as_ref()
            .map_or(Vec::new(), |quarantine| quarantine.ranges().to_vec())
    }

    /// Checks every batch in all segments, and quarantines damaged ranges.
    pub fn scrub(&self, throttle: &dyn IoThrottle) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|_| true, throttle)
    }

    /// Like [`Log::scrub`], for the segment with this base offset. Does nothing if there is none.
    pub fn scrub_segment(
        &self,
        base_offset: Offset,
        throttle: &dyn IoThrottle,
    ) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|segment| segment.base_offset == base_offset, throttle)
    }

    /// Verifies every batch of the segment whose file is `path`, and quarantines damaged ranges, so
    /// that they are no longer served.
    pub(crate) fn scrub_file(
        &self,
        path: &Path,
        throttle: &dyn IoThrottle,
    ) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|segment| segment.path() == path, throttle)
    }

    /// Verifies every batch of the segments for which `is_selected` returns true, and quarantines
    /// damaged ranges, so that they are no longer served.
    fn scrub_where(
        &self,
        is_selected: impl Fn(&Segment) -> bool,
        throttle: &dyn IoThrottle,
    ) -> Result<ScrubReport, ScrubError> {
        let mut report = ScrubReport::default();
        for segment in self
            .segments
            .load_full()
            .iter()
            .filter(|segment| is_selected(segment))
        {
            self.scrub_one(segment, throttle, &mut report)?;
        }
        Ok(report)
    }

    /// Verifies every batch of one segment, quarantines what is damaged so that it is no longer
    /// served, and adds to the counts in `report`.
    fn scrub_one(
        &self,
        segment: &Arc<Segment>,
        throttle: &dyn IoThrottle,
        report: &mut ScrubReport,
    ) -> Result<(), ScrubError> {
        let (segment_end, epochs) = {
            // An append makes a batch visible before it adds the epoch to the list.
            let _writer = self.writer.lock();
            (segment.end(), self.epochs.read().clone())
        };

        if segment_end.next_offset <= self.log_start() {
            // Nobody can read this segment, and it will be deleted. After a crash, it may be there
            // although the next one is already deleted.
            return Ok(());
        }

        let result = self.find_segment_damage(segment, segment_end, &epochs, throttle);
        let damaged_parts = match result {
            Ok(Some(damaged_parts)) => damaged_parts,
            Ok(None) => return Err(ScrubError::Stopped),
            // The segment was deleted in the meantime.
            Err(_) if !self.has_segment(segment) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

        report.segments += 1;
        report.bytes += u64::from(segment_end.size);
        if !damaged_parts.is_empty() {
            report.new_damaged_ranges += self.quarantine_parts(segment, damaged_parts)?;
        }
        Ok(())
    }

    /// Verifies the batches of a segment up to `segment_end`, and returns its damaged parts. A
    /// missing file is damaged as a whole. Returns `None` if `throttle` stopped the check.
    fn find_segment_damage(
        &self,
        segment: &Segment,
        segment_end: SegmentEnd,
        epochs: &LeaderEpochCache,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<Vec<DamagedPart>>, LogError> {
        let path = segment.path();
        let to_error = |error| LogError::io(&path, "read", error);
        // Open the file separately, so that the examined data does not stay in the page cache.
        let file = match self.env.disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Some(vec![DamagedPart {
                    position: 0,
                    end_position: segment_end.size,
                    start_offset: segment.base_offset,
                    end_offset: segment_end.next_offset,
                    what: "the file is missing".to_owned(),
                }]));
            }
            file => file.map_err(to_error)?,
        };

        let len = file.len().map_err(to_error)?;
        let size = u32::try_from(len).unwrap_or(u32::MAX).min(segment_end.size);
        let to_check = SegmentToCheck {
            file: &*file,
            base_offset: segment.base_offset,
            size,
            end_offset: segment_end.next_offset,
            is_end_exact: true,
            contiguous_from: Offset::MAX,
            epoch_for_offset: &|offset| epochs.epoch_for_offset(offset),
        };

        let continue_after = &mut |bytes: usize| {
            // Do not let the log be closed as idle in the meantime.
            self.touch();
            throttle.continue_after(u64::try_from(bytes).unwrap_or(u64::MAX))
        };

        match find_damaged_parts(&to_check, continue_after) {
            Ok(mut damaged_parts) => {
                if let Some(last_part) = damaged_parts
                    .last_mut()
                    .filter(|last_part| last_part.end_position == size)
                {
                    // Include the missing end of the file.
                    last_part.end_position = segment_end.size;
                }
                Ok(Some(damaged_parts))
            }
            Err(ExamineError::Stopped) => Ok(None),
            Err(ExamineError::Io(error)) => Err(to_error(error)),
        }
    }

    /// Adds damaged parts of a segment to the log's quarantine, the durable list of ranges that are
    /// no longer served. Returns how many were not known before.
    fn quarantine_parts(
        &self,
        segment: &Arc<Segment>,
        damaged_parts: Vec<DamagedPart>,
    ) -> Result<u64, LogError> {
        let _guard = self.sync_lock.lock();
        if !self.has_segment(segment) {
            // Retention, truncation or compaction has replaced the segment, which is not damage.
            return Ok(0);
        }
        if self.is_closed() {
            return Err(LogError::Closed);
        }

        let current = self.quarantine.load_full();
        let mut quarantine = current.map_or(Quarantine::default(), |current| (*current).clone());
        let now_ms = self.env.clock.wall_ms();
        let durable_end = self.durable_end();
        let mut new_ranges = Vec::new();

        // Ignore records that are not durable: recovery would truncate them.
        for damaged_part in damaged_parts
            .into_iter()
            .filter(|damaged_part| damaged_part.end_offset <= durable_end)
        {
            new_ranges.extend(
                quarantine
                    .add(&DamagedRange::from_part(
                        damaged_part,
                        segment.base_offset,
                        now_ms,
                    ))
                    .cloned(),
            );
        }

        if new_ranges.is_empty() {
            return Ok(0);
        }

        segment.set_damaged_regions(quarantine.damaged_regions(segment.base_offset));
        let quarantine = Arc::new(quarantine);
        self.quarantine.store(Some(quarantine.clone()));

        // The range is quarantined from now on, even while the list is still being written.
        for range in new_ranges.iter() {
            range.log_error(&self.dir);
        }
        self.ensure_writable()?;
        quarantine.write(&self.env, &self.dir)?;
        Ok(new_ranges.len() as u64)
    }

    /// The damaged parts of a segment's file.
    pub(crate) fn damaged_regions(&self, base_offset: Offset) -> Option<Vec<DamagedRegion>> {
        self.quarantine
            .load()
            .as_ref()
            .and_then(|quarantine| quarantine.damaged_regions(base_offset))
    }

    /// Removes from the log's quarantine (its durable list of damaged ranges) those for which
    /// `should_retain` returns false. The caller holds `sync_lock`.
    pub(crate) fn retain_damaged_ranges(
        &self,
        should_retain: impl Fn(&DamagedRange) -> bool,
    ) -> Result<(), LogError> {
        let Some(current) = self.quarantine.load_full() else {
            return Ok(());
        };
        let mut quarantine = (*current).clone();
        let has_changed = quarantine.retain(should_retain);
        if has_changed {
            self.fence_dir_unless_transient(quarantine.write(&self.env, &self.dir))?;
            let remaining = (!quarantine.is_empty()).then(|| Arc::new(quarantine));
            self.quarantine.store(remaining);
        }
        Ok(())
    }

    /// The offset, at most `end`, up to which the log can be read from `from` without running into
    /// a quarantined (damaged) range. Fails if `from` is inside one.
    pub(crate) fn undamaged_end(&self, from: Offset, end: Offset) -> Result<Offset, ReadError> {
        let quarantine = self.quarantine.load();
        let Some(ranges) = &*quarantine else {
            return Ok(end);
        };
        match ranges.range_at(from) {
            Some(damage) => Err(ReadError::Quarantined {
                from,
                path: self.dir.clone(),
                damage: Box::new(damage.clone()),
            }),
            None => Ok(ranges
                .next_range_start(from)
                .map_or(end, |damage_start| end.min(damage_start))),
        }
    }

    /// Passes the `result` of a read through. If it found damage, queues the segment for a scrub,
    /// which will quarantine the damaged range.
    pub(crate) fn queue_scrub_on_damage<T>(
        &self,
        result: Result<T, LogError>,
    ) -> Result<T, LogError> {
        if let (Err(LogError::Damaged { path, .. }), Some(suspect_segments)) =
            (&result, &self.suspect_segments)
        {
            let segments = self.segments.load();
            if let Some(segment) = segments.iter().find(|segment| segment.path() == *path) {
                suspect_segments
                    .0
                    .lock()
                    .insert((self.dir.clone(), segment.base_offset));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests;
