//! Periodic work on an open log directory: measuring disk space, proving the last journal entry,
//! and examining segments that may be damaged.
//!
//! There is no timer here. The broker calls these functions.

use std::io;
use std::sync::Arc;

use env::disk::Space;

use super::LogDir;
use crate::disk_budget::DiskBudget;
use crate::error::LogError;
use crate::journal::JournalLevel;
use crate::log::damage::ScrubError;
use crate::pace::Pace;

impl LogDir {
    /// The space on the disk that holds the log directory.
    pub fn space(&self) -> io::Result<Space> {
        self.env.disk.space(&self.path)
    }

    /// Sets the number of log directories in this process. They share the limit on open files.
    pub fn share_handles(&self, log_dirs: usize) {
        self.handles.share(log_dirs);
    }

    /// Sets how many bytes of the disk are reserved, so that producers cannot use them. `None`
    /// chooses a reserve that fits the size of the disk.
    pub fn set_reserve(&self, bytes: Option<u64>) {
        self.room.set_reserve(bytes);
    }

    /// Measures the free disk space. Call this about once a second.
    pub fn measure_space(&self) {
        self.room.measure();
    }

    /// Whether [`LogDir::keep_ballast`] has something to do. Call this about once a second.
    #[must_use]
    pub fn is_ballast_due(&self) -> bool {
        self.fence.get().is_none() && self.room.is_ballast_due()
    }

    /// Creates the ballast file, which reserves a few megabytes, or removes it when another program has filled the disk.
    pub fn keep_ballast(&self) {
        self.room.keep_ballast();
    }

    /// The bytes that producers may not use. `None` if the disk does not tell its size.
    #[must_use]
    pub fn reserve_bytes(&self) -> Option<u64> {
        self.space().ok().map(|space| self.room.reserve_on(space.total))
    }

    /// Whether producers are refused because only the reserve is left.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.room.is_full()
    }

    /// Whether [`LogDir::prove`] may have something to do, now or on a later call.
    #[must_use]
    pub fn is_proof_missing(&self) -> bool {
        self.journal.is_proof_missing()
    }

    /// Makes sure that damage to the last journal entry can be told from a torn write. Acts once
    /// nothing was committed since the last call. Call this about once a second.
    pub fn prove(&self) -> Result<(), LogError> {
        self.journal.prove(|keys| {
            for key in keys {
                let open = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
                if let Some(log) = open {
                    log.mark_to_prove();
                }
            }
        })
    }

    /// The throttle for background work on this disk.
    #[must_use]
    pub fn budget(&self) -> &Arc<DiskBudget> {
        &self.journal.budget
    }

    /// The recent latencies of this log directory's disk.
    #[must_use]
    pub fn latency(&self) -> &Arc<env::latency::DiskLatency> {
        &self.journal.latency
    }

    pub(crate) fn journal_level(&self) -> JournalLevel {
        self.journal.level()
    }

    /// Writes one step of zeros ahead of the next entries.
    pub(crate) fn fill_journal_ahead(&self) -> Result<(), LogError> {
        self.journal.fill_ahead()
    }

    /// Examines segments in which reads found damage, if their logs are open. Returns the number of
    /// newly found damaged ranges.
    pub fn examine_suspects(&self, pace: &dyn Pace) -> u64 {
        let mut found = 0;
        while let Some((dir, base)) = self.suspects.pop() {
            let log = self.open_logs().into_iter().find(|log| log.dir() == dir);
            match log.map(|log| log.scrub_segment(base, pace)) {
                Some(Ok(done)) => found += done.found,
                // The next read that finds the damage reports the segment again.
                Some(Err(ScrubError::Stopped)) => break,
                Some(Err(error)) => {
                    tracing::warn!(
                        log = %dir.display(), segment = %base, %error,
                        "could not examine a segment for damage"
                    );
                }
                None => {}
            }
        }
        found
    }
}
