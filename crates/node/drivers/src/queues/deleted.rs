//! Counts the records that waited in the queues of a deleted topic.
//!
//! The leader of a partition knows where its log ended, and how far its open queues had got. For all other queues it asks the shards of
//! `__share_group_state`, which retain the state of a deleted topic for some minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinators::queue::{Queue, keyed};
use env::JoinSet;
use futures_util::future::join_all;
use metadata::{TopicId, topology};
use records::Offset;
use replicas::Topic;
use replicas::topics::SHARE_STATE_TOPIC;

use super::routed::progress_names;
use super::table::Queues;
use super::terms::{DeletedTopic, reader_of};
use crate::drops::{Reader, Reason};
use crate::requests::{ANSWER_WITHIN, CountWaiting, Extent};

impl Queues {
    /// Records the offsets of a deleted topic and the backlog of its open queues, before its files go. They are reported later.
    pub(crate) fn forget_topic(&self, topic: &Topic) {
        let id = topic.id.0.into_bytes();
        let led = topic.partitions().into_iter().filter(|it| it.is_leader());
        let extents = led
            .map(|it| (it.id().index, it.log_start().0, it.high_watermark().max(it.committed()).0));
        let extents = Vec::from_iter(extents.filter(|(_, start, end)| start < end));
        if extents.is_empty() {
            return;
        }

        let mut waiting = BTreeMap::new();
        for group in self.open.lock().values() {
            for queue in group.queues.lock().values().filter(|it| it.id.topic == id) {
                let Some(offsets) = offsets_of(&extents, queue.id.partition) else { continue };
                let count = |machine: &Queue| {
                    let open = machine.tally(offsets.start);
                    let unread = (offsets.end - machine.end().max(offsets.start)).max(0);
                    // Most unread records of a keyed queue belong to other keys.
                    let is_keyed = keyed::key_of(&group.id).is_some();
                    open.ready + open.held + open.waiting + if is_keyed { 0 } else { unread }
                };
                waiting.extend(
                    queue.look(count).map(|it| ((group.id.clone(), queue.id.partition), it)),
                );
            }
        }

        self.deleted.lock().push(DeletedTopic {
            id: topic.id,
            name: topic.name.clone(),
            extents,
            waiting,
        });
    }

    /// The queues of a topic whose state is in this node's shards, each with its name, its partition and its number of unfinished
    /// records.
    pub(crate) fn stored_waiting(
        &self,
        topic: TopicId,
        extents: &[Extent],
    ) -> Vec<(Arc<str>, i32, i64)> {
        let mut found = Vec::new();
        for shard in self.coordinator.shards() {
            shard.look(|it| {
                let queues =
                    it.waiting_in(topic.0.into_bytes(), |number| offsets_of(extents, number));
                let told =
                    queues.filter(|&(name, _, count)| count > 0 || keyed::key_of(name).is_none());
                found.extend(told.map(|(name, partition, count)| (name.clone(), partition, count)));
            });
        }
        found
    }

    /// Reports deleted topics, as long as the broker runs.
    pub(super) async fn count_deleted(self: Arc<Queues>) {
        // The topology from before a deletion tells whether the topic had an AMQP queue.
        let mut applied = self.node.applied.subscribe();
        let mut before = self.node.image();
        let mut reports = JoinSet::new();
        while applied.changed().await.is_ok() {
            let version = *applied.borrow_and_update();
            let image = self.node.image();
            for deleted in std::mem::take(&mut *self.deleted.lock()) {
                let queue = before.topology().queue_of(deleted.id).cloned();
                reports.spawn(self.clone().report_deleted(deleted, queue));
            }
            if image.version() <= version {
                before = image;
            }
            while reports.try_join_next().is_some() {}
        }
    }

    /// Reports the records of a deleted topic that still waited for readers. Asks the leaders of the state topic for their counts.
    async fn report_deleted(
        self: Arc<Queues>,
        mut deleted: DeletedTopic,
        queue: Option<Arc<topology::Queue>>,
    ) {
        let image = self.node.image();
        let shards = image.topic(SHARE_STATE_TOPIC).into_iter().flat_map(|it| &it.partitions);
        let leaders = BTreeSet::from_iter(shards.filter_map(|it| it.leader));

        let request = CountWaiting { topic: deleted.id, extents: deleted.extents.clone() };
        let others = leaders.into_iter().filter(|it| *it != self.node.id);
        let asking = others.map(|node| self.node.link().call(node, &request, ANSWER_WITHIN));
        let answers = join_all(Vec::from_iter(asking)).await.into_iter().flatten().flatten();

        for (name, partition, count) in
            answers.chain(self.stored_waiting(deleted.id, &deleted.extents))
        {
            deleted.waiting.entry((name, partition)).or_insert(count);
        }

        let report = |reader, group: &str, partition, count| {
            let reason = Reason::TopicDeleted;
            self.delays.drops.report(reader, group, &deleted.name, partition, reason, count);
        };

        let is_temporary = queue.as_deref().is_some_and(|queue| {
            queue.owns_topic && (queue.declared.owner.is_some() || queue.was_consumed)
        });
        for &(partition, start, end) in &deleted.extents {
            // Each priority level covers all offsets, so the largest count is reported. A level that was never opened has finished
            // nothing.
            let levels = queue.iter().flat_map(|it| progress_names(it));
            let counts = levels
                .map(|name| deleted.waiting.remove(&(name, partition)).unwrap_or(end - start));
            let count = counts.max().unwrap_or(0);
            if is_temporary {
                note_temporary_queue(&deleted.name, count);
            } else {
                report(Reader::Queue, "", partition, count);
            }
        }

        for ((name, partition), count) in &deleted.waiting {
            let is_amqp_queue = false;
            report(reader_of(name, is_amqp_queue), keyed::group_of(name), *partition, *count);
        }
    }
}

/// Records the messages that ended with an exclusive or auto-delete queue. Its client asked for that, so they cause no warning and no
/// alert.
fn note_temporary_queue(topic: &str, messages: i64) {
    let detail = "an exclusive or auto-delete queue has ended";
    let about = activity::drops::DropDetails { topic: Some(topic), place: None, detail };
    activity::drops::note("", "queue_ended", messages.try_into().unwrap_or(0), about);
}

/// The offsets that a partition of a deleted topic had.
fn offsets_of(extents: &[Extent], partition: i32) -> Option<std::ops::Range<Offset>> {
    let &(_, start, end) = extents.iter().find(|(number, ..)| *number == partition)?;
    Some(Offset(start)..Offset(end))
}
