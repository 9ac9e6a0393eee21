//! Reports the records that the queues of a group have lost without delivering them.

use std::time::Duration;

use coordinators::queue::keyed;

use super::common::consumer_kind_of;
use super::group::QueueGroup;
use super::leader_queue::LeaderQueue;
use super::table::Queues;
use crate::drops::{ConsumerKind, DropReason};

/// The shortest time between two log lines about a queue's drops by compaction or by its delivery
/// limit.
const DROP_LOG_INTERVAL: Duration = Duration::from_secs(60);

impl QueueGroup {
    /// Reports the records that a queue (share partition) has dropped without delivering them since
    /// the last call: in the metrics, and in the log.
    pub(super) fn report_drops(&self, driver: &Queues, queue: &LeaderQueue) {
        let now = driver.node.env.clock.monotonic();
        let mut drop_counts = queue.drop_counts.lock();
        let deleted = std::mem::take(&mut drop_counts.deleted);
        let log_start = drop_counts.log_start;
        // These drops come one by one, so their log lines are rate-limited.
        let frequent_drops = [
            (
                DropReason::Compaction,
                std::mem::take(&mut drop_counts.compacted),
            ),
            (
                DropReason::DeliveryLimit,
                std::mem::take(&mut drop_counts.over_delivery_limit),
            ),
        ];
        let is_log_suppressed = now < drop_counts.quiet_until;
        if !is_log_suppressed && frequent_drops.iter().any(|&(_, count)| count > 0) {
            drop_counts.quiet_until = now + DROP_LOG_INTERVAL;
        }
        drop(drop_counts);

        let drops = &driver.delays.drops;
        if deleted > 0 {
            self.log_drops(
                driver,
                queue,
                drops.deletion_reason(&queue.partition, log_start),
                deleted,
            );
        }

        for (reason, count) in frequent_drops.into_iter().filter(|&(_, count)| count > 0) {
            if is_log_suppressed {
                drops.add(self.consumer_kind(), reason, count);
            } else {
                self.log_drops(driver, queue, reason, count);
            }
        }
    }

    /// Counts and logs `count` dropped records of a queue.
    pub(super) fn log_drops(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        reason: DropReason,
        count: i64,
    ) {
        let consumer_kind = self.consumer_kind();
        let group = keyed::group_of(&self.id);
        let topic = &*queue.partition.id().topic;
        driver.delays.drops.report(
            consumer_kind,
            group,
            topic,
            queue.id.partition,
            reason,
            count,
        );
    }

    /// The kind of consumer that this group serves, for the counts of dropped messages.
    fn consumer_kind(&self) -> ConsumerKind {
        if self.is_amqp_queue {
            ConsumerKind::Queue
        } else {
            consumer_kind_of(&self.id)
        }
    }
}
