//! Counts the records that waited in the queues of a deleted topic.
//!
//! The leader of a partition knows where its log ended, and what its open queues had done. It asks the shards for all other
//! queues. They keep the state of a deleted topic for some minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinators::queue::{Queue, keyed};
use env::JoinSet;
use futures_util::future::join_all;
use metadata::{TopicId, topology};
use records::Offset;
use replicas::Topic;
use replicas::asking::ask;
use replicas::topics::SHARE_STATE_TOPIC;

use super::routed::progress_names;
use super::table::Queues;
use super::terms::{Deleted, reader_of};
use crate::asking::{ANSWER_WITHIN, DriverQuestion, Extent, may_ask};
use crate::drops::{Reader, Reason};

impl Queues {
    /// Notes what waited in a topic whose files are about to go.
    pub(crate) fn forget_topic(&self, topic: &Topic) {
        let id = topic.id.0.into_bytes();
        self.floors.lock().retain(|queue, _| queue.topic != id);
        let led = topic.partitions().into_iter().filter(|it| it.is_leader());
        let extents = led
            .map(|it| (it.id().index, it.log_start().0, it.high_watermark().max(it.committed()).0));
        let extents = Vec::from_iter(extents.filter(|it| it.1 < it.2));
        if extents.is_empty() {
            return;
        }

        let mut waiting = BTreeMap::new();
        for group in self.open.lock().values() {
            for queue in group.queues.lock().values().filter(|it| it.id.topic == id) {
                let Some(held) = held(&extents, queue.id.partition) else { continue };
                let count = |machine: &Queue| {
                    let open = machine.tally(held.start);
                    let unread = (held.end - machine.end().max(held.start)).max(0);
                    open.ready
                        + open.held
                        + open.waiting
                        + keyed::key_of(&group.id).map_or(unread, |_| 0)
                };
                waiting.extend(
                    queue.look(count).map(|it| ((group.id.clone(), queue.id.partition), it)),
                );
            }
        }

        self.deleted.lock().push(Deleted {
            id: topic.id,
            name: topic.name.clone(),
            extents,
            waiting,
        });
    }

    /// The queues of a topic in the shards of this node, each with its partition and the records that it waits for.
    pub(crate) fn stored_waiting(
        &self,
        topic: TopicId,
        extents: &[Extent],
    ) -> Vec<(Arc<str>, i32, i64)> {
        let mut found = Vec::new();
        for shard in self.coordinator.shards() {
            shard.look(|it| {
                let queues = it.waiting_in(topic.0.into_bytes(), |number| held(extents, number));
                let told = queues.filter(|it| it.2 > 0 || keyed::key_of(it.0).is_none());
                found.extend(told.map(|(name, partition, count)| (name.clone(), partition, count)));
            });
        }
        found
    }

    /// Reports deleted topics, as long as the broker runs.
    pub(super) async fn count_deleted(self: Arc<Queues>) {
        // The topology from before a deletion tells whether the topic had a queue.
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

    async fn report_deleted(
        self: Arc<Queues>,
        mut deleted: Deleted,
        queue: Option<Arc<topology::Queue>>,
    ) {
        let image = self.node.image();
        let shards = image.topic(SHARE_STATE_TOPIC).into_iter().flat_map(|it| &it.partitions);
        let leaders = BTreeSet::from_iter(shards.filter_map(|it| it.leader));
        if !may_ask(&image) && leaders.iter().any(|it| *it != self.node.id) {
            return;
        }

        let question = DriverQuestion::CountWaiting(deleted.id, deleted.extents.clone());
        let others = leaders.into_iter().filter(|it| *it != self.node.id);
        let asking =
            others.map(|node| ask::<Vec<_>>(&self.node.quorum, node, &question, ANSWER_WITHIN));
        let answers = join_all(Vec::from_iter(asking)).await.into_iter().flatten().flatten();

        for (name, partition, count) in
            answers.chain(self.stored_waiting(deleted.id, &deleted.extents))
        {
            deleted.waiting.entry((name, partition)).or_insert(count);
        }

        let report = |reader, partition, count| {
            self.delays.drops.report(
                reader,
                (&deleted.name, partition),
                Reason::TopicDeleted,
                count,
            );
        };

        let is_temporary = queue
            .as_ref()
            .is_some_and(|it| it.declared.owner.is_some() || it.declared.is_auto_delete);
        for &(partition, start, end) in &deleted.extents {
            // Each priority passes over all offsets. One that was never opened has done nothing.
            let levels = queue.iter().flat_map(|it| progress_names(it));
            let counts = levels
                .map(|name| deleted.waiting.remove(&(name, partition)).unwrap_or(end - start));
            let count = counts.max().unwrap_or(0);
            if is_temporary {
                note_temporary_queue(&deleted.name, count);
            } else {
                report((Reader::Queue, ""), partition, count);
            }
        }

        for ((name, partition), count) in &deleted.waiting {
            report((reader_of(name, false), keyed::group_of(name)), *partition, *count);
        }
    }
}

/// An exclusive or auto-delete queue ends with its messages, as its client has asked. So they cause no warning and no alert.
fn note_temporary_queue(topic: &str, messages: i64) {
    let detail = "an exclusive or auto-delete queue has ended";
    let about = activity::drops::About { topic: Some(topic), place: None, detail };
    activity::drops::note("", "queue_ended", messages.try_into().unwrap_or(0), about);
}

fn held(extents: &[Extent], partition: i32) -> Option<std::ops::Range<Offset>> {
    extents.iter().find(|it| it.0 == partition).map(|it| Offset(it.1)..Offset(it.2))
}
