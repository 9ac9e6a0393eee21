//! Counts the waiting messages that this node dropped, and names them in the log.
//!
//! The counts are offsets, because the records are gone. They include the markers of transactions, and records that a
//! filter would have passed over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use activity::drops::About;
use metadata::TopicId;
use parking_lot::Mutex;
use records::Offset;
use replication::Partition;
use tokio::sync::Notify;

/// Whom the messages waited for.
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

/// Why they are gone.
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
    /// The offsets below which clients have deleted records here.
    requested: Mutex<BTreeMap<(TopicId, i32), Offset>>,
    /// Partitions that lose records, until a queue of theirs has looked.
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

    /// Counts messages of a partition, and writes a line about them. `name` is that of a group.
    pub(crate) fn report(
        &self,
        (reader, name): (Reader, &str),
        (topic, partition): (&str, i32),
        reason: Reason,
        messages: i64,
    ) {
        if messages > 0 {
            self.count(reader, reason, messages);
            let group = (reader == Reader::Group).then_some(name);
            let reason = LABELS[reason as usize];
            let detail = format!("partition {partition}, before its readers had them");
            let about = About { topic: Some(topic), place: None, detail: &detail };
            activity::drops::note("", reason, messages.unsigned_abs(), about);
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
    }

    /// A client has deleted the records below an offset.
    pub(crate) fn note_request(&self, partition: &Arc<Partition>, start: Offset) {
        self.requested.lock().insert(key(partition), start);
        self.note_shortened(partition);
    }

    /// Why the records below an offset are not in the log. Only the node that took a request remembers it.
    pub(crate) fn reason_below(&self, partition: &Partition, end: Offset) -> Reason {
        let config = partition.config();
        let is_requested = self.requested.lock().get(&key(partition)).is_some_and(|it| *it >= end);
        match is_requested || config.retention_ms.or(config.retention_bytes).is_none() {
            true => Reason::DeleteRecords,
            false => Reason::Retention,
        }
    }

    /// The start of a partition's log has moved, or is about to.
    pub(crate) fn note_shortened(&self, partition: &Arc<Partition>) {
        self.shortened.lock().insert(key(partition), partition.clone());
        self.has_shortened.notify_one();
    }

    /// Waits for such partitions. For one task.
    pub(crate) async fn shortened(&self) -> Vec<Arc<Partition>> {
        self.has_shortened.notified().await;
        std::mem::take(&mut *self.shortened.lock()).into_values().collect()
    }

    pub(crate) fn forget(&self, topic: TopicId) {
        self.requested.lock().retain(|key, _| key.0 != topic);
    }
}

fn key(partition: &Partition) -> (TopicId, i32) {
    (partition.id().topic_id, partition.id().index)
}
