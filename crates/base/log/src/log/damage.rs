//! Finds damage in an open log and keeps readers away from it.
//!
//! Readers compare their position in the log with the list of damaged ranges, which is published as
//! a whole and which almost no log has. A read that runs into unknown damage returns an error and
//! adds the segment to [`Suspects`](crate::log::suspects::Suspects). The owner of that list has the segment examined later, so that
//! readers do not wait for it.
//!
//! Examining a segment takes no lock. Only if something was found, it takes `syncing` and checks
//! that the segment is still part of the log. Changes by truncation, retention or compaction are
//! not damage.

use std::io;
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use records::Offset;
use thiserror::Error;

use super::Log;
use crate::damage::{Damage, Hole};
use crate::epochs::Epochs;
use crate::error::{LogError, ReadError};
use crate::examine::{DamagedPart, ExamineError, SegmentToCheck, examine};
use crate::pace::Pace;
use crate::quarantine::Quarantine;
use crate::segment::{Extent, Segment};

/// The result of an examination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The number of examined segments.
    pub segments: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The number of newly found damaged ranges.
    pub found: u64,
}

/// Why an examination ended early.
#[derive(Clone, Debug, Error)]
pub enum ScrubError {
    /// [`Pace::spent`] returned false.
    #[error("the examination was stopped")]
    Stopped,
    /// The log cannot be read.
    #[error(transparent)]
    Storage(#[from] LogError),
}

impl Log {
    /// The damaged ranges, in offset order.
    #[must_use]
    pub fn damages(&self) -> Vec<Damage> {
        self.quarantine.load().as_ref().map_or(Vec::new(), |known| known.ranges().to_vec())
    }

