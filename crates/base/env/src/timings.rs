//! Counts events and records how long they take, for metrics. No decision depends on these figures.
//!
//! Reading the clock costs more than counting. So while events follow each other closely, only some are timed,
//! and each of those stands for the untimed ones before it. The count is always exact.
#![expect(clippy::disallowed_methods, reason = "env may call the operating system")]

use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The inclusive upper bounds of the buckets, in microseconds.
pub const BOUNDS_US: [u64; 14] = [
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

/// If timed events follow each other more closely than this, the stride (the number of events per timed one) grows.
const DENSE_US: u64 = 20_000;

/// The longest stride. It is a prime, so that the timed events do not fall in step with a client's pipeline.
const STRIDE_MAX: u64 = 61;

/// The file syncs of this process.
pub static SYNCS: Timings = Timings::new();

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
    buckets: [AtomicU64; BOUNDS_US.len()],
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
pub struct Totals {
    /// The number of events.
    pub count: u64,
    /// The estimated sum of their durations.
    pub sum_us: u64,
    /// The estimated number of events in each bucket of [`BOUNDS_US`].
    pub buckets: [u64; BOUNDS_US.len()],
}

impl Timings {
    /// No events yet.
    #[must_use]
    pub const fn new() -> Timings {
        Timings {
            count: AtomicU64::new(0),
            next_timed: AtomicU64::new(0),
            last_timed: AtomicU64::new(0),
            last_timed_us: AtomicU64::new(0),
            sum_us: AtomicU64::new(0),
            buckets: [const { AtomicU64::new(0) }; BOUNDS_US.len()],
        }
    }

    /// Counts an event. Returns a stopwatch if this one is timed.
    #[inline]
    pub fn begin(&self) -> Option<Stopwatch<'_>> {
        let number = self.count.fetch_add(1, Relaxed) + 1;
        (number >= self.next_timed.load(Relaxed)).then(|| self.stopwatch(number))
    }

    /// Starts timing the event with this number, weighted by the events since the last timed one, and chooses the next event to time.
    #[cold]
    fn stopwatch(&self, number: u64) -> Stopwatch<'_> {
        let began_us = now_us();
        let weight = number.saturating_sub(self.last_timed.fetch_max(number, Relaxed));
        let gap_us = began_us.saturating_sub(self.last_timed_us.swap(began_us, Relaxed));
        let stride = (weight * DENSE_US / gap_us.max(1)).min(weight + 1).clamp(1, STRIDE_MAX);
        self.next_timed.store(number + stride, Relaxed);
        Stopwatch { timings: self, began_us, weight }
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        let took_us = now_us().saturating_sub(self.began_us);
        let bucket = BOUNDS_US.partition_point(|bound| *bound < took_us);
        self.timings.buckets[bucket].fetch_add(self.weight, Relaxed);
        self.timings.sum_us.fetch_add(took_us.saturating_mul(self.weight), Relaxed);
    }
}

impl Totals {
    /// Adds up the current figures.
    pub fn of<'a>(all: impl IntoIterator<Item = &'a Timings>) -> Totals {
        let mut totals = Totals::default();
        for timings in all {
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
        let totals = Totals::of([&timings]);
        assert_eq!(totals.count, 10_000);
        assert!((10_000 - STRIDE_MAX..=10_000).contains(&totals.buckets.iter().sum()));
    }
}
