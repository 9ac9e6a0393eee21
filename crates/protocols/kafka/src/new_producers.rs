//! Keeps each user within its share of the producers that partitions remember.
//!
//! Producer ids do not run out, and a client can make them up. But a partition keeps the state of each one that has written
//! to it. That state names no user, and is the same on all replicas. So the leader counts for whom it has begun one, until an
//! idle producer would have expired. Nothing of this is stored: a node that starts counts from zero.
//!
//! While the limit is far, a produce of a known producer only reads one flag.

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

/// The producers of so many parts of the expiration time are forgotten together.
const PERIODS: u32 = 24;

/// The new producers of all partitions that this node leads.
#[derive(Default)]
pub(crate) struct NewProducers {
    /// Whether any user may have its share.
    is_near: AtomicBool,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    all: Holdings,
    /// The same by the beginning of a period, the oldest first.
    periods: VecDeque<(Duration, HashMap<Arc<str>, usize>)>,
}

impl NewProducers {
    /// The refusal, if a batch would begin a producer beyond its user's share.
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

    /// A partition has begun to remember a producer.
    #[cold]
    pub(crate) fn add(&self, (broker, call): (&Broker, &Call), partition: &Arc<Partition>) {
        let Some(user) = call.user() else { return };
        let Ok(log) = partition.log() else { return };
        let expiration = Duration::from_millis(log.config().producer_id_expiration_ms);
        self.change(broker, expiration, |counts, now, _| counts.add(user, now, expiration));
    }

    /// `change` gets the time and the limit.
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
    fn add(&mut self, user: &Arc<str>, now: Duration, expiration: Duration) {
        if self.periods.back().is_none_or(|it| now.saturating_sub(it.0) > expiration / PERIODS) {
            self.periods.push_back((now, HashMap::new()));
        }
        if let Some((_, by_user)) = self.periods.back_mut() {
            *by_user.entry(user.clone()).or_default() += 1;
            self.all.add(Some(user), 1);
        }
    }

    fn expire(&mut self, now: Duration, expiration: Duration) {
        let is_over = |it: &mut (Duration, _)| now.saturating_sub(it.0) >= expiration;
        while let Some((_, by_user)) = self.periods.pop_front_if(is_over) {
            for (user, count) in by_user {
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
