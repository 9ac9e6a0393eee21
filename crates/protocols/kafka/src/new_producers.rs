//! Enforces the per-user limit on the producers whose state partitions remember.
//!
//! Producer ids do not run out, and a client can make them up. But a partition keeps state for each one that has written to it.
//! That state names no user, and is the same on all replicas. So the leader counts the new producers of each user, each for as
//! long as an idle producer takes to expire. Nothing of this is stored: a node that starts counts from zero.
//!
//! While the total is far below the limit, a produce of a known producer only reads one flag.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::access::share::{self, Holdings};
use broker::{AppendError, AppendRefusal, Broker, Partition};
use parking_lot::Mutex;
use records::BatchHeader;

use crate::call::Call;

/// The expiration time is divided into this many periods. The producers of one period expire together.
const PERIODS: u32 = 24;

/// The new producers of all partitions that this node leads.
#[derive(Default)]
pub(crate) struct NewProducers {
    /// Whether the total is so near the limit that some user may have reached its per-user limit.
    is_near: AtomicBool,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    all: Holdings,
    /// The counts of `all`, split by the period in which the producers began. The oldest period is first.
    periods: VecDeque<Period>,
}

struct Period {
    start: Duration,
    producers_by_user: HashMap<Arc<str>, usize>,
}

impl NewProducers {
    /// The refusal for a batch from a new producer whose user has reached its limit. `None` if the batch may be appended.
    #[inline]
    pub(crate) fn refusal(
        &self,
        broker: &Broker,
        call: &Call,
        partition: &Arc<Partition>,
        batch: &[u8],
    ) -> Option<AppendRefusal> {
        if self.is_near.load(Relaxed) { self.check(broker, call, partition, batch) } else { None }
    }

    /// The slow path of [`NewProducers::refusal`], for when the total is near the limit.
    #[cold]
    fn check(
        &self,
        broker: &Broker,
        call: &Call,
        partition: &Arc<Partition>,
        batch: &[u8],
    ) -> Option<AppendRefusal> {
        let user = call.user()?;
        let id = BatchHeader::parse(batch).ok()?.producer_id?;
        let log = partition.log().ok().filter(|it| !it.knows_producer(id))?;
        let expiration = Duration::from_millis(log.config().producer_id_expiration_ms);

        if self.change(broker, expiration, |counts, _, max| counts.all.admit(Some(user), 1, max)) {
            return None;
        }
        let message = format!("{user} has its share of max.new.producers");
        broker::refusals::note("kafka", &message);
        Some(AppendError::InvalidRecord { message, records: Vec::new() }.into())
    }

    /// Counts a producer that is new to the partition against the caller's per-user limit.
    #[cold]
    pub(crate) fn add(&self, broker: &Broker, call: &Call, partition: &Arc<Partition>) {
        let Some(user) = call.user() else { return };
        let Ok(log) = partition.log() else { return };
        let expiration = Duration::from_millis(log.config().producer_id_expiration_ms);
        self.change(broker, expiration, |counts, now, _| counts.add(user, now, expiration));
    }

    /// Expires old counts, calls `change` with the current time and the limit, and updates `is_near`.
    fn change<T>(
        &self,
        broker: &Broker,
        expiration: Duration,
        change: impl FnOnce(&mut Counts, Duration, usize) -> T,
    ) -> T {
        let now = broker.env().clock.monotonic();
        let max = broker.config().max_new_producers;
        let mut counts = self.counts.lock();
        counts.expire(now, expiration);
        let outcome = change(&mut counts, now, max);
        let used = counts.all.total();
        self.is_near.store(!share::admits((used, max), 1, || used), Relaxed);
        outcome
    }
}

impl Counts {
    /// Counts one new producer for `user` in the current period. Starts a new period if the last one is over.
    fn add(&mut self, user: &Arc<str>, now: Duration, expiration: Duration) {
        let is_over = |period: &Period| now.saturating_sub(period.start) > expiration / PERIODS;
        if self.periods.back().is_none_or(is_over) {
            self.periods.push_back(Period { start: now, producers_by_user: HashMap::new() });
        }

        if let Some(period) = self.periods.back_mut() {
            *period.producers_by_user.entry(user.clone()).or_default() += 1;
            self.all.add(Some(user), 1);
        }
    }

    fn expire(&mut self, now: Duration, expiration: Duration) {
        let has_expired = |period: &mut Period| now.saturating_sub(period.start) >= expiration;
        while let Some(period) = self.periods.pop_front_if(has_expired) {
            for (user, count) in period.producers_by_user {
                self.all.remove(Some(&user), count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_counts_for_the_expiration_time() {
        let mut counts = Counts::default();
        let hours = |it: u64| Duration::from_secs(it * 3_600);
        for at in [0, 0, 5] {
            counts.add(&"a".into(), hours(at), hours(24));
        }
        let left = [23, 24, 29].map(|at| {
            counts.expire(hours(at), hours(24));
            counts.all.of("a")
        });
        assert_eq!(left, [3, 1, 0]);
    }
}
