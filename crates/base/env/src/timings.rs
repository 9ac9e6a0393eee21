//! Counts events and records how long they take, for metrics. No decision depends on these values.
//!
//! Reading the clock costs more than counting. So while events follow each other closely, only some
//! are timed, and each of those stands for the untimed ones before it. The count is always exact.
#![expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]

use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The inclusive upper bounds of the buckets, in microseconds.
pub const BUCKET_BOUNDS_US: [u64; 14] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    1_000_000,
    5_000_000,
    u64::MAX,
];

/// If timed events follow each other more closely than this, the stride (the number of events per
/// timed one) grows.
const SAMPLE_INTERVAL_US: u64 = 20_000;

/// The longest stride. It is a prime, so that the timed events do not fall in step with a client's
/// pipeline.
const STRIDE_MAX: u64 = 61;

/// The file syncs of this process.
pub static FSYNC_TIMINGS: Timings = Timings::new();

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The count and the durations of one kind of event.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Timings {
    count: AtomicU64,
    next_timed: AtomicU64,
    last_timed: AtomicU64,
    last_timed_us: AtomicU64,
    sum_us: AtomicU64,
    buckets: [AtomicU64; BUCKET_BOUNDS_US.len()],
}

/// Records a duration when it is dropped.
#[derive(Debug)]
pub struct Stopwatch<'a> {
    timings: &'a Timings,
    began_us: u64,
    weight: u64,
}

/// The sum of some [`Timings`].
#[derive(Clone, Debug, Default)]
pub struct TimingTotals {
    /// The number of events.
    pub count: u64,
    /// The estimated sum of their durations.
    pub sum_us: u64,
    /// The estimated number of events in each bucket of [`BUCKET_BOUNDS_US`].
    pub buckets: [u64; BUCKET_BOUNDS_US.len()],
}

impl Timings {
    /// Creates an empty latency histogram.
    #[must_use]
    pub const fn new() -> Timings {
        Timings {
            count: AtomicU64::new(0),
            next_timed: AtomicU64::new(0),
            last_timed: AtomicU64::new(0),
            last_timed_us: AtomicU64::new(0),
            sum_us: AtomicU64::new(0),
            buckets: [const { AtomicU64::new(0) }; BUCKET_BOUNDS_US.len()],
        }
    }

    /// Counts an event. Returns a stopwatch if this one is timed.
    #[inline]
    pub fn begin(&self) -> Option<Stopwatch<'_>> {
        let sequence = self.count.fetch_add(1, Relaxed) + 1;
        (sequence >= self.next_timed.load(Relaxed)).then(|| self.start_sample(sequence))
    }

    /// Starts timing one sampled event for a latency histogram. `sequence` is its position among
    /// all events. The sample is weighted by the number of events since the previous sample.
    ///
    /// Also chooses the next event to sample, so that the clock is read about once per
    /// `SAMPLE_INTERVAL_US` under load.
    #[cold]
    fn start_sample(&self, sequence: u64) -> Stopwatch<'_> {
        let began_us = now_us();
        let weight = sequence.saturating_sub(self.last_timed.fetch_max(sequence, Relaxed));
        let gap_us = began_us.saturating_sub(self.last_timed_us.swap(began_us, Relaxed));
        // The stride is the number of events per sample. It aims at one sample per interval, at the
        // event rate since the last sample. It grows by at most one each time, so that a short
        // burst does not thin out the samples.
        let stride = (weight * SAMPLE_INTERVAL_US / gap_us.max(1))
            .min(weight + 1)
            .clamp(1, STRIDE_MAX);
        self.next_timed.store(sequence + stride, Relaxed);
        Stopwatch {
            timings: self,
            began_us,
            weight,
        }
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        let took_us = now_us().saturating_sub(self.began_us);
        let bucket = BUCKET_BOUNDS_US.partition_point(|bound| *bound < took_us);
        self.timings.buckets[bucket].fetch_add(self.weight, Relaxed);
        self.timings
            .sum_us
            .fetch_add(took_us.saturating_mul(self.weight), Relaxed);
    }
}

impl TimingTotals {
    /// Adds up the counts, durations and buckets of several latency histograms.
    pub fn sum<'a>(histograms: impl IntoIterator<Item = &'a Timings>) -> TimingTotals {
        let mut totals = TimingTotals::default();
        for timings in histograms {
            totals.count += timings.count.load(Relaxed);
            totals.sum_us += timings.sum_us.load(Relaxed);
            for (total, bucket) in totals.buckets.iter_mut().zip(&timings.buckets) {
                *total += bucket.load(Relaxed);
            }
        }
        totals
    }
}

fn now_us() -> u64 {
    u64::try_from(EPOCH.elapsed().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timed_events_stand_for_the_others() {
        let timings = Timings::new();
        (0..10_000).for_each(|_| drop(timings.begin()));
        let totals = TimingTotals::sum([&timings]);
        assert_eq!(totals.count, 10_000);
        assert!((10_000 - STRIDE_MAX..=10_000).contains(&totals.buckets.iter().sum()));
    }
}
