//! Time: a wall clock for timestamps, a monotonic clock for deadlines, and timers.
//!
//! Wall time may jump, so it is used only in records and in output for people. All timeouts use the
//! monotonic clock.

use std::fmt::Debug;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime};

/// A source of time.
pub trait Clock: Send + Sync + Debug {
    /// Milliseconds since the Unix epoch. May jump forwards and backwards.
    fn wall_ms(&self) -> i64;

    /// The upper bound of the wall time, if the clock is in doubt. A message that is stamped with
    /// it never seems older than it is.
    fn latest_ms(&self) -> i64 {
        self.wall_ms()
    }

    /// Time since an arbitrary start. Never goes backwards.
    fn monotonic(&self) -> Duration;
}

/// The clocks of the operating system.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts at zero now.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "env may call the operating system"
    )]
    pub fn new() -> SystemClock {
        SystemClock {
            start: Instant::now(),
        }
    }
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "env may call the operating system"
    )]
    fn wall_ms(&self) -> i64 {
        let now = SystemTime::now();
        match now.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(since_epoch) => i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX),
            Err(before_epoch) => {
                -i64::try_from(before_epoch.duration().as_millis()).unwrap_or(i64::MAX)
            }
        }
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Waits on the runtime's timer, which a simulation can pause and advance.
#[expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Waits for `future`, but not longer than `duration`. Returns `None` on timeout.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
    tokio::time::timeout(duration, future).await.ok()
}

/// Like [`timeout`], until a point in time.
pub async fn timeout_at<F: Future>(deadline: Deadline, future: F) -> Option<F::Output> {
    tokio::time::timeout_at(deadline.0, future).await.ok()
}

/// A point in time on the runtime's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(tokio::time::Instant);

/// The longest duration of a deadline: a century, which no process outlives.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

impl Deadline {
    /// The point in time `duration` from now.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "env may call the operating system"
    )]
    pub fn after(duration: Duration) -> Deadline {
        Deadline(tokio::time::Instant::now() + duration.min(NEVER))
    }

    /// Whether the deadline has passed. Never true before a [`Timer`] set to it is due.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "env may call the operating system"
    )]
    pub fn has_passed(self) -> bool {
        tokio::time::Instant::now() >= self.0
    }

    /// The point in time `duration` after this one.
    #[must_use]
    pub fn later_by(self, duration: Duration) -> Deadline {
        Deadline(self.0 + duration.min(NEVER))
    }

    /// The time from `earlier` to this deadline. Zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Deadline) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// How long ago the deadline passed. Zero if it has not.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        Deadline::after(Duration::ZERO)
            .0
            .saturating_duration_since(self.0)
    }
}

/// A timer that a task keeps and resets instead of creating a new one each time. Polling it again
/// from the same task is cheap.
#[derive(Debug)]
pub struct Timer {
    sleep: Pin<Box<tokio::time::Sleep>>,
    /// The waker to call when the timer is due.
    waker: Option<Waker>,
}

impl Timer {
    /// Creates a timer that is due at `deadline`.
    #[must_use]
    pub fn at(deadline: Deadline) -> Timer {
        Timer {
            sleep: Box::pin(tokio::time::sleep_until(deadline.0)),
            waker: None,
        }
    }

    /// The time at which the timer is due.
    #[must_use]
    pub fn deadline(&self) -> Deadline {
        Deadline(self.sleep.deadline())
    }

    /// Sets a new deadline. The timer wakes nobody until it is polled again.
    pub fn set(&mut self, deadline: Deadline) {
        self.waker = None;
        self.sleep.as_mut().reset(deadline.0);
    }

    /// Returns `Ready` once the timer is due, until it is reset. Otherwise the task is woken when
    /// it becomes due.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // This task's waker is already registered, so a look at the timer is enough.
        if self
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()))
        {
            return if self.sleep.is_elapsed() {
                Poll::Ready(())
            } else {
                Poll::Pending
            };
        }
        // Without `unconstrained`, `Pending` could also mean that the task has used up tokio's
        // cooperative budget. The timer would then have no waker.
        let poll_result = pin!(tokio::task::unconstrained(self.sleep.as_mut())).poll(context);
        self.waker = poll_result.is_pending().then(|| context.waker().clone());
        poll_result
    }
}

#[cfg(test)]
mod tests;
