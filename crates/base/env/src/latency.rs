//! The recent latency of one kind of operation. A cluster compares these values to find a slow
//! node.
//!
//! All times are those of the monotonic clock. The lock is held for a few instructions.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

const SAMPLES: usize = 12;
/// The average uses only this many of the quickest samples, so that a single pause does not count.
const SAMPLES_COUNTED: u32 = 9;
/// Older samples say nothing about the present.
const SAMPLE_TTL: Duration = Duration::from_secs(10);

/// The last operations, and those that are under way.
#[derive(Debug, Default)]
pub struct Latency(Mutex<LatencyState>);

#[derive(Debug, Default)]
struct LatencyState {
    samples: [Duration; SAMPLES],
    oldest: usize,
    in_flight: usize,
    /// When an operation last ended, or the first one after a pause began.
    last_progress_at: Duration,
}

/// The latencies of one disk.
#[derive(Debug, Default)]
pub struct DiskLatency {
    /// The syncs that acknowledgements wait for.
    pub syncs: Latency,
    /// A small write, sync and read, which costs the same on every node. A node that is alone makes
    /// none.
    pub probes: Latency,
}

/// The start time of each operation that is under way, by a rising id. Unlike
/// [`Latency::stalled_for`], it shows one that hangs while others end.
#[derive(Debug, Default)]
pub struct RunningOperations(Mutex<BTreeMap<u64, Duration>>);

impl RunningOperations {
    /// Runs `work`, which begins `now`, and lists it meanwhile.
    pub fn track<T>(&self, now: Duration, work: impl FnOnce() -> T) -> T {
        let mut start_times = self.0.lock();
        let id = start_times.last_key_value().map_or(0, |(last, _)| last + 1);
        start_times.insert(id, now);
        drop(start_times);

        let result = work();
        self.0.lock().remove(&id);
        result
    }

    /// How long the oldest operation has been running.
    #[must_use]
    pub fn oldest_duration(&self, now: Duration) -> Duration {
        let oldest = self.0.lock().values().next().copied();
        now.saturating_sub(oldest.unwrap_or(now))
    }
}

impl Latency {
    /// Records that an operation begins. If none was in flight, the time without progress counts
    /// from `now`. [`Latency::end`] has to follow.
    pub fn begin(&self, now: Duration) {
        let mut state = self.0.lock();
        if state.in_flight == 0 {
            state.last_progress_at = now;
        }
        state.in_flight += 1;
    }

    /// Records that an operation has ended after `duration`. A caller that does not use
    /// [`Latency::stalled_for`] need not call [`Latency::begin`].
    pub fn end(&self, duration: Duration, now: Duration) {
        let state = &mut *self.0.lock();
        state.samples[state.oldest] = duration;
        state.oldest = (state.oldest + 1) % SAMPLES;
        state.in_flight = state.in_flight.saturating_sub(1);
        state.last_progress_at = now;
    }

    /// How long operations have been under way without any of them ending.
    #[must_use]
    pub fn stalled_for(&self, now: Duration) -> Duration {
        let state = self.0.lock();
        if state.in_flight == 0 {
            Duration::ZERO
        } else {
            now.saturating_sub(state.last_progress_at)
        }
    }

    /// The mean latency of the last operations, without the slowest few. Samples that are still
    /// missing count as zero, so the mean is too low at first. `None` if there was no operation in
    /// the last `SAMPLE_TTL`.
    #[must_use]
    pub fn average(&self, now: Duration) -> Option<Duration> {
        let LatencyState {
            mut samples,
            last_progress_at: progress_at,
            ..
        } = *self.0.lock();
        samples.sort_unstable();

        let sum: Duration = samples.iter().take(SAMPLES_COUNTED as usize).sum();
        (!progress_at.is_zero() && now < progress_at + SAMPLE_TTL).then(|| sum / SAMPLES_COUNTED)
    }
}

impl DiskLatency {
    /// How long the disk has not responded.
    #[must_use]
    pub fn stalled_for(&self, now: Duration) -> Duration {
        self.syncs
            .stalled_for(now)
            .max(self.probes.stalled_for(now))
    }

    /// How long a sync takes. Uses the probes if there are recent ones, because the other syncs
    /// depend on the load.
    #[must_use]
    pub fn average(&self, now: Duration) -> Duration {
        self.probes
            .average(now)
            .or_else(|| self.syncs.average(now))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_few_pauses_do_not_change_the_average() {
        let latency = Latency::default();
        assert_eq!(latency.average(SECOND), None);

        for ms in [2, 2, 900, 2, 2, 2, 900, 900, 2, 2, 2, 2] {
            latency.end(Duration::from_millis(ms), SECOND);
        }
        assert_eq!(latency.average(SECOND), Some(Duration::from_millis(2)));
        assert_eq!(latency.average(SECOND + SAMPLE_TTL), None);
    }

    #[test]
    fn a_stall_lasts_from_the_last_progress() {
        let latency = Latency::default();
        latency.begin(SECOND);
        latency.begin(2 * SECOND);
        assert_eq!(latency.stalled_for(4 * SECOND), 3 * SECOND);

        latency.end(SECOND, 4 * SECOND);
        assert_eq!(latency.stalled_for(5 * SECOND), SECOND);
        latency.end(SECOND, 5 * SECOND);
        assert_eq!(latency.stalled_for(9 * SECOND), Duration::ZERO);
    }
}
