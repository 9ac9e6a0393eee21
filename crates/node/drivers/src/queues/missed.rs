//! Reports the records that the queues of a group have found gone.

use std::time::Duration;

use coordinators::queue::keyed;

use super::group::Group;
use super::led::LedQueue;
use super::table::Queues;
use super::terms::reader_of;
use crate::drops::Reason;

/// The time between two lines about a queue's drops by compaction or by its delivery limit.
const DROPS_QUIET: Duration = Duration::from_secs(60);

impl Group {
    /// Counts and logs the records that a queue has found gone.
    pub(super) fn report_missed(&self, driver: &Queues, queue: &LedQueue) {
        let now = driver.node.env.clock.monotonic();
        let mut missed = queue.missed.lock();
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
}
