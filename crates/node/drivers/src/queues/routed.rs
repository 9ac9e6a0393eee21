//! The queues of AMQP and STOMP, and the retention of their topics.
//!
//! The broker's default retention deletes only what such a queue is done with. A retention that a person gave the topic
//! applies to all records. Either way the queue is opened here when records are due, because it may have no consumer.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::anchored;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use log::{Log, LogError};
use metadata::topology::Queue;
use metadata::{ConfigResource, Image};
use records::Offset;
use records::delivery::{Progress, QueueId, QueueState, StateOperation};
use replicas::TopicRef;
use replication::Partition;

use super::direct::DirectQueue;
use super::index::queue_id;
use super::table::Queues;
use crate::groups::GroupError;

/// The time that retention gets to delete what it has announced.
const VISIT_AFTER: Duration = Duration::from_secs(1);
/// A queue that takes longer to open waits for the next round of retention.
const VISIT_WITHIN: Duration = Duration::from_secs(10);
const VISITS_AT_ONCE: usize = 16;

/// The names of a queue's progress, one for each priority. A stream queue has none.
pub fn progress_names(queue: &Queue) -> impl Iterator<Item = Arc<str>> {
    (0..=queue.rules.level_of(u8::MAX))
        .filter(|_| !queue.rules.is_stream())
        .map(|level| anchored::name(queue.id.wrapping_add(level.into()), 0))
}

impl Queues {
    /// Lowers the offset up to which retention may delete.
    pub(crate) fn retention_limit(
        &self,
        partition: &Partition,
        log: &Log,
        limit: Offset,
    ) -> Result<Offset, LogError> {
        let image = self.node.image();
        let id = partition.id();
        let queue = image.topology().queue_of(id.topic_id).filter(|it| !it.rules.is_stream());
        let Some(queue) = queue else { return Ok(limit) };
        let log_start = partition.start_beside(log.log_start());
        let floor = self.floors.lock().get(&queue_id(partition)).copied();

        if log.expired(limit)?.0 > log.log_start()
            && let Ok(led) =
                self.replicas.topic(TopicRef::Id(id.topic_id)).and_then(|it| it.partition(id.index))
        {
            self.delays.drops.note_shortened(&led);
        }

        if has_own_retention(&image, &id.topic) {
            return Ok(limit);
        }

        // A follower has no floor, and deletes only what its leader has deleted.
        let floor = floor.filter(|it| it.0 == (queue.id, partition.leader_epoch()));
        Ok(floor.map_or(log_start, |it| it.1.max(log_start)).min(limit))
    }

    /// The offsets of a partition that a queue is done with, in order. Acknowledgements that are not stored yet are missing.
    #[env::boxed]
    pub async fn done_offsets(
        &self,
        queue: &Queue,
        partition: i32,
    ) -> Result<Vec<Range<Offset>>, GroupError> {
        if queue.rules.is_stream() {
            return Ok(Vec::new());
        }

        let asked = [QueueState::of(QueueId { topic: queue.topic.0.into_bytes(), partition })];
        // Each priority passes over the records of the others, so a record is done once it is done in all.
        let mut common = Vec::from([Offset::ZERO..Offset(i64::MAX)]);
        for name in progress_names(queue) {
            let mut states = self.insist(&name, StateOperation::Summarize, &asked).await?;
            // Only a summary brings the epoch from another broker.
            let leader_epoch = states.first().map(|it| it.leader_epoch).unwrap_or_default();
            if states.iter().any(|it| it.done > 0) {
                // Without an epoch, this fences nobody.
                states = self.insist(&name, StateOperation::Open, &asked).await?;
            }

            let QueueState { start, ranges, .. } = states.pop().unwrap_or_default();
            // Only the partition's leader can tell which offsets a recovery has given to new records. It does when it opens the queue.
            let image = self.node.image();
            let known = image.topic_by_id(queue.topic).and_then(|it| it.partition(partition));
            if known.is_some_and(|it| it.safety.may_be_cut_after(leader_epoch)) {
                return Ok(Vec::new());
            }

            let later = ranges.into_iter().filter(|it| it.progress == Progress::Done);
            let done =
                start.map(|it| Offset::ZERO..it).into_iter().chain(later.map(|it| it.offsets));
            common = Vec::from_iter(done.flat_map(|own| {
                let rest = &common[common.partition_point(|it| it.end <= own.start)..];
                let shared = rest.iter().take_while(move |it| it.start < own.end);
                shared.map(move |it| it.start.max(own.start)..it.end.min(own.end))
            }));
        }
        Ok(common)
    }

    /// Opens the queues whose logs get shorter, as long as the broker runs.
    pub(super) async fn visit_shortened(self: Arc<Queues>) {
        loop {
            let partitions = self.delays.drops.shortened().await;
            env::clock::sleep(VISIT_AFTER).await;
            let visits = partitions.into_iter().map(|partition| {
                let driver = self.clone();
                async move { _ = env::clock::timeout(VISIT_WITHIN, driver.visit(partition)).await }
            });
            let visits = futures_util::stream::iter(Vec::from_iter(visits));
            visits.for_each_concurrent(VISITS_AT_ONCE, |it| it).await;
        }
    }

    /// Counts what a queue has lost, and notes its start.
    async fn visit(self: Arc<Queues>, partition: Arc<Partition>) -> Option<()> {
        let queue = self.node.image().topology().queue_of(partition.id().topic_id)?.clone();
        let epoch = partition.leader_epoch();
        let open = |name| DirectQueue::open(self.clone(), name, &partition);
        let levels = try_join_all(Vec::from_iter(progress_names(&queue).map(open))).await.ok()?;
        DirectQueue::pass_deleted(&levels);

        let start = levels.iter().map(|it| it.with(|it| it.start())).min()?;
        let mut floors = self.floors.lock();
        if !partition.is_retired() {
            floors.insert(queue_id(&partition), ((queue.id, epoch), start));
        }
        Some(())
    }
}

/// Whether a person has limited what this topic keeps.
fn has_own_retention(image: &Image, topic: &str) -> bool {
    image.config(&ConfigResource::Topic(topic.to_owned())).is_some_and(|own| {
        let limits = ["retention.ms", "retention.bytes"].into_iter().filter_map(|key| own.get(key));
        limits.filter_map(|it| it.trim().parse::<i64>().ok()).any(|limit| limit >= 0)
    })
}
