//! Counts the records that waited in the queues of a deleted topic.
//!
//! The leader of a partition knows where its log ended, and how far its open queues had got. For
//! all other queues it asks the shards of `__share_group_state`, which retain the state of a
//! deleted topic for some minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinators::queue::{SharePartition, keyed};
use env::JoinSet;
use futures_util::future::join_all;
use metadata::{TopicId, topology};
use records::Offset;
use replicas::Topic;
use replicas::topics::SHARE_STATE_TOPIC;

use super::amqp_queues::progress_names;
use super::common::{ConsumerStyle, DeletedTopic, consumer_kind_of};
use super::table::Queues;
use crate::drops::{ConsumerKind, DropReason};
use crate::requests::{CountStoredBacklogs, NODE_TIMEOUT, PartitionOffsets};

impl Queues {
    /// Remembers the offset ranges of a deleted topic and the backlog of its open queues (share
    /// partitions), before its partitions stop. A background task later reports the
    /// undelivered messages as dropped.
    pub(crate) fn record_deleted_topic(&self, topic: &Topic) {
        let id = topic.id.0.into_bytes();
        let leader_partitions = topic
            .local_partitions()
            .into_iter()
            .filter(|partition| partition.is_leader());
        let log_ranges = leader_partitions.map(|partition| {
            (
                partition.id().index,
                partition.log_start().0,
                // The high watermark to checkpoint is valid even if the log is not open.
                partition
                    .high_watermark()
                    .max(partition.high_watermark_to_checkpoint())
                    .0,
            )
        });
        let log_ranges = Vec::from_iter(log_ranges.filter(|(_, start, end)| start < end));
        if log_ranges.is_empty() {
            // This node leads no partition with records, so it has nothing to report.
            return;
        }

        let mut backlogs = BTreeMap::new();
        for group in self.open_groups.lock().values() {
            for queue in group
                .queues
                .lock()
                .values()
                .filter(|queue| queue.id.topic == id)
            {
                let Some(offsets) = log_range_of(&log_ranges, queue.id.partition) else {
                    continue;
                };
                queue.advance_to_pass(&self.queue_config(&group.id, ConsumerStyle::Leases));
                let count_backlog = |machine: &SharePartition| {
                    let in_flight = machine.count_in_flight(offsets.start);
                    let unread = (offsets.end - machine.end_offset().max(offsets.start)).max(0);
                    // A keyed queue takes only the records of one key, so most of the unread ones
                    // are not its own.
                    let is_keyed = keyed::key_of(&group.id).is_some();
                    in_flight.ready
                        + in_flight.acquired
                        + in_flight.waiting
                        + if is_keyed { 0 } else { unread }
                };
                backlogs.extend(
                    queue
                        .with_machine(count_backlog)
                        .map(|backlog| ((group.id.clone(), queue.id.partition), backlog)),
                );
            }
        }

        self.deleted_topics.lock().push(DeletedTopic {
            id: topic.id,
            name: topic.name.clone(),
            log_ranges,
            backlogs,
        });
    }

    /// Counts the unfinished records of a deleted topic's queues (share partitions), from the state
    /// that this node's share coordinator stores. `log_ranges` has the offsets that the partitions
    /// had. Returns each queue's name, partition and count.
    pub(crate) fn stored_backlogs(
        &self,
        topic: TopicId,
        log_ranges: &[PartitionOffsets],
    ) -> Vec<(Arc<str>, i32, i64)> {
        let mut backlogs = Vec::new();
        for shard in self.coordinator.shards() {
            shard.with_machine(|machine| {
                let queues = machine.backlogs(topic.0.into_bytes(), |index| {
                    log_range_of(log_ranges, index)
                });
                // A group may have a queue for each record key. Those without a backlog are left
                // out.
                let reported =
                    queues.filter(|&(name, _, count)| count > 0 || keyed::key_of(name).is_none());
                backlogs.extend(
                    reported.map(|(name, partition, count)| (name.clone(), partition, count)),
                );
            });
        }
        backlogs
    }

