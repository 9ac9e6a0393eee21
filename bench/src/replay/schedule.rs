//! The times at which requests are due. They are independent of the responses.

use crate::clock;
use crate::workload::Arrivals;

/// Yields the times at which requests are due.
#[derive(Debug)]
pub(super) struct Schedule {
    /// The mean time between two requests, in nanoseconds.
    interval_ns: f64,
    /// When the next request is due.
    next: u64,
    /// The rounding remainder of the last gap.
    remainder_ns: f64,
}

impl Schedule {
    /// Returns `None` for a closed window, where responses determine the times.
    pub(super) fn new(arrivals: Arrivals) -> Option<Self> {
        let Arrivals::Constant { rate } = arrivals else {
            return None;
        };
        Some(Schedule {
            interval_ns: 1e9 / rate,
            next: clock::now_ns(),
            remainder_ns: 0.0,
        })
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Restarts the schedule at this time and drops anything that was due before.
    pub(super) fn restart(&mut self, time: u64) {
        self.next = time;
    }

    /// If the next request is due, returns its scheduled time and advances the schedule. Fractions
    /// of a nanosecond carry over, so the rate stays exact.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a gap is not negative and not longer than a run"
    )]
    pub(super) fn pop_due(&mut self, now: u64) -> Option<u64> {
        if self.next > now {
            return None;
        }
        let due = self.next;
        let interval = self.remainder_ns + self.interval_ns;
        self.next += interval as u64;
        self.remainder_ns = interval.fract();
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(arrivals: Arrivals) -> (u64, u64) {
        let mut schedule = Schedule::new(arrivals).unwrap();
        let end = schedule.next() + 10_000_000_000;
        let mut count = 0;
        let mut last = 0;
        while let Some(due) = schedule.pop_due(end) {
            assert!(due >= last, "times rise");
            count += 1;
            last = due;
        }
        (count, last)
    }

    #[test]
    fn constant_rate_is_exact() {
        let (found, _) = count(Arrivals::Constant { rate: 3000.0 });
        assert!(
            (29_999..=30_001).contains(&found),
            "{found} in ten seconds at 3000/s"
        );
    }
}
