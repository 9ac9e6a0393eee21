//! Counts the waiting messages that this node dropped, and names them in the log.
//!
//! The counts are offsets, because the records are gone. They include the markers of transactions,
//! and records that a filter would have passed over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use activity::drops::DropDetails;
use metadata::TopicId;
use parking_lot::Mutex;
use records::Offset;
use replication::Partition;
use tokio::sync::Notify;

/// The kind of consumer that the dropped messages were waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerKind {
    /// A queue of AMQP or STOMP.
    Queue,
    /// A shared subscription of MQTT.
    Share,
    /// A share group, or a group of RocketMQ 5.
    Group,
    /// Nobody yet: they were not due.
    Timer,
}

/// Why messages were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    Retention,
    DeleteRecords,
    Compaction,
    TopicDeleted,
    Recovery,
    DeliveryLimit,
}

/// The labels of the reasons, in their order.
const REASON_LABELS: [&str; 6] = [
    "retention",
    "delete_records",
    "compaction",
    "topic_deleted",
    "recovery",
    "delivery_limit",
];

/// Counts the messages that this node has dropped before their consumers had them, and tracks the
/// deletions that cause such drops.
#[derive(Debug, Default)]
pub struct DropCounters {
    totals: [[AtomicU64; REASON_LABELS.len()]; 4],
    /// For each partition, the offset below which clients have deleted records through this node.
    requested_log_starts: Mutex<BTreeMap<(TopicId, i32), Offset>>,
    /// Partitions whose log start offset moves, until their queue has been opened to count what it
    /// lost.
    trimmed_partitions: Mutex<BTreeMap<(TopicId, i32), Arc<Partition>>>,
    has_trimmed_partitions: Notify,
}

impl DropCounters {
    /// The counts of dropped messages for one kind of consumer, for metrics. Returns the label and
    /// the total of each reason that can apply to that kind.
    ///
    /// `Queue` is an AMQP or STOMP queue, and `Share` an MQTT shared subscription; neither has a
    /// delivery limit. `Timer` stands for delayed messages, which retention never deletes.
    pub fn totals(&self, consumer_kind: ConsumerKind) -> impl Iterator<Item = (&'static str, u64)> {
        let reasons: &[DropReason] = match consumer_kind {
            ConsumerKind::Group => &[
                DropReason::Retention,
                DropReason::DeleteRecords,
                DropReason::Compaction,
                DropReason::TopicDeleted,
                DropReason::Recovery,
                DropReason::DeliveryLimit,
            ],
            ConsumerKind::Queue | ConsumerKind::Share => &[
                DropReason::Retention,
                DropReason::DeleteRecords,
                DropReason::Compaction,
                DropReason::TopicDeleted,
                DropReason::Recovery,
            ],
            ConsumerKind::Timer => &[DropReason::TopicDeleted],
        };
        reasons.iter().map(move |&reason| {
            let total = &self.totals[consumer_kind as usize][reason as usize];
            (
                REASON_LABELS[reason as usize],
                total.load(Ordering::Relaxed),
            )
        })
    }

    pub(crate) fn add(&self, consumer_kind: ConsumerKind, reason: DropReason, messages: i64) {
        let total = &self.totals[consumer_kind as usize][reason as usize];
        total.fetch_add(messages.try_into().unwrap_or(0), Ordering::Relaxed);
    }

    /// Records that messages of a partition were dropped before their consumers had them: in the
    /// metrics, in the list of recent drops for operators, and in the log. `group` is used only for
    /// [`ConsumerKind::Group`].
    pub(crate) fn report(
        &self,
        consumer_kind: ConsumerKind,
        group: &str,
        topic: &str,
        partition: i32,
        reason: DropReason,
        message_count: i64,
    ) {
        if message_count <= 0 {
            return;
        }
        self.add(consumer_kind, reason, message_count);

        let reason = REASON_LABELS[reason as usize];
        let detail = format!("partition {partition}, before its readers had them");
        let details = DropDetails {
            topic: Some(topic),
            partition_offset: None,
            detail: &detail,
        };
        // The first argument is the protocol, which is not known here.
        activity::drops::record("", reason, message_count.unsigned_abs(), details);

        let group = (consumer_kind == ConsumerKind::Group).then_some(group);
        tracing::warn!(
            topic,
            partition,
            reader = ?consumer_kind,
            group,
            reason,
            messages = message_count,
            "waiting messages were dropped"
        );
    }

    /// Records that a client has deleted the records below `start` with DeleteRecords.
    pub(crate) fn record_delete_request(&self, partition: &Arc<Partition>, start: Offset) {
        self.requested_log_starts
            .lock()
            .insert(partition_key(partition), start);
        self.record_trim(Some(partition.clone()));
    }

    /// Tells why the records below `end` are gone: a client's DeleteRecords, or retention. Only the
    /// node that took a request remembers it, but without retention there is no other cause.
    pub(crate) fn deletion_reason(&self, partition: &Partition, end: Offset) -> DropReason {
        let config = partition.config();
        let is_requested = self
            .requested_log_starts
            .lock()
            .get(&partition_key(partition))
            .is_some_and(|start| *start >= end);
        let has_retention = config.retention_ms.or(config.retention_bytes).is_some();
        if is_requested || !has_retention {
            DropReason::DeleteRecords
        } else {
            DropReason::Retention
        }
    }

    /// Records that the log start offset of a partition has moved, or is about to.
    pub(crate) fn record_trim(&self, partition: Option<Arc<Partition>>) {
        self.trimmed_partitions
            .lock()
            .extend(partition.map(|partition| (partition_key(&partition), partition)));
        self.has_trimmed_partitions.notify_one();
    }

    /// Waits for partitions whose log start has moved, and takes them. Only one task may call this.
    pub(crate) async fn take_trimmed_partitions(&self) -> Vec<Arc<Partition>> {
        self.has_trimmed_partitions.notified().await;
        std::mem::take(&mut *self.trimmed_partitions.lock())
            .into_values()
            .collect()
    }

    pub(crate) fn forget_topic(&self, topic: TopicId) {
        self.requested_log_starts
            .lock()
            .retain(|(id, _), _| *id != topic);
    }
}

fn partition_key(partition: &Partition) -> (TopicId, i32) {
    (partition.id().topic_id, partition.id().index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(drops: &DropCounters, reader: ConsumerKind) -> Vec<(&'static str, u64)> {
        drops
            .totals(reader)
            .filter(|(_, total)| *total > 0)
            .collect()
    }

    #[test]
    fn each_reason_is_counted_under_its_own_label() {
        let drops = DropCounters::default();
        let reasons = [
            (DropReason::Retention, "retention"),
            (DropReason::DeleteRecords, "delete_records"),
            (DropReason::Compaction, "compaction"),
            (DropReason::TopicDeleted, "topic_deleted"),
            (DropReason::Recovery, "recovery"),
            (DropReason::DeliveryLimit, "delivery_limit"),
        ];

        for (reason, label) in reasons {
            drops.add(ConsumerKind::Group, reason, 2);
            assert_eq!(
                counted(&drops, ConsumerKind::Group).last(),
                Some(&(label, 2))
            );
        }
        assert_eq!(counted(&drops, ConsumerKind::Queue), []);
    }

    #[test]
    fn a_negative_count_takes_nothing_back() {
        let drops = DropCounters::default();
        drops.add(ConsumerKind::Timer, DropReason::TopicDeleted, 3);
        drops.add(ConsumerKind::Timer, DropReason::TopicDeleted, -1);

        assert_eq!(counted(&drops, ConsumerKind::Timer), [("topic_deleted", 3)]);
    }
}
