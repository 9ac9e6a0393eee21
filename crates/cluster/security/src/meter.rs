//! Token buckets: how long a client has to pause to stay within its rate. The time is an argument.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use crate::limits::METERED_MAX;

/// A client that was idle may use this much of its rate at once.
const BURST_SECONDS: f64 = 1.0;

/// The longest pause. The debt stays, so the next request pauses again.
const PAUSE_SECONDS_MAX: f64 = 600.0;

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    /// What was used and has not drained by `updated_at`.
    level: f64,
    updated_at: Duration,
    rate: f64,
}

impl Bucket {
    fn level_at(&self, now: Duration) -> f64 {
        (self.level - now.saturating_sub(self.updated_at).as_secs_f64() * self.rate).max(0.0)
    }
}

/// One bucket for each key that has used something lately.
#[derive(Debug)]
pub(crate) struct TokenBuckets<K> {
    /// Once the table is full, all further keys share the bucket of `None`.
    buckets: HashMap<Option<K>, Bucket>,
    swept_at: Duration,
}

impl<K> Default for TokenBuckets<K> {
    fn default() -> Self {
        TokenBuckets {
            buckets: HashMap::new(),
            swept_at: Duration::ZERO,
        }
    }
}

impl<K: Hash + Eq> TokenBuckets<K> {
    /// Charges `amount` to the bucket of `key`, which drains at `rate` per second. Returns how long
    /// the client has to wait to stay within that rate. If that is above `delay_max`, nothing is
    /// charged.
    pub(crate) fn charge(
        &mut self,
        key: K,
        amount: f64,
        rate: f64,
        now: Duration,
        delay_max: Duration,
    ) -> Duration {
        // Forget drained buckets from time to time, which keeps the table small.
        if now.saturating_sub(self.swept_at) > Duration::from_secs(10) {
            self.buckets.retain(|_, bucket| bucket.level_at(now) > 0.0);
            self.swept_at = now;
        }

        let key = Some(key);
        let has_capacity = self.buckets.len() < METERED_MAX || self.buckets.contains_key(&key);
        // Once the table is full, all further keys share one bucket.
        let key = if has_capacity { key } else { None };
        let bucket = self.buckets.entry(key).or_default();
        let level = bucket.level_at(now) + amount;

        // The burst is at least 1, so that a rate below 1 per second still lets a single unit
        // through.
        let excess = level - (rate * BURST_SECONDS).max(1.0);
        let delay =
            Duration::try_from_secs_f64((excess / rate).min(PAUSE_SECONDS_MAX)).unwrap_or_default();
        if delay <= delay_max {
            *bucket = Bucket {
                level,
                updated_at: now.max(bucket.updated_at),
                rate,
            };
        }
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_pauses_as_told_gets_its_rate() {
        let mut meters = TokenBuckets::default();
        let mut now = Duration::ZERO;
        for _ in 0..404 {
            now += meters.charge("a", 250.0, 1000.0, now, Duration::MAX);
        }
        assert_eq!(now, Duration::from_secs(100));
        assert_eq!(
            meters.charge("b", 250.0, 1000.0, now, Duration::MAX),
            Duration::ZERO
        );
    }

    #[test]
    fn what_is_refused_does_not_count() {
        let mut meters = TokenBuckets::default();
        let mut passes = |second| {
            meters
                .charge((), 1.0, 2.0, Duration::from_secs(second), Duration::ZERO)
                .is_zero()
        };
        assert_eq!(
            [0, 0, 0, 0, 0, 1].map(&mut passes),
            [true, true, false, false, false, true]
        );
    }
}
