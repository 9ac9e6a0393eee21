//! The open queues of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordinators::queue::keyed;
use parking_lot::Mutex;
use records::delivery::QueueId;

use super::led::{LedQueue, Signals};
use super::table::Queues;
use super::terms::{Style, reader_of};
use crate::drops::Reason;

/// The first wait after a failure. It doubles.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Failures in a row until a warning, and between warnings: about five seconds, and a minute.
const WARN_AFTER: u32 = 15;
const WARN_EVERY: u32 = 120;

/// The time between two lines about a queue's drops by compaction or by its delivery limit.
const DROPS_QUIET: Duration = Duration::from_secs(60);

/// The open queues of a group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: Arc<str>,
    pub(super) queues: Mutex<BTreeMap<QueueId, Arc<LedQueue>>>,
    pub(super) signals: Arc<Signals>,
    pub(super) has_leases: AtomicBool,
    pub(super) is_direct: bool,
}

/// Counts failures in a row.
#[derive(Default)]
pub(super) struct Retries(u32);

impl Retries {
    /// Pauses after a failure, and warns if failures go on.
    pub(super) async fn after(&mut self, group: &str, what: &str, failure: Option<String>) {
        let Some(error) = failure else {
            self.0 = 0;
            return;
        };
        if self.0 % WARN_EVERY == WARN_AFTER {
            tracing::warn!(group, error, "cannot {what}; trying again");
        }
        env::clock::sleep(RETRY_MIN.saturating_mul(2_u32.saturating_pow(self.0)).min(RETRY_MAX))
            .await;
        self.0 = self.0.wrapping_add(1);
    }
}

impl Group {
    /// With consumers of both styles, the group follows the one that never discards a record.
    pub(super) fn style(&self) -> Style {
        match self.has_leases.load(Ordering::Relaxed) {
            _ if self.is_direct => Style::Direct,
            true => Style::Leases,
            false => Style::Batches,
        }
    }

    pub(super) fn queues(&self) -> Vec<Arc<LedQueue>> {
        self.queues.lock().values().filter(|queue| queue.is_current()).cloned().collect()
    }

    /// Counts and logs the records that a queue has found gone.
    pub(super) fn report_missed(&self, driver: &Queues, queue: &LedQueue) {
        let (now, mut missed) = (driver.node.env.clock.monotonic(), queue.missed.lock());
        let (deleted, log_start) = std::mem::take(&mut missed.deleted);
        let single = [
            (Reason::Compaction, std::mem::take(&mut missed.compacted)),
            (Reason::DeliveryLimit, std::mem::take(&mut missed.exhausted)),
        ];
        let is_quiet = now < missed.quiet_until;
        if !is_quiet && single.iter().any(|it| it.1 > 0) {
            missed.quiet_until = now + DROPS_QUIET;
        }
        drop(missed);
        let drops = &driver.delays.drops;
        if deleted > 0 {
            self.report(driver, queue, drops.reason_below(&queue.partition, log_start), deleted);
        }
        for (reason, count) in single.into_iter().filter(|it| it.1 > 0) {
            match is_quiet {
                true => drops.count(reader_of(&self.id, self.is_direct), reason, count),
                false => self.report(driver, queue, reason, count),
            }
        }
    }

    pub(super) fn report(&self, driver: &Queues, queue: &LedQueue, reason: Reason, count: i64) {
        let reader = (reader_of(&self.id, self.is_direct), keyed::group_of(&self.id));
        let place = (&*queue.partition.id().topic, queue.id.partition);
        driver.delays.drops.report(reader, place, reason, count);
    }

    /// Closes some queues. Their consumers open them anew.
    pub(super) fn close(&self, ids: &BTreeSet<QueueId>) {
        self.queues()
            .iter()
            .filter(|queue| ids.contains(&queue.id))
            .for_each(|queue| queue.close());
        self.signals.store.notify_one();
    }
}
