//! Logs each piece of work on the disk, for `--log-level timeline=trace`.

use std::time::Duration;

use env::Env;
use env::latency::Latency;

/// When a piece of work ended, and how long it took.
#[derive(Debug)]
pub(crate) struct WorkTiming {
    pub duration: Duration,
    pub ended_at: Duration,
}

/// Runs `work`, traces its duration under `name`, and returns its result and that duration.
pub(crate) fn run_traced<T>(
    env: &Env,
    name: &'static str,
    work: impl FnOnce() -> T,
) -> (T, Duration) {
    let (result, timing) = run_measured(env, name, None, work);
    (result, timing.duration)
}

/// Runs `work`, traces its duration under `name`, and returns its result and timing. If `latency`
/// is given, also records the duration there.
pub(crate) fn run_measured<T>(
    env: &Env,
    name: &'static str,
    latency: Option<&Latency>,
    work: impl FnOnce() -> T,
) -> (T, WorkTiming) {
    let started_at = env.clock.monotonic();
    if let Some(latency) = latency {
        latency.begin(started_at);
    }

    let result = work();

    let ended_at = env.clock.monotonic();
    let duration = ended_at.saturating_sub(started_at);
    if let Some(latency) = latency {
        latency.end(duration, ended_at);
    }
    tracing::trace!(target: "timeline", work = %name, took_us = duration.as_micros());
    (result, WorkTiming { duration, ended_at })
}
