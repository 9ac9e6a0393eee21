//! Throttles background threads, and stops them.
//!
//! After each step, a thread waits until its rate and the budget of its disk allow the next one. While producers write, it
//! waits at least as long as the step took, so that they have half of the processor and disk time. A thread stops after its
//! current step.

use std::time::Duration;

use env::Env;
use env::thread::Condvar;
use log::{LogDir, Pace};
use parking_lot::Mutex;

/// The longest wait after a step because of appends.
const YIELD_MAX: Duration = Duration::from_millis(100);

/// Tells threads to stop.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    stopping: Mutex<bool>,
    stopped: Condvar,
}

impl Stop {
    /// Stops all threads and ends their waits.
    pub fn stop(&self) {
        *self.stopping.lock() = true;
        self.stopped.notify_all();
    }

    /// Sleeps for `time`, or until the stop. Returns false if the thread has to stop.
    pub fn wait(&self, time: Duration) -> bool {
        let mut stopping = self.stopping.lock();
        if !*stopping && !time.is_zero() {
            self.stopped.wait_for(&mut stopping, time);
        }
        !*stopping
    }
}

/// Limits a thread to a rate, and to the budget of its disk.
pub(crate) struct Throttle<'a> {
    stop: &'a Stop,
    env: &'a Env,
    dir: &'a LogDir,
    pub bytes_per_second: f64,
    step_began: Mutex<Duration>,
}

impl<'a> Throttle<'a> {
    pub fn new(
        stop: &'a Stop,
        env: &'a Env,
        dir: &'a LogDir,
        bytes_per_second: f64,
    ) -> Throttle<'a> {
        Throttle { stop, env, dir, bytes_per_second, step_began: Mutex::new(env.clock.monotonic()) }
    }

    /// How long to wait after a step of `bytes` that took `worked`.
    fn pause(&self, bytes: u64, worked: Duration) -> Duration {
        let budget = self.dir.budget();
        let now = self.env.clock.monotonic();
        let least = if budget.is_busy(now) { worked.min(YIELD_MAX) } else { Duration::ZERO };
        let yielded = budget.pause_after(bytes, worked, now).max(least);
        yielded.max(time_for(bytes, self.bytes_per_second).saturating_sub(worked))
    }
}

#[expect(clippy::cast_precision_loss, reason = "a time needs no more digits")]
fn time_for(bytes: u64, bytes_per_second: f64) -> Duration {
    Duration::try_from_secs_f64(bytes as f64 / bytes_per_second).unwrap_or(Duration::MAX)
}

impl Pace for Throttle<'_> {
    fn spent(&self, bytes: u64) -> bool {
        let worked = self.env.clock.monotonic().saturating_sub(*self.step_began.lock());
        let go_on = self.stop.wait(self.pause(bytes, worked));
        *self.step_began.lock() = self.env.clock.monotonic();
        go_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_says_how_long_a_step_takes() {
        assert_eq!(time_for(1 << 20, f64::MAX), Duration::ZERO);
        assert_eq!(time_for(1000, 500.0), Duration::from_secs(2));
    }
}
