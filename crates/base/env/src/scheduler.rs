//! The scheduler of a simulation decides when each thread runs. A broker in production has no
//! scheduler.

use std::pin::{Pin, pin};
use std::sync::OnceLock;

/// Runs one thread at a time.
pub trait Scheduler: Sync {
    /// Prepares a thread for `work`. It runs while the returned future is polled, and that future
    /// ends with it.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Whether the calling thread comes from [`Scheduler::spawn`].
    fn owns_this_thread(&self) -> bool;

    /// Yields to other threads until `future` has ended. Only the scheduler's own threads call
    /// this.
    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>);

    /// Whether this run takes the tiny value of each [`limit_or_tiny`].
    fn has_tiny_limits(&self) -> bool;

    /// See [`accepts_late_requests`].
    fn accepts_late_requests(&self) -> bool;
    /// See [`repeats_request`].
    fn repeats_request(&self) -> bool;
}

static SCHEDULER: OnceLock<&dyn Scheduler> = OnceLock::new();

/// Hands all later threads and blocking work of this process to a scheduler. Only the first call
/// counts.
pub fn install(scheduler: &'static dyn Scheduler) {
    SCHEDULER.get_or_init(|| scheduler);
}

/// Chooses the value of a limit that has no setting: `usual` in production, and `tiny` in some
/// simulated runs, so that a light load reaches it.
#[must_use]
pub fn limit_or_tiny<T>(usual: T, tiny: T) -> T {
    if installed().is_some_and(Scheduler::has_tiny_limits) {
        tiny
    } else {
        usual
    }
}

/// Whether a simulation has switched off the check that rejects late requests between nodes, to
/// show that it detects the resulting bugs.
#[inline]
#[must_use]
pub fn accepts_late_requests() -> bool {
    installed().is_some_and(Scheduler::accepts_late_requests)
}

/// Whether a simulation sends the next request twice, to check that its declared effect allows
/// that.
#[inline]
#[must_use]
pub fn repeats_request() -> bool {
    installed().is_some_and(Scheduler::repeats_request)
}

#[inline]
pub(crate) fn installed() -> Option<&'static dyn Scheduler> {
    SCHEDULER.get().copied()
}

impl dyn Scheduler {
    pub(crate) fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        self.block_on(pin!(async { output = Some(future.await) }));
        output.expect("a scheduler polls a future to its end")
    }
}
