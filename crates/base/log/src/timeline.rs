//! Logs each piece of work on the disk, for `--log-level timeline=trace`.

use std::time::Duration;

use env::Env;

/// Does the work, and returns how long it took.
pub(crate) fn timed<T>(env: &Env, name: &'static str, work: impl FnOnce() -> T) -> (T, Duration) {
    let began = env.clock.monotonic();
    let done = work();
    let took = env.clock.monotonic().saturating_sub(began);
    tracing::trace!(target: "timeline", work = %name, took_us = took.as_micros());
    (done, took)
}
