//! Waits between retries: doubling, with jitter, within a deadline.

use std::time::Duration;

use crate::clock;
use crate::machine::Env;

/// The exponential backoff before the next retry: `initial`, doubled once per earlier failure, and
/// at most `max`.
#[must_use]
pub fn exponential_backoff(initial: Duration, max: Duration, earlier_failures: u32) -> Duration {
    initial
        .saturating_mul(2_u32.saturating_pow(earlier_failures))
        .min(max)
}

/// The waits of one operation, counted from its start.
#[derive(Debug)]
pub struct Backoff<'a> {
    env: &'a Env,
    next_wait: Duration,
    max_wait: Duration,
    deadline: Duration,
}

impl<'a> Backoff<'a> {
    /// For an operation that may be retried until `timeout` has passed. The waits double from
    /// `initial_wait` up to `max_wait`.
    pub fn new(
        env: &'a Env,
        initial_wait: Duration,
        max_wait: Duration,
        timeout: Duration,
    ) -> Self {
        let deadline = env.clock.monotonic().saturating_add(timeout);
        Backoff {
            env,
            next_wait: initial_wait,
            max_wait,
            deadline,
        }
    }

    /// Time left before the deadline.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_sub(self.env.clock.monotonic())
    }

    /// Sleeps before the next retry, with jitter, and doubles the following wait. Returns false
    /// without sleeping if that would pass the deadline.
    pub async fn wait(&mut self) -> bool {
        // Between half of the wait and all of it, so that many clients do not retry at the same
        // moment.
        let half = self.next_wait / 2;
        let jitter_ns = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        let wait = half + Duration::from_nanos(self.env.random.next_u64() % jitter_ns);
        if wait >= self.time_left() {
            return false;
        }
        clock::sleep(wait).await;
        self.next_wait = exponential_backoff(self.next_wait, self.max_wait, 1);
        true
    }
}
