//! Limits the rate of a redrive.

use std::num::NonZeroU32;
use std::time::Duration;

use env::Env;

/// After a stall, the rate limit lets through at once only as many dead letters as fit into this
/// time.
const BURST_WINDOW: Duration = Duration::from_millis(20);

/// A limit on the dead letters per second.
pub struct RateLimiter {
    env: Env,
    interval: Duration,
    next_due: Duration,
}

impl RateLimiter {
    /// `rate` is in dead letters per second. `None` sets no limit.
    #[must_use]
    pub fn new(env: &Env, rate: Option<NonZeroU32>) -> RateLimiter {
        let interval = rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate.get());
        RateLimiter {
            env: env.clone(),
            interval,
            next_due: env.clock.monotonic(),
        }
    }

    /// Waits until the next dead letter is due.
    pub async fn wait(&mut self) {
        let now = self.env.clock.monotonic();
        if self.next_due > now {
            env::clock::sleep(self.next_due.saturating_sub(now)).await;
        }
        self.next_due = self.next_due.max(now.saturating_sub(BURST_WINDOW)) + self.interval;
    }
}
