//! When an internal log is compacted although it has too few new records for that.
//!
//! Without these runs, a state topic would keep the values and tombstones of a burst for ever. They
//! come one `delete.retention.ms` after the last run, and stop when the log no longer changes.

use std::time::Duration;

use records::Offset;

use crate::log::Log;

/// The first run gives the tombstones their delete horizon, and the second removes them.
const RUNS_AFTER_A_CHANGE: u8 = 2;

/// These two limit the cost of a short `delete.retention.ms`: the shortest pause between runs, and
/// the average rate at which they read the log.
const PAUSE_MS_MIN: u64 = 5_000;
const BYTES_PER_MS_MAX: u64 = 200;

/// Schedules the compactions of one log that gets too few new records for a regular run.
#[derive(Debug)]
pub(super) struct QuietLogSchedule {
    /// The end of the last run, on the monotonic clock.
    last_run_at: Duration,
    log_end: Offset,
    expirable_end: Offset,
    runs_left: u8,
}

impl QuietLogSchedule {
    /// A schedule in which no compaction is due until the log changes.
    pub(super) fn new(now: Duration) -> QuietLogSchedule {
        QuietLogSchedule {
            last_run_at: now,
            log_end: Offset::ZERO,
            expirable_end: Offset::ZERO,
            runs_left: 0,
        }
    }

    /// Whether a log with too few new records for a regular compaction should be compacted anyway,
    /// so that its tombstones expire. Each change of the log allows two such runs, at least
    /// `delete.retention.ms` apart. Starts that count again if the log has changed since the last
    /// call.
    pub(super) fn is_due(&mut self, log: &Log, now: Duration) -> bool {
        if self.log_end != log.log_end() || self.expirable_end != log.expirable_end() {
            self.log_end = log.log_end();
            self.expirable_end = log.expirable_end();
            self.runs_left = RUNS_AFTER_A_CHANGE;
        }

        // A large log waits longer, which limits the average rate at which these runs read it.
        let pause_ms = PAUSE_MS_MIN.max(log.size_bytes() / BYTES_PER_MS_MAX);
        let pause = Duration::from_millis(pause_ms.max(log.config().delete_retention_ms));
        self.runs_left > 0 && now.saturating_sub(self.last_run_at) > pause
    }

    /// Records that a compaction ended at `now`, which restarts the wait for the next quiet run.
    pub(super) fn record_run(&mut self, now: Duration) {
        self.last_run_at = now;
    }

    /// Records that a quiet run compacted the whole log at `now`, which uses up one of the
    /// remaining runs.
    pub(super) fn record_quiet_run(&mut self, now: Duration) {
        self.record_run(now);
        self.runs_left = self.runs_left.saturating_sub(1);
    }
}
