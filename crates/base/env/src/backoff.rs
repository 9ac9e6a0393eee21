//! Waits between retries: doubling, with jitter, within a deadline.

use std::time::Duration;

use crate::clock;
use crate::machine::Env;

/// The wait before the next retry of an operation that has failed `earlier` times before: `first`, doubled once per earlier failure,
/// and at most `longest`.
#[must_use]
pub fn doubled(first: Duration, longest: Duration, earlier: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(earlier)).min(longest)
}

/// The waits of one operation, counted from its start.
#[derive(Debug)]
pub struct Backoff<'a> {
    env: &'a Env,
    next: Duration,
    longest: Duration,
    deadline: Duration,
}

impl<'a> Backoff<'a> {
    /// For an operation that may be retried until `within` has passed. The waits double from `first`
    /// up to `longest`.
    pub fn new(env: &'a Env, first: Duration, longest: Duration, within: Duration) -> Self {
        let deadline = env.clock.monotonic().saturating_add(within);
        Backoff { env, next: first, longest, deadline }
    }

    /// Time left before the deadline.
    pub fn left(&self) -> Duration {
        self.deadline.saturating_sub(self.env.clock.monotonic())
    }

    /// Waits before the next retry. Returns false without waiting if that would pass the deadline.
    pub async fn wait(&mut self) -> bool {
        // Between half of the wait and all of it, so that many clients do not retry at the same
        // moment.
        let half = self.next / 2;
        let jitter_ns = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        let wait = half + Duration::from_nanos(self.env.random.next_u64() % jitter_ns);
        if wait >= self.left() {
            return false;
        }
        clock::sleep(wait).await;
        self.next = doubled(self.next, self.longest, 1);
        true
    }
}
