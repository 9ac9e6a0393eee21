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

use super::opening::LogRecovery;
use super::segments::SegmentFile;
use super::tail::ReadAttempt;
use crate::damage::DamagedRange;
use crate::error::LogError;
use crate::examine::{DamagedPart, ExamineError, SegmentToCheck, find_damaged_parts};
use crate::log::Log;
use crate::log::damage::ScrubError;
use crate::names;
use crate::quarantine::Quarantine;
use crate::segment::Segment;
use crate::throttle::Unthrottled;

impl LogRecovery<'_> {
    /// Loads the partition's list of damaged (quarantined) ranges. If the file is damaged itself,
    /// or is missing although the log is known to have damage, schedules a check of all records to
    /// rebuild it.
    pub(super) fn load_quarantine(&mut self, dir_entries: &[DirEntry]) -> Result<(), LogError> {
        if !dir_entries
            .iter()
            .any(|entry| entry.name == names::QUARANTINE)
        {
            if self.expects_quarantine {
                self.ensure_not_fenced()?;
                // Somebody has removed the file, or its last range was dropped since the catalogue
                // was written.
                tracing::warn!(
                    log = %self.dir.display(),
                    "the list of damaged records is gone; all records are checked again"
                );
                self.must_rebuild_quarantine = true;
            }
            return Ok(());
        }
        if let Some(quarantine) = Quarantine::read(self.env, self.dir)? {
            self.quarantine = quarantine;
        } else {
            self.ensure_not_fenced()?;
            tracing::error!(
                file = %self.dir.join(names::QUARANTINE).display(),
                "the list of damaged records is damaged itself; all records are checked again"
            );
            self.must_rebuild_quarantine = true;
        }
        Ok(())
    }

    /// Recovers one segment, and returns it with its open file. If its durable records are damaged,
    /// quarantines all damaged ranges and reads the segment again without them. Durable offsets
    /// that are missing at its end are quarantined too.
    pub(super) fn recover_segment(
        &mut self,
        segment_file: &SegmentFile,
        next_base_offset: Option<Offset>,
    ) -> Result<(Arc<Segment>, Arc<dyn File>), LogError> {
        let (segment, file) =
            match self.scan_segment(segment_file, next_base_offset, ReadAttempt::First) {
                Err(LogError::Damaged { path, .. }) if path == segment_file.path => {
                    self.quarantine_segment_damage(
                        segment_file,
                        next_base_offset,
                        self.durable_end,
                    )?;
                    self.scan_segment(segment_file, next_base_offset, ReadAttempt::AfterDamageScan)?
                }
                result => result?,
            };

        let segment_end = segment.end();
        let expected_end =
            next_base_offset.map_or(self.durable_end, |next| next.min(self.durable_end));
        if segment_end.next_offset < expected_end {
            let what = format!(
                "the segment ends at offset {}, but records up to {expected_end} were durable",
                segment_end.next_offset
            );
            self.quarantine_missing_records(
                segment_file.base_offset,
                segment_end.size,
                segment_end.next_offset,
                expected_end,
                what,
            );
            segment.set_damaged_regions(self.quarantine.damaged_regions(segment_file.base_offset));
            segment.skip_damaged_region();
        }
        Ok((segment, file))
    }

    /// Handles segments that are missing at the start of the log. The log start is persisted before
    /// a segment is deleted, so a log that begins after it has lost segments. If their records were
    /// durable, the range is quarantined as damage. Otherwise a crash took them, and the later
    /// segments are discarded too.
    pub(super) fn handle_missing_head(
        &mut self,
        segment_files: &mut Vec<SegmentFile>,
        log_start: Offset,
    ) -> Result<(), LogError> {
        let Some(first_segment) = segment_files
            .first()
            .filter(|first_segment| first_segment.base_offset > log_start)
        else {
            return Ok(());
        };
        // Without a journal, the log start is not stored, so nothing is known to be missing. Or the
        // loss is already quarantined.
        if self.journal.is_none() || self.quarantine.range_at(log_start).is_some() {
            return Ok(());
        }

        if self.is_clean || self.durable_end > log_start {
            let end = first_segment.base_offset;
            self.quarantine_missing_records(
                log_start,
                0,
                log_start,
                end,
                "segments are missing".to_owned(),
            );
            return Ok(());
        }

        self.has_truncated = true;
        for segment_file in std::mem::take(segment_files) {
            self.discard_segment(&segment_file)?;
        }
        Ok(())
    }

    /// Checks a segment that does not begin at `expected_offset`, where the previous one ended. A
    /// crash can cause this if the missing records were not durable. Otherwise it is damage, and an
    /// error.
    pub(super) fn check_gap(
        &self,
        segment: &SegmentFile,
        expected_offset: Offset,
    ) -> Result<(), LogError> {
        if expected_offset >= self.durable_end {
            return Ok(());
        }
        Err(LogError::Damaged {
            path: segment.path.clone(),
            position: 0,
            offset: expected_offset,
            what: format!(
                "the segment begins at offset {}, but the previous one ends at {expected_offset}",
                segment.base_offset
            ),
        })
    }

    /// Index files are trusted for the batches before this offset.
    pub(super) fn trusted_end(&self) -> Offset {
        if self.is_clean {
            Offset::MAX
        } else {
            self.recovery_point
        }
    }

    /// No durable batch extends beyond this offset.
    pub(super) fn durable_end_bound(&self) -> Offset {
        // A log that is opened on its own, without the stored offsets from a log directory, may end
        // anywhere.
        let is_unknown = self.is_clean && self.durable_end == Offset::ZERO;
        if is_unknown {
            Offset::MAX
        } else {
            self.durable_end
        }
    }

    /// Verifies every batch of a segment during recovery, and quarantines the damage that begins
    /// below `retained_end`, so that it is skipped and not truncated. The records before that
    /// offset stay in the log, and so do the valid batches after a range that extends past it.
    fn quarantine_segment_damage(
        &mut self,
        segment_file: &SegmentFile,
        next_base_offset: Option<Offset>,
        retained_end: Offset,
    ) -> Result<(), LogError> {
        let to_error = |error| LogError::io(&segment_file.path, "read", error);
        let file = self
            .disk()
            .open(&segment_file.path, OpenMode::Read)
            .map_err(to_error)?;
        // The contents after `retained_end` are unknown.
        let exact_end = next_base_offset.or(self.is_clean.then(|| self.durable_end_bound()));
        let exact_end = exact_end.filter(|end| *end <= retained_end);
        let to_check = SegmentToCheck {
            file: &*file,
            base_offset: segment_file.base_offset,
            size: segment_file.size,
            end_offset: exact_end.or(next_base_offset).unwrap_or(Offset::MAX),
            is_end_exact: exact_end.is_some(),
            contiguous_from: if self.is_clean {
                Offset::MAX
            } else {
                retained_end
            },
            epoch_for_offset: &|_| None,
        };

        let damaged_parts = match find_damaged_parts(&to_check, &mut |_| true) {
            Ok(damaged_parts) => damaged_parts,
            Err(ExamineError::Io(error)) => return Err(to_error(error)),
            Err(ExamineError::Stopped) => return Ok(()),
        };

        for mut damaged_part in damaged_parts {
            if damaged_part.start_offset >= retained_end {
                break;
            }

            if damaged_part.end_position == segment_file.size {
                // No valid batch follows that could tell where the damaged offsets end.
                damaged_part.end_offset = damaged_part.end_offset.min(retained_end);
            }
            self.quarantine_part(segment_file.base_offset, damaged_part);
        }
        Ok(())
    }

    /// Verifies the segment at `path`, which recovery had loaded without a check, and quarantines
    /// its damage. Returns whether there is new damage, which readers now skip.
    pub(super) fn quarantine_new_damage(
        &mut self,
        segments: &[Arc<Segment>],
        path: &std::path::Path,
    ) -> Result<bool, LogError> {
        let Some(segment) = segments
            .iter()
            .find(|segment| segment.path().as_path() == path)
        else {
            return Ok(false);
        };
        let segment_end = segment.end();

        self.new_damage.clear();
        // The segment is loaded, so its valid batches after the durable end stay too.
        self.quarantine_segment_damage(
            &SegmentFile {
                base_offset: segment.base_offset,
                path: path.to_owned(),
                size: segment_end.size,
            },
            Some(segment_end.next_offset),
            self.durable_end.max(segment_end.next_offset),
        )?;
        segment.set_damaged_regions(self.quarantine.damaged_regions(segment.base_offset));
        Ok(!self.new_damage.is_empty())
    }

    /// Quarantines the offsets `start_offset..end_offset`, whose records are missing at `position`
    /// of a segment. The range has no bytes.
    fn quarantine_missing_records(
        &mut self,
        base_offset: Offset,
        position: u32,
        start_offset: Offset,
        end_offset: Offset,
        what: String,
    ) {
        self.quarantine_part(
            base_offset,
            DamagedPart {
                position,
                end_position: position,
                start_offset,
                end_offset,
                what,
            },
        );
    }

    fn quarantine_part(&mut self, base_offset: Offset, damaged_part: DamagedPart) {
        let damage = DamagedRange::from_part(damaged_part, base_offset, self.env.clock.wall_ms());
        self.new_damage
            .extend(self.quarantine.add(&damage).cloned());
    }

    /// Finishes the list of damaged (quarantined) ranges after recovery: drops the ranges whose
    /// records are no longer in the log, logs the new ones, and saves the list if it has changed.
    pub(super) fn save_quarantine(
        &mut self,
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<(), LogError> {
        let has_dropped_ranges = self.quarantine.retain(|damage| {
            let has_segment = segments
                .iter()
                .any(|segment| segment.base_offset == damage.segment_base_offset);
            damage.start_offset < log_end && (damage.end_offset > log_start || has_segment)
        });
        for damage in &self.new_damage {
            damage.log_error(self.dir);
        }

        if (has_dropped_ranges || !self.new_damage.is_empty()) && !self.is_fenced() {
            self.quarantine.write(self.env, self.dir)?;
        }
        Ok(())
    }

    /// Takes the list of damaged ranges for the opened log. `None` if it is empty.
    pub(super) fn take_quarantine(&mut self) -> Option<Arc<Quarantine>> {
        let quarantine = std::mem::take(&mut self.quarantine);
        (!quarantine.is_empty()).then(|| Arc::new(quarantine))
    }
}

impl Log {
    /// Verifies the whole log to rebuild its list of damaged (quarantined) ranges, which was lost.
    /// Writes the list even if no damage is found, which removes a damaged file.
    pub(super) fn rebuild_quarantine(&self) -> Result<(), LogError> {
        match self.scrub(&Unthrottled) {
            Ok(_) | Err(ScrubError::Stopped) => {}
            Err(ScrubError::Storage(error)) => return Err(error),
        }
        let quarantine = self
            .quarantine
            .load_full()
            .map_or(Quarantine::default(), |quarantine| (*quarantine).clone());
        quarantine.write(&self.env, &self.dir)
    }
}
