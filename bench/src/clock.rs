//! The clocks: the monotonic clock for all comparisons, the CPU clock of this thread, and the wall
//! clock for the timestamps in batches.

use rustix::time::{ClockId, Timespec, clock_gettime};

/// Nanoseconds on the monotonic clock.
pub(crate) fn now_ns() -> u64 {
    nanos(clock_gettime(ClockId::Monotonic))
}

/// CPU time used by this thread, in nanoseconds.
pub(crate) fn thread_cpu_ns() -> u64 {
    nanos(clock_gettime(ClockId::ThreadCPUTime))
}

/// Milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> i64 {
    let now = clock_gettime(ClockId::Realtime);
    now.tv_sec * 1000 + now.tv_nsec / 1_000_000
}

/// Converts a time of the monotonic clock to microseconds since the Unix epoch.
pub(crate) fn to_wall_us(monotonic: u64) -> i64 {
    let wall = nanos(clock_gettime(ClockId::Realtime)) - now_ns().saturating_sub(monotonic);
    (wall / 1000).cast_signed()
}

/// Converts seconds to nanoseconds.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "`Workload::check` ensures that it is finite and not negative"
)]
pub(crate) fn seconds_to_ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

/// Converts nanoseconds to seconds.
#[expect(
    clippy::cast_precision_loss,
    reason = "figures need no more than 15 digits"
)]
pub(crate) fn ns_to_seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

fn nanos(time: Timespec) -> u64 {
    u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000_000
        + u64::try_from(time.tv_nsec).unwrap_or(0)
}
