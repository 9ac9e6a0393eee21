//! When an internal log is compacted although it has too few new records for that.
//!
//! Without these runs, a state topic would keep the values and tombstones of a burst for ever. They come one
//! `delete.retention.ms` after the last run, and stop when the log no longer changes.

use std::time::Duration;

use records::Offset;

use crate::log::Log;

/// The first run gives the tombstones their delete horizon, and the second removes them.
const RUNS_AFTER_A_CHANGE: u8 = 2;

/// These two limit the cost of a short `delete.retention.ms`: the shortest pause between runs, and the average rate at which they read
/// the log.
const PAUSE_MS_MIN: u64 = 5_000;
const BYTES_PER_MS_MAX: u64 = 200;

/// Schedules the compactions of one log that gets too few new records for a regular run.
#[derive(Debug)]
pub(super) struct QuietRuns {
    /// The end of the last run, on the monotonic clock.
    since: Duration,
    log_end: Offset,
    expirable_end: Offset,
    runs_left: u8,
}

impl QuietRuns {
    pub(super) fn new(now: Duration) -> QuietRuns {
        QuietRuns { since: now, log_end: Offset::ZERO, expirable_end: Offset::ZERO, runs_left: 0 }
    }

    /// Whether a quiet run is due: runs are left since the log last changed, and the pause after the last run is over. If the log has
    /// changed since the last call, the count of runs starts again.
    pub(super) fn is_due(&mut self, log: &Log, now: Duration) -> bool {
        if self.log_end != log.log_end() || self.expirable_end != log.expirable_end() {
            self.log_end = log.log_end();
            self.expirable_end = log.expirable_end();
            self.runs_left = RUNS_AFTER_A_CHANGE;
        }

        let pause_ms = PAUSE_MS_MIN.max(log.size_bytes() / BYTES_PER_MS_MAX);
        let pause = Duration::from_millis(pause_ms.max(log.config().delete_retention_ms));
        self.runs_left > 0 && now.saturating_sub(self.since) > pause
    }

    /// Records that a compaction ended at `now`. Only one with `was_quiet` uses up one of the remaining quiet runs.
    pub(super) fn note_run(&mut self, was_quiet: bool, now: Duration) {
        self.since = now;
        self.runs_left = self.runs_left.saturating_sub(was_quiet.into());
    }
}
