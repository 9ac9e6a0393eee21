//! Reports the records that the queues of a group have lost without delivering them.

use std::time::Duration;

use coordinators::queue::keyed;

use super::group::Group;
use super::led::LedQueue;
use super::table::Queues;
use super::terms::reader_of;
use crate::drops::Reason;

/// The shortest time between two log lines about a queue's drops by compaction or by its delivery limit.
const DROPS_QUIET: Duration = Duration::from_secs(60);

impl Group {
    /// Counts and logs the records that a queue has lost since the last call.
    pub(super) fn report_missed(&self, driver: &Queues, queue: &LedQueue) {
        let now = driver.node.env.clock.monotonic();
        let mut missed = queue.missed.lock();
        let deleted = std::mem::take(&mut missed.deleted);
        let log_start = missed.log_start;
        // These drops come one by one, so their log lines are rate-limited.
        let frequent = [
            (Reason::Compaction, std::mem::take(&mut missed.compacted)),
            (Reason::DeliveryLimit, std::mem::take(&mut missed.exhausted)),
        ];
        let is_quiet = now < missed.quiet_until;
        if !is_quiet && frequent.iter().any(|&(_, count)| count > 0) {
            missed.quiet_until = now + DROPS_QUIET;
        }
        drop(missed);

        let drops = &driver.delays.drops;
        if deleted > 0 {
            self.report(driver, queue, drops.reason_below(&queue.partition, log_start), deleted);
        }

        for (reason, count) in frequent.into_iter().filter(|&(_, count)| count > 0) {
            if is_quiet {
                drops.count(reader_of(&self.id, self.is_direct), reason, count);
            } else {
                self.report(driver, queue, reason, count);
            }
        }
    }

    /// Counts and logs `count` dropped records of a queue.
    pub(super) fn report(&self, driver: &Queues, queue: &LedQueue, reason: Reason, count: i64) {
        let reader = reader_of(&self.id, self.is_direct);
        let group = keyed::group_of(&self.id);
        let topic = &*queue.partition.id().topic;
        driver.delays.drops.report(reader, group, topic, queue.id.partition, reason, count);
    }
}
