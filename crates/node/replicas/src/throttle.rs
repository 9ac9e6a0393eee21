//! Throttles background threads, and stops them.
//!
//! After each step, a thread waits until its rate and the budget of its disk allow the next one.
//! While producers write, it waits at least as long as the step took, so that they have half of the
//! processor and disk time. A thread stops after its current step.

use std::time::Duration;

use env::Env;
use env::thread::Condvar;
use log::{IoThrottle, LogDir};
use parking_lot::Mutex;

/// The longest wait after a step because of appends.
const YIELD_MAX: Duration = Duration::from_millis(100);

/// The bytes per second of a [`Throttle`] that only yields to other work on its disk.
pub(crate) const UNLIMITED_RATE: f64 = f64::MAX;

/// Tells threads to stop.
#[derive(Debug, Default)]
pub(crate) struct StopSignal {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

impl StopSignal {
    /// Stops all threads and ends their waits.
    pub fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.changed.notify_all();
    }

    /// Sleeps for `duration`, or until the stop signal. Returns true if the thread may go on, and
    /// false if it has to stop.
    pub fn sleep_unless_stopped(&self, duration: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        if !*is_stopped && !duration.is_zero() {
            self.changed.wait_for(&mut is_stopped, duration);
        }
        !*is_stopped
    }
}

/// Limits a background thread to a rate, and to its share of the disk's time.
pub(crate) struct Throttle<'a> {
    stop: &'a StopSignal,
    env: &'a Env,
    dir: &'a LogDir,
    pub bytes_per_second: f64,
    step_start: Mutex<Duration>,
}

impl<'a> Throttle<'a> {
    /// Creates a throttle for background work on the log directory `dir`. `stop` ends its waits.
    pub fn new(
        stop: &'a StopSignal,
        env: &'a Env,
        dir: &'a LogDir,
        bytes_per_second: f64,
    ) -> Throttle<'a> {
        Throttle {
            stop,
            env,
            dir,
            bytes_per_second,
            step_start: Mutex::new(env.clock.monotonic()),
        }
    }

    /// How long a background thread has to sleep after a step that processed `bytes` in
    /// `work_time`. That is the longest of what the rate limit demands, what the disk's budget for
    /// background work demands, and, while producers write, the step's own time up to `YIELD_MAX`.
    fn pause_after_step(&self, bytes: u64, work_time: Duration) -> Duration {
        let disk_budget = self.dir.disk_budget();
        let now = self.env.clock.monotonic();
        let yield_time = if disk_budget.is_busy(now) {
            work_time.min(YIELD_MAX)
        } else {
            Duration::ZERO
        };
        let disk_pause = disk_budget
            .pause_after(bytes, work_time, now)
            .max(yield_time);
        disk_pause.max(duration_at_rate(bytes, self.bytes_per_second).saturating_sub(work_time))
    }
}

#[expect(clippy::cast_precision_loss, reason = "a time needs no more digits")]
fn duration_at_rate(bytes: u64, bytes_per_second: f64) -> Duration {
    Duration::try_from_secs_f64(bytes as f64 / bytes_per_second).unwrap_or(Duration::MAX)
}

impl IoThrottle for Throttle<'_> {
    /// Sleeps after a step of `bytes` for as long as the limits demand. Returns false if the thread
    /// has to stop.
    fn continue_after(&self, bytes: u64) -> bool {
        let work_time = self
            .env
            .clock
            .monotonic()
            .saturating_sub(*self.step_start.lock());
        let should_continue = self
            .stop
            .sleep_unless_stopped(self.pause_after_step(bytes, work_time));
        *self.step_start.lock() = self.env.clock.monotonic();
        should_continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_says_how_long_a_step_takes() {
        assert_eq!(duration_at_rate(1 << 20, f64::MAX), Duration::ZERO);
        assert_eq!(duration_at_rate(1000, 500.0), Duration::from_secs(2));
    }
}
