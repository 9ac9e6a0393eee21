//! Logs each piece of work on the disk, for `--log-level timeline=trace`.

use std::time::Duration;

use env::Env;
use env::latency::Latency;

/// When a piece of work ended, and how long it took.
#[derive(Debug)]
pub(crate) struct Timing {
    pub took: Duration,
    pub ended_at: Duration,
}

/// Runs `work`, traces its duration under `name`, and returns its result and that duration.
pub(crate) fn timed<T>(env: &Env, name: &'static str, work: impl FnOnce() -> T) -> (T, Duration) {
    let (done, timing) = watched(env, name, None, work);
    (done, timing.took)
}

/// Runs `work`, traces its duration under `name`, and returns its result and timing. If `latency` is given, also records the duration
/// there.
pub(crate) fn watched<T>(
    env: &Env,
    name: &'static str,
    latency: Option<&Latency>,
    work: impl FnOnce() -> T,
) -> (T, Timing) {
    let began = env.clock.monotonic();
    if let Some(latency) = latency {
        latency.begin(began);
    }

    let done = work();

    let ended_at = env.clock.monotonic();
    let took = ended_at.saturating_sub(began);
    if let Some(latency) = latency {
        latency.end(took, ended_at);
    }
    tracing::trace!(target: "timeline", work = %name, took_us = took.as_micros());
    (done, Timing { took, ended_at })
}
