//! Periodic work on an open log directory: measuring disk space, proving the last journal entry,
//! and examining segments that may be damaged.
//!
//! There is no timer here. The broker calls these functions.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::disk::DiskSpace;

use super::LogDir;
use crate::disk_budget::DiskBudget;
use crate::error::LogError;
use crate::journal::JournalUsage;
use crate::log::damage::ScrubError;
use crate::log::durability::IndexFiles;
use crate::resume::file::NewPoints;
use crate::throttle::IoThrottle;

impl LogDir {
    /// The space on the disk that holds the log directory.
    pub fn space(&self) -> io::Result<DiskSpace> {
        self.env.disk.space(&self.path)
    }

    /// Sets the number of log directories in this process. They share the limit on open files.
    pub fn set_log_dir_count(&self, log_dirs: usize) {
        self.handle_budget.set_log_dir_count(log_dirs);
    }

    /// Sets how many bytes of the disk are reserved, so that producers cannot use them. `None`
    /// chooses a reserve that fits the size of the disk.
    pub fn set_reserve(&self, bytes: Option<u64>) {
        self.free_space.set_reserve(bytes);
    }

    /// Measures the free disk space. Call this about once a second.
    pub fn measure_space(&self) {
        self.free_space.measure();
    }

    /// Whether [`LogDir::maintain_ballast`] has something to do. Call this about once a second.
    #[must_use]
    pub fn is_ballast_due(&self) -> bool {
        self.fatal_error.get().is_none() && self.free_space.is_ballast_due()
    }

    /// Creates the ballast file, which reserves a few megabytes, or removes it when another program
    /// has filled the disk.
    pub fn maintain_ballast(&self) {
        self.free_space.maintain_ballast();
    }

    /// The bytes that producers may not use. `None` if the disk does not tell its size.
    #[must_use]
    pub fn reserve_bytes(&self) -> Option<u64> {
        self.space()
            .ok()
            .map(|space| self.free_space.reserve_for_disk(space.total))
    }

    /// Whether producers are rejected because only the reserve is left.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.free_space.is_full()
    }

    /// Whether [`LogDir::write_proof_if_due`] may have something to do, now or on a later call.
    #[must_use]
    pub fn is_proof_missing(&self) -> bool {
        self.journal.is_proof_missing()
    }

    /// Makes sure that damage to the last entry of the write-ahead journal can be told from a torn
    /// write, by writing another entry after it with the offsets of the recently written logs. Acts
    /// mainly once nothing was committed since the last call. Also saves the resume points of those
    /// logs. Call this about once a second.
    pub fn write_proof_if_due(&self) -> Result<(), LogError> {
        let resume_points = RefCell::new(NewPoints::new());
        self.journal.write_proof_if_due(|keys| {
            for key in keys {
                let open_log = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
                if let Some(log) = open_log {
                    let point = log.take_resume_point().map(|point| (*key, point));
                    resume_points.borrow_mut().extend(point);
                    log.queue_offsets_for_proof();
                }
            }
        })?;

        // Only now, because a point counts only if the stored recovery point has reached it.
        self.save_resume_points(resume_points.into_inner());
        Ok(())
    }

    /// The throttle for background work on this disk.
    #[must_use]
    pub fn disk_budget(&self) -> &Arc<DiskBudget> {
        &self.journal.budget
    }

    /// The recent latencies of this log directory's disk.
    #[must_use]
    pub fn latency(&self) -> &Arc<env::latency::DiskLatency> {
        &self.journal.latency
    }

    pub(crate) fn journal_usage(&self) -> JournalUsage {
        self.journal.usage()
    }

    /// Writes one step of zeros ahead of the next entries.
    pub(crate) fn zero_fill_journal(&self) -> Result<(), LogError> {
        self.journal.zero_fill_ahead()
    }

    /// Indexes the batches that the opening of a log has skipped, in the logs whose index files the
    /// last checkpoint could not write for that reason.
    pub fn fill_index_gaps(&self, throttle: &dyn IoThrottle) {
        if !self.has_index_gaps.swap(false, Ordering::Relaxed) {
            return;
        }
        for log in self.open_logs() {
            if log.index_files() == IndexFiles::AwaitingGap {
                log.fill_index_gap();
                let gap_bytes = log.config().checkpoint_index_bytes;
                if !throttle.continue_after(gap_bytes.into()) {
                    return;
                }
            }
        }
    }

    /// Verifies the segments in which reads found damage, if their logs are open, and quarantines
    /// the damaged ranges. Returns how many of those are new.
    pub fn scrub_suspect_segments(&self, throttle: &dyn IoThrottle) -> u64 {
        let mut new_ranges = 0;
        while let Some((dir, base_offset)) = self.suspect_segments.pop() {
            let log = self.open_logs().into_iter().find(|log| log.dir() == dir);
            match log.map(|log| log.scrub_segment(base_offset, throttle)) {
                Some(Ok(report)) => new_ranges += report.new_damaged_ranges,
                // The next read that finds the damage reports the segment again.
                Some(Err(ScrubError::Stopped)) => break,
                Some(Err(error)) => {
                    tracing::warn!(
                        log = %dir.display(), segment = %base_offset, %error,
                        "could not examine a segment for damage"
                    );
                }
                None => {}
            }
        }
        new_ranges
    }
}
