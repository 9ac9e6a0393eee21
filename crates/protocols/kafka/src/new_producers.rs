//! Enforces the per-user limit on the producers whose state partitions remember.
//!
//! Producer ids do not run out, and a client can make them up. But a partition keeps state for each
//! one that has written to it. That state names no user, and is the same on all replicas. So the
//! leader counts the new producers of each user, each for as long as an idle producer takes to
//! expire. Nothing of this is stored: a node that starts counts from zero.
//!
//! While the total is far below the limit, a produce of a known producer only reads one flag.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::access::share::{self, UsageByOwner};
use broker::{AppendError, Broker, Partition, PartitionAppendError};
use parking_lot::Mutex;
use records::BatchHeader;

use crate::request_context::RequestContext;

/// The expiration time is divided into this many periods. The producers of one period expire
/// together.
const PERIODS: u32 = 24;

/// The new producers of all partitions that this node leads.
#[derive(Default)]
pub(crate) struct NewProducerLimiter {
    /// Whether the total is so near the limit that some user may have reached its per-user limit.
    is_near_limit: AtomicBool,
    counts: Mutex<ProducerCounts>,
}

#[derive(Default)]
struct ProducerCounts {
    by_user: UsageByOwner,
    /// The counts of `by_user`, split by the period in which the producers began. The oldest period
    /// is first.
    periods: VecDeque<Period>,
}

struct Period {
    start: Duration,
    producers_by_user: HashMap<Arc<str>, usize>,
}

impl NewProducerLimiter {
    /// Limits how many producer ids each user may add, because partitions keep state for each.
    ///
    /// Returns the error for a batch whose producer id is new to the partition, if its user has
    /// reached that limit. `None` if the batch may be appended.
    #[inline]
    pub(crate) fn limit_error(
        &self,
        broker: &Broker,
        context: &RequestContext,
        partition: &Arc<Partition>,
        batch: &[u8],
    ) -> Option<PartitionAppendError> {
        if self.is_near_limit.load(Relaxed) {
            self.limit_error_slow(broker, context, partition, batch)
        } else {
            None
        }
    }

    /// The slow path of [`NewProducerLimiter::limit_error`], for when the total is near the limit.
    /// `None` if the batch may be appended: it has no user or producer id, the partition knows the
    /// producer, or the user is within its limit.
    #[cold]
    fn limit_error_slow(
        &self,
        broker: &Broker,
        context: &RequestContext,
        partition: &Arc<Partition>,
        batch: &[u8],
    ) -> Option<PartitionAppendError> {
        let user = context.user()?;
        let id = BatchHeader::parse(batch).ok()?.producer_id?;
        let log = partition.log().ok().filter(|log| !log.knows_producer(id))?;
        let expiration = Duration::from_millis(log.config().producer_id_expiration_ms);

        let is_within_limit = self.update_counts(broker, expiration, |counts, _, max| {
            counts.by_user.has_capacity_for(Some(user), 1, max)
        });
        if is_within_limit {
            return None;
        }
        let message = format!("{user} has its share of max.new.producers");
        broker::refusals::record_limit_hit("kafka", &message);
        Some(
            AppendError::InvalidRecord {
                message,
                records: Vec::new(),
            }
            .into(),
        )
    }

    /// Counts a producer that is new to the partition against the caller's per-user limit.
    #[cold]
    pub(crate) fn add(
        &self,
        broker: &Broker,
        context: &RequestContext,
        partition: &Arc<Partition>,
    ) {
        let Some(user) = context.user() else { return };
        let Ok(log) = partition.log() else { return };
        let expiration = Duration::from_millis(log.config().producer_id_expiration_ms);
        self.update_counts(broker, expiration, |counts, now, _| {
            counts.add(user, now, expiration);
        });
    }

    /// Drops expired producer counts, calls `update` with the counts, the current time and the
    /// limit, and refreshes the flag `is_near_limit` for the fast path.
    fn update_counts<T>(
        &self,
        broker: &Broker,
        expiration: Duration,
        update: impl FnOnce(&mut ProducerCounts, Duration, usize) -> T,
    ) -> T {
        let now = broker.env().clock.monotonic();
        let max = broker.config().max_new_producers;
        let mut counts = self.counts.lock();
        counts.expire(now, expiration);
        let outcome = update(&mut counts, now, max);
        let used = counts.by_user.total();
        // Assume the worst case, in which one user has all `used` producers and adds one more.
        self.is_near_limit
            .store(!share::fits_user_limit((used, max), 1, || used), Relaxed);
        outcome
    }
}

impl ProducerCounts {
    /// Counts one new producer for `user` in the current period. Starts a new period if the last
    /// one is over.
    fn add(&mut self, user: &Arc<str>, now: Duration, expiration: Duration) {
        let is_over = |period: &Period| now.saturating_sub(period.start) > expiration / PERIODS;
        if self.periods.back().is_none_or(is_over) {
            self.periods.push_back(Period {
                start: now,
                producers_by_user: HashMap::new(),
            });
        }

        if let Some(period) = self.periods.back_mut() {
            *period.producers_by_user.entry(user.clone()).or_default() += 1;
            self.by_user.add(Some(user), 1);
        }
    }

    /// Stops counting the producers of the periods that began at least `expiration` ago.
    fn expire(&mut self, now: Duration, expiration: Duration) {
        let has_expired = |period: &mut Period| now.saturating_sub(period.start) >= expiration;
        while let Some(period) = self.periods.pop_front_if(has_expired) {
            for (user, count) in period.producers_by_user {
                self.by_user.remove(Some(&user), count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_counts_for_the_expiration_time() {
        let mut counts = ProducerCounts::default();
        let hours = |count: u64| Duration::from_secs(count * 3_600);
        for at in [0, 0, 5] {
            counts.add(&"a".into(), hours(at), hours(24));
        }
        let left = [23, 24, 29].map(|at| {
            counts.expire(hours(at), hours(24));
            counts.by_user.usage_of("a")
        });
        assert_eq!(left, [3, 1, 0]);
    }
}
