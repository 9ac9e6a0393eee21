//! Handles damage that recovery finds below the durable end. The damaged range is quarantined, and
//! the log continues after it.
//!
//! A range ends at the next valid batch of the segment, even after the durable end. If there is
//! none, the range covers the rest of the file. The log then continues in a new segment at the
//! durable end, so that no offset is used twice. The list of ranges is made durable before the log
//! is used.
//!
//! Two problems cannot be resolved and still prevent a log from being opened: segments that
//! overlap, and a directory without segments although records were durable.

use std::sync::Arc;

use env::File;
use env::disk::{DirEntry, OpenMode};
use records::Offset;

use super::opening::Opening;
use super::segments::SegmentFile;
use crate::damage::Damage;
use crate::error::LogError;
use crate::examine::{DamagedPart, ExamineError, SegmentToCheck, examine};
use crate::log::Log;
use crate::log::damage::ScrubError;
use crate::names;
use crate::pace::FullSpeed;
use crate::quarantine::Quarantine;
use crate::segment::Segment;

impl Opening<'_> {
    /// Loads the list of known damage. With `is_expected`, the catalogue says that there is one.
    pub(super) fn load_quarantine(
        &mut self,
        names: &[DirEntry],
        is_expected: bool,
    ) -> Result<(), LogError> {
        if !names.iter().any(|entry| entry.name == names::QUARANTINE) {
            if is_expected {
                self.check_fence()?;
                // Somebody has removed the file, or its last range was dropped since the catalogue was written.
                tracing::warn!(
                    log = %self.dir.display(),
                    "the list of damaged records is gone; all records are checked again"
                );
                self.is_remade = true;
            }
            return Ok(());
        }
        if let Some(known) = Quarantine::read(self.env, self.dir)? {
            self.quarantine = known;
        } else {
            self.check_fence()?;
            tracing::error!(
                file = %self.dir.join(names::QUARANTINE).display(),
                "the list of damaged records is damaged itself; all records are checked again"
            );
            self.is_remade = true;
        }
        Ok(())
    }

    /// Calls [`Opening::read_segment`]. If that finds damage, locates all damaged ranges first and
    /// then reads the segment again without them.
    pub(super) fn check_segment(
        &mut self,
        found: &SegmentFile,
        next_base: Option<Offset>,
    ) -> Result<(Arc<Segment>, Arc<dyn File>), LogError> {
        let is_examined = false;
        let read = match self.read_segment(found, next_base, is_examined) {
            Err(LogError::Damaged { path, .. }) if path == found.path => {
                self.examine(found, next_base, self.durable)?;
                let is_examined = true;
                self.read_segment(found, next_base, is_examined)?
            }
            read => read?,
        };

        let extent = read.0.extent();
        let end = next_base.map_or(self.durable, |next| next.min(self.durable));
        if extent.next < end {
            let what = format!(
                "the segment ends at offset {}, but records up to {end} were durable",
                extent.next
            );
            self.add_missing(found.base, extent.size, extent.next, end, what);
            read.0.set_holes(self.quarantine.holes(found.base));
            read.0.skip_hole();
        }
        Ok(read)
    }

    /// Checks whether the first segments are missing. The log start is persisted before a segment
    /// is deleted, so a log that begins after it has lost segments. The cause is either a crash
    /// before anything was durable, or damage.
    pub(super) fn check_front(
        &mut self,
        found: &mut Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<(), LogError> {
        let Some(first) = found.first().filter(|first| first.base > log_start) else {
            return Ok(());
        };
        if self.journal.is_none() || self.quarantine.of(log_start).is_some() {
            return Ok(());
        }

        if self.clean || self.durable > log_start {
            let end = first.base;
            self.add_missing(log_start, 0, log_start, end, "segments are missing".to_owned());
            return Ok(());
        }

        self.cut = true;
        for gone in std::mem::take(found) {
            self.discard_segment(&gone)?;
        }
        Ok(())
    }

    /// Checks a segment that does not begin where the previous one ended. A crash can cause this if
    /// the missing records were not durable. Otherwise, it is damage.
    pub(super) fn check_gap(
        &self,
        segment: &SegmentFile,
        expected: Offset,
    ) -> Result<(), LogError> {
        if expected >= self.durable {
            return Ok(());
        }
        Err(LogError::Damaged {
            path: segment.path.clone(),
            position: 0,
            offset: expected,
            what: format!(
                "the segment begins at offset {}, but the previous one ends at {expected}",
                segment.base
            ),
        })
    }

    /// Batches before this offset are trusted, and only their headers are read.
    pub(super) fn trusted(&self) -> Offset {
        if self.clean { Offset::MAX } else { self.recovery_point }
    }

    /// No durable batch extends beyond this offset.
    pub(super) fn known_end(&self) -> Offset {
        // A log that is opened on its own, without the marks from a log directory, may end
        // anywhere.
        let is_unknown = self.clean && self.durable == Offset::ZERO;
        if is_unknown { Offset::MAX } else { self.durable }
    }

    /// Checks every batch of a segment, and quarantines the damage that begins below `kept_end`. The records before that offset
    /// stay in the log, and so do the valid batches after a range that extends past it.
    fn examine(
        &mut self,
        found: &SegmentFile,
        next_base: Option<Offset>,
        kept_end: Offset,
    ) -> Result<(), LogError> {
        let failed = |error| LogError::io(&found.path, "read", error);
        let file = self.disk().open(&found.path, OpenMode::Read).map_err(failed)?;
        // The contents after `kept_end` are unknown.
        let exact = next_base.or(self.clean.then(|| self.known_end()));
        let exact = exact.filter(|end| *end <= kept_end);
        let to_check = SegmentToCheck {
            file: &*file,
            base: found.base,
            size: found.size,
            end: exact.or(next_base).unwrap_or(Offset::MAX),
            is_exact: exact.is_some(),
            contiguous_from: if self.clean { Offset::MAX } else { kept_end },
            epoch_of: &|_| None,
        };

        let flaws = match examine(&to_check, &mut |_| true) {
            Ok(flaws) => flaws,
            Err(ExamineError::Io(error)) => return Err(failed(error)),
            Err(ExamineError::Stopped) => return Ok(()),
        };

        for mut flaw in flaws {
            if flaw.first >= kept_end {
                break;
            }

            if flaw.end_position == found.size {
                // No valid batch follows that could tell where the damaged offsets end.
                flaw.end = flaw.end.min(kept_end);
            }
            self.add_flaw(found.base, flaw);
        }
        Ok(())
    }

    /// Examines a segment that was loaded without a check. Returns whether it has new damage, which readers now skip.
    pub(super) fn finds_more_damage(
        &mut self,
        segments: &[Arc<Segment>],
        path: &std::path::Path,
    ) -> Result<bool, LogError> {
        let Some(segment) = segments.iter().find(|segment| segment.path().as_path() == path) else {
            return Ok(false);
        };
        let extent = segment.extent();

        self.found.clear();
        // The segment is loaded, so its valid batches after the durable end stay too.
        self.examine(
            &SegmentFile { base: segment.base, path: path.to_owned(), size: extent.size },
            Some(extent.next),
            self.durable.max(extent.next),
        )?;
        segment.set_holes(self.quarantine.holes(segment.base));
        Ok(!self.found.is_empty())
    }

    /// Adds a range for records that are missing from the files.
    fn add_missing(
        &mut self,
        segment: Offset,
        position: u32,
        first: Offset,
        end: Offset,
        what: String,
    ) {
        self.add_flaw(segment, DamagedPart { position, end_position: position, first, end, what });
    }

    fn add_flaw(&mut self, segment: Offset, flaw: DamagedPart) {
        let damage = Damage::of(flaw, segment, self.env.clock.wall_ms());
        self.found.extend(self.quarantine.add(&damage).cloned());
    }

    /// Reports the damage that was found and makes the list durable. Removes known ranges whose
    /// records are no longer in the log.
    pub(super) fn settle_quarantine(
        &mut self,
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<(), LogError> {
        let forgotten = self.quarantine.retain(|damage| {
            let is_there = segments.iter().any(|segment| segment.base == damage.segment);
            damage.first < log_end && (damage.end > log_start || is_there)
        });
        for damage in &self.found {
            damage.report(self.dir);
        }

        if (forgotten || !self.found.is_empty()) && !self.is_fenced() {
            self.quarantine.write(self.env, self.dir)?;
        }
        Ok(())
    }

    /// Takes the list of damaged ranges for the opened log. `None` if it is empty.
    pub(super) fn published(&mut self) -> Option<Arc<Quarantine>> {
        let known = std::mem::take(&mut self.quarantine);
        (!known.is_empty()).then(|| Arc::new(known))
    }
}

impl Log {
    /// Checks the whole log to rebuild the list of damaged ranges, which was lost.
    pub(super) fn remake_quarantine(&self) -> Result<(), LogError> {
        match self.scrub(&FullSpeed) {
            Ok(_) | Err(ScrubError::Stopped) => {}
            Err(ScrubError::Storage(error)) => return Err(error),
        }
        let known =
            self.quarantine.load_full().map_or(Quarantine::default(), |known| (*known).clone());
        known.write(&self.env, &self.dir)
    }
}