    /// Checks every batch in all segments, and quarantines damaged ranges.
    pub fn scrub(&self, pace: &dyn Pace) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|_| true, pace)
    }

    /// Like [`Log::scrub`], for the segment with this base offset. Does nothing if there is none.
    pub fn scrub_segment(&self, base: Offset, pace: &dyn Pace) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|segment| segment.base == base, pace)
    }

    /// Like [`Log::scrub`], for the segment with this file.
    pub(crate) fn scrub_file(
        &self,
        path: &Path,
        pace: &dyn Pace,
    ) -> Result<ScrubReport, ScrubError> {
        self.scrub_where(|segment| segment.path() == path, pace)
    }

    /// Examines each segment for which `is_meant` returns true, and quarantines its damage.
    fn scrub_where(
        &self,
        is_meant: impl Fn(&Segment) -> bool,
        pace: &dyn Pace,
    ) -> Result<ScrubReport, ScrubError> {
        let mut done = ScrubReport::default();
        for segment in self.segments.load_full().iter().filter(|segment| is_meant(segment)) {
            self.examine(segment, pace, &mut done)?;
        }
        Ok(done)
    }

    /// Checks every batch of one segment, quarantines what is damaged, and adds to the counts in `done`.
    fn examine(
        &self,
        segment: &Arc<Segment>,
        pace: &dyn Pace,
        done: &mut ScrubReport,
    ) -> Result<(), ScrubError> {
        let (extent, epochs) = {
            // An append makes a batch visible before it adds the epoch to the list.
            let _writer = self.writer.lock();
            (segment.extent(), self.epochs.read().clone())
        };

        if extent.next <= self.log_start() {
            // Nobody can read this segment, and it will be deleted. After a crash, it may be there
            // although the next one is already deleted.
            return Ok(());
        }

        let examined = self.flaws(segment, extent, &epochs, pace);
        let flaws = match examined {
            Ok(Some(flaws)) => flaws,
            Ok(None) => return Err(ScrubError::Stopped),
            // The segment was deleted in the meantime.
            Err(_) if !self.has_segment(segment) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

        done.segments += 1;
        done.bytes += u64::from(extent.size);
        if !flaws.is_empty() {
            done.found += self.quarantine_flaws(segment, flaws)?;
        }
        Ok(())
    }

    /// Finds the flaws of a segment. Returns `None` if `pace` stopped the examination.
    fn flaws(
        &self,
        segment: &Segment,
        extent: Extent,
        epochs: &Epochs,
        pace: &dyn Pace,
    ) -> Result<Option<Vec<DamagedPart>>, LogError> {
        let path = segment.path();
        let failed = |error| LogError::io(&path, "read", error);
        // Open the file separately, so that the examined data does not stay in the page cache.
        let file = match self.env.disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Some(vec![DamagedPart {
                    position: 0,
                    end_position: extent.size,
                    first: segment.base,
                    end: extent.next,
                    what: "the file is missing".to_owned(),
                }]));
            }
            file => file.map_err(failed)?,
        };

        let len = file.len().map_err(failed)?;
        let size = u32::try_from(len).unwrap_or(u32::MAX).min(extent.size);
        let to_check = SegmentToCheck {
            file: &*file,
            base: segment.base,
            size,
            end: extent.next,
            is_exact: true,
            contiguous_from: Offset::MAX,
            epoch_of: &|offset| epochs.of(offset),
        };

        let spent = &mut |bytes: usize| {
            // Do not let the log be closed as idle in the meantime.
            self.touch();
            pace.spent(u64::try_from(bytes).unwrap_or(u64::MAX))
        };

        match examine(&to_check, spent) {
            Ok(mut flaws) => {
                if let Some(last) = flaws.last_mut().filter(|last| last.end_position == size) {
                    // Include the missing end of the file.
                    last.end_position = extent.size;
                }
                Ok(Some(flaws))
            }
            Err(ExamineError::Stopped) => Ok(None),
            Err(ExamineError::Io(error)) => Err(failed(error)),
        }
    }

    /// Quarantines damaged parts of a segment. Returns how many were not known before.
    fn quarantine_flaws(
        &self,
        segment: &Arc<Segment>,
        flaws: Vec<DamagedPart>,
    ) -> Result<u64, LogError> {
        let _one_at_a_time = self.syncing.lock();
        if !self.has_segment(segment) {
            return Ok(0);
        }
        if self.is_closed() {
            return Err(LogError::Closed);
        }

        let current = self.quarantine.load_full();
        let mut quarantine = current.map_or(Quarantine::default(), |current| (*current).clone());
        let now = self.env.clock.wall_ms();
        let durable_end = self.durable_end();
        let mut new = Vec::new();

        // Ignore records that are not durable: recovery would truncate them.
        for flaw in flaws.into_iter().filter(|flaw| flaw.end <= durable_end) {
            new.extend(quarantine.add(&Damage::of(flaw, segment.base, now)).cloned());
        }

        if new.is_empty() {
            return Ok(0);
        }

        segment.set_holes(quarantine.holes(segment.base));
        let quarantine = Arc::new(quarantine);
        self.quarantine.store(Some(quarantine.clone()));

        // The range is quarantined from now on, even while the list is still being written.
        for added in new.iter() {
            added.report(&self.dir);
        }
        self.check_open()?;
        quarantine.write(&self.env, &self.dir)?;
        Ok(new.len() as u64)
    }

    /// The damaged parts of a segment's file.
    pub(crate) fn holes(&self, segment: Offset) -> Option<Vec<Hole>> {
        self.quarantine.load().as_ref().and_then(|known| known.holes(segment))
    }

    /// Removes damaged ranges for which `fits` returns false. The caller holds `syncing`.
    pub(crate) fn retain_damage(&self, fits: impl Fn(&Damage) -> bool) -> Result<(), LogError> {
        let Some(current) = self.quarantine.load_full() else { return Ok(()) };
        let mut quarantine = (*current).clone();
        if quarantine.retain(fits) {
            self.fenced_unless_passing(quarantine.write(&self.env, &self.dir))?;
            let remaining = (!quarantine.is_empty()).then(|| Arc::new(quarantine));
            self.quarantine.store(remaining);
        }
        Ok(())
    }

    /// The offset up to which the log can be read from `from` without running into damage.
    pub(crate) fn undamaged_end(&self, from: Offset, end: Offset) -> Result<Offset, ReadError> {
        let quarantine = self.quarantine.load();
        let Some(ranges) = &*quarantine else { return Ok(end) };
        match ranges.of(from) {
            Some(damage) => Err(ReadError::Quarantined {
                from,
                path: self.dir.clone(),
                damage: Box::new(damage.clone()),
            }),
            None => Ok(ranges.next_after(from).map_or(end, |next| end.min(next))),
        }
    }

    /// If a read found damage, schedules an examination of the segment.
    pub(crate) fn reporting_damage<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let (Err(LogError::Damaged { path, .. }), Some(suspects)) = (&result, &self.suspects) {
            let segments = self.segments.load();
            if let Some(segment) = segments.iter().find(|segment| segment.path() == *path) {
                suspects.0.lock().insert((self.dir.clone(), segment.base));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests;