    /// Reports the undelivered messages of each deleted topic as dropped, as long as the broker
    /// runs.
    pub(super) async fn run_deletion_reports(self: Arc<Queues>) {
        // Only the metadata from before a deletion tells whether the topic had an AMQP queue.
        let mut applied = self.node.applied_version.subscribe();
        let mut previous_image = self.node.image();
        let mut reports = JoinSet::new();
        while applied.changed().await.is_ok() {
            let applied_version = *applied.borrow_and_update();
            let image = self.node.image();
            for deleted in std::mem::take(&mut *self.deleted_topics.lock()) {
                let amqp_queue = previous_image.topology().queue_of(deleted.id).cloned();
                reports.spawn(self.clone().report_deleted_topic(deleted, amqp_queue));
            }
            // A newer image may lack a topic whose deletion is not applied yet.
            if image.version() <= applied_version {
                previous_image = image;
            }
            while reports.try_join_next().is_some() {}
        }
    }

    /// Reports the records of a deleted topic that its queues had not finished as dropped.
    /// `deleted` has the counts of the queues that were open here, and the share coordinators are
    /// asked for the others. `amqp_queue` is the AMQP queue that the topic had, if any.
    async fn report_deleted_topic(
        self: Arc<Queues>,
        mut deleted: DeletedTopic,
        amqp_queue: Option<Arc<topology::Queue>>,
    ) {
        let image = self.node.image();
        let state_partitions = image
            .topic(SHARE_STATE_TOPIC)
            .into_iter()
            .flat_map(|topic| &topic.partitions);
        let leaders =
            BTreeSet::from_iter(state_partitions.filter_map(|partition| partition.leader));

        let request = CountStoredBacklogs {
            topic: deleted.id,
            log_ranges: deleted.log_ranges.clone(),
        };
        let other_leaders = leaders.into_iter().filter(|leader| *leader != self.node.id);
        let calls = other_leaders.map(|node| self.node.link().call(node, &request, NODE_TIMEOUT));
        let remote_backlogs = join_all(Vec::from_iter(calls))
            .await
            .into_iter()
            .flatten()
            .flatten();

        for (name, partition, count) in
            remote_backlogs.chain(self.stored_backlogs(deleted.id, &deleted.log_ranges))
        {
            // The count of an open queue is newer than the stored one, and stays.
            deleted.backlogs.entry((name, partition)).or_insert(count);
        }

        let report = |consumer_kind, group: &str, partition, count| {
            let reason = DropReason::TopicDeleted;
            self.delays.drops.report(
                consumer_kind,
                group,
                &deleted.name,
                partition,
                reason,
                count,
            );
        };

        // An exclusive queue (it has an owner) or an auto-delete one that was consumed. Its topic
        // ends with it.
        let is_temporary = amqp_queue.as_deref().is_some_and(|amqp_queue| {
            amqp_queue.owns_topic
                && (amqp_queue.declaration.owner.is_some() || amqp_queue.was_consumed)
        });
        for &(partition, start, end) in &deleted.log_ranges {
            // An AMQP queue has one progress for each priority level. Each covers all offsets, so
            // the largest count is reported. A level that was never opened has finished nothing.
            let level_names = amqp_queue.iter().flat_map(|queue| progress_names(queue));
            let counts = level_names.map(|name| {
                deleted
                    .backlogs
                    .remove(&(name, partition))
                    .unwrap_or(end - start)
            });
            let count = counts.max().unwrap_or(0);
            if is_temporary {
                record_temporary_queue_drop(&deleted.name, count);
            } else {
                report(ConsumerKind::Queue, "", partition, count);
            }
        }

        // The rest belongs to groups and MQTT's shared subscriptions.
        for ((name, partition), count) in &deleted.backlogs {
            report(
                consumer_kind_of(name),
                keyed::group_of(name),
                *partition,
                *count,
            );
        }
    }
}

/// Records the messages that ended with an exclusive or auto-delete queue. Its client asked for
/// that, so they cause no warning and no alert.
fn record_temporary_queue_drop(topic: &str, message_count: i64) {
    let detail = "an exclusive or auto-delete queue has ended";
    let details = activity::drops::DropDetails {
        topic: Some(topic),
        partition_offset: None,
        detail,
    };
    activity::drops::record(
        "",
        "queue_ended",
        message_count.try_into().unwrap_or(0),
        details,
    );
}

/// The offsets that a partition of a deleted topic had.
fn log_range_of(
    log_ranges: &[PartitionOffsets],
    partition: i32,
) -> Option<std::ops::Range<Offset>> {
    let &(_, start, end) = log_ranges.iter().find(|(index, ..)| *index == partition)?;
    Some(Offset(start)..Offset(end))
}
