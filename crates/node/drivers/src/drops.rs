//! Counts the waiting messages that this node dropped, and names them in the log.
//!
//! The counts are offsets, because the records are gone. They include the markers of transactions, and records that a
//! filter would have passed over.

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
pub enum Reader {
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
pub(crate) enum Reason {
    Retention,
    DeleteRecords,
    Compaction,
    TopicDeleted,
    Recovery,
    DeliveryLimit,
}

/// The labels of the reasons, in their order.
const LABELS: [&str; 6] =
    ["retention", "delete_records", "compaction", "topic_deleted", "recovery", "delivery_limit"];

/// The dropped messages of a node.
#[derive(Debug, Default)]
pub struct Drops {
    totals: [[AtomicU64; LABELS.len()]; 4],
    /// For each partition, the offset below which clients have deleted records through this node.
    requested: Mutex<BTreeMap<(TopicId, i32), Offset>>,
    /// Partitions whose log start offset moves, until their queue has been opened to count what it lost.
    shortened: Mutex<BTreeMap<(TopicId, i32), Arc<Partition>>>,
    has_shortened: Notify,
}

impl Drops {
    /// The label and the total of each reason that applies to a reader.
    pub fn totals(&self, reader: Reader) -> impl Iterator<Item = (&'static str, u64)> {
        let reasons = match reader {
            Reader::Group => 0..LABELS.len(),
            Reader::Queue | Reader::Share => 0..Reason::DeliveryLimit as usize,
            Reader::Timer => Reason::TopicDeleted as usize..Reason::Recovery as usize,
        };
        reasons
            .map(move |it| (LABELS[it], self.totals[reader as usize][it].load(Ordering::Relaxed)))
    }

    pub(crate) fn count(&self, reader: Reader, reason: Reason, messages: i64) {
        let total = &self.totals[reader as usize][reason as usize];
        total.fetch_add(messages.try_into().unwrap_or(0), Ordering::Relaxed);
    }

    /// Counts the dropped messages of a partition, and logs them. `group` is used only for [`Reader::Group`].
    pub(crate) fn report(
        &self,
        reader: Reader,
        group: &str,
        topic: &str,
        partition: i32,
        reason: Reason,
        messages: i64,
    ) {
        if messages <= 0 {
            return;
        }
        self.count(reader, reason, messages);

        let reason = LABELS[reason as usize];
        let detail = format!("partition {partition}, before its readers had them");
        let about = DropDetails { topic: Some(topic), place: None, detail: &detail };
        activity::drops::note("", reason, messages.unsigned_abs(), about);

        let group = (reader == Reader::Group).then_some(group);
        tracing::warn!(
            topic,
            partition,
            ?reader,
            group,
            reason,
            messages,
            "waiting messages were dropped"
        );
    }

    /// Notes that a client has deleted the records below an offset.
    pub(crate) fn note_request(&self, partition: &Arc<Partition>, start: Offset) {
        self.requested.lock().insert(key(partition), start);
        self.note_shortened(Some(partition.clone()));
    }

    /// Why the records below `end` are gone: a client's request, or retention. Only the node that took a request remembers it.
    pub(crate) fn reason_below(&self, partition: &Partition, end: Offset) -> Reason {
        let config = partition.config();
        let is_requested = self.requested.lock().get(&key(partition)).is_some_and(|it| *it >= end);
        let has_retention = config.retention_ms.or(config.retention_bytes).is_some();
        if is_requested || !has_retention { Reason::DeleteRecords } else { Reason::Retention }
    }

    /// Notes that the start of a partition's log has moved, or is about to.
    pub(crate) fn note_shortened(&self, partition: Option<Arc<Partition>>) {
        self.shortened.lock().extend(partition.map(|partition| (key(&partition), partition)));
        self.has_shortened.notify_one();
    }

    /// Waits for partitions whose log start has moved, and takes them. Only one task may call this.
    pub(crate) async fn shortened(&self) -> Vec<Arc<Partition>> {
        self.has_shortened.notified().await;
        std::mem::take(&mut *self.shortened.lock()).into_values().collect()
    }

    pub(crate) fn forget(&self, topic: TopicId) {
        self.requested.lock().retain(|(id, _), _| *id != topic);
    }
}

fn key(partition: &Partition) -> (TopicId, i32) {
    (partition.id().topic_id, partition.id().index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(drops: &Drops, reader: Reader) -> Vec<(&'static str, u64)> {
        drops.totals(reader).filter(|(_, total)| *total > 0).collect()
    }

    #[test]
    fn each_reason_is_counted_under_its_own_label() {
        let drops = Drops::default();
        let reasons = [
            (Reason::Retention, "retention"),
            (Reason::DeleteRecords, "delete_records"),
            (Reason::Compaction, "compaction"),
            (Reason::TopicDeleted, "topic_deleted"),
            (Reason::Recovery, "recovery"),
            (Reason::DeliveryLimit, "delivery_limit"),
        ];

        for (reason, label) in reasons {
            drops.count(Reader::Group, reason, 2);
            assert_eq!(counted(&drops, Reader::Group).last(), Some(&(label, 2)));
        }
        assert_eq!(counted(&drops, Reader::Queue), []);
    }

    #[test]
    fn a_negative_count_takes_nothing_back() {
        let drops = Drops::default();
        drops.count(Reader::Timer, Reason::TopicDeleted, 3);
        drops.count(Reader::Timer, Reason::TopicDeleted, -1);

        assert_eq!(counted(&drops, Reader::Timer), [("topic_deleted", 3)]);
    }
}
