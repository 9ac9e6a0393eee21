//! The queues of AMQP and STOMP, and the retention of their topics.
//!
//! The broker's default retention deletes only what such a queue is done with. A retention that an operator has set on the topic
//! applies to all records. Either way, the queue is opened here when records expire, because it may have no consumer.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::anchored;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use metadata::topology::Queue;
use records::Offset;
use records::delivery::{Progress, QueueId, QueueState, StateOperation};
use replication::Partition;

use super::direct::DirectQueue;
use super::index::queue_id;
use super::table::Queues;
use crate::groups::GroupError;

/// How long retention gets to delete the records that it has announced, before their queue is opened.
const VISIT_AFTER: Duration = Duration::from_secs(1);
/// The time limit for opening a queue. One that takes longer is tried again in the next cycle of retention.
const VISIT_WITHIN: Duration = Duration::from_secs(10);
const VISITS_AT_ONCE: usize = 16;

/// The names under which a queue's progress is stored, one for each priority level. A stream queue has none.
pub fn progress_names(queue: &Queue) -> impl Iterator<Item = Arc<str>> {
    let level_count =
        if queue.rules.is_stream() { 0 } else { u64::from(queue.rules.level_of(u8::MAX)) + 1 };
    (0..level_count).map(|level| anchored::name(queue.id.wrapping_add(level), 0))
}

impl Queues {
    /// The offsets that the queue `name` has not finished in a partition, if it is open here.
    pub(crate) fn unfinished_offsets(
        &self,
        name: &str,
        partition: &Partition,
    ) -> Option<log::OffsetSet> {
        let queue = self.find(name, queue_id(partition)).filter(|queue| queue.is_current())?;
        queue.look(|machine| machine.unfinished().collect())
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
            let mut states =
                self.queue_state_with_retries(&name, StateOperation::Summarize, &asked).await?;
            // Only a summary brings the epoch from another broker.
            let leader_epoch = states.first().map(|it| it.leader_epoch).unwrap_or_default();
            if states.iter().any(|it| it.done > 0) {
                // An open without a leader epoch only reads the state, and does not fence the queue's leader.
                states = self.queue_state_with_retries(&name, StateOperation::Open, &asked).await?;
            }

            let QueueState { start, ranges, .. } = states.pop().unwrap_or_default();
            // After a recovery, only the partition's leader can tell which offsets now belong to new records. It does so when it opens
            // the queue.
            let image = self.node.image();
            let known = image.topic_by_id(queue.topic).and_then(|it| it.partition(partition));
            if known.is_some_and(|it| it.safety.may_be_cut_after(leader_epoch)) {
                return Ok(Vec::new());
            }

            let later = ranges.into_iter().filter(|it| it.progress == Progress::Done);
            let done =
                start.map(|it| Offset::ZERO..it).into_iter().chain(later.map(|it| it.offsets));
            common = intersect(&common, done);
        }
        Ok(common)
    }

    /// Opens the queue of each partition whose log start offset moves, as long as the broker runs.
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

    /// Opens the queue of a partition, and counts the records that it has lost.
    async fn visit(self: Arc<Queues>, partition: Arc<Partition>) -> Option<()> {
        let queue = self.node.image().topology().queue_of(partition.id().topic_id)?.clone();
        let open = |name| DirectQueue::open(self.clone(), name, &partition);
        let levels = try_join_all(Vec::from_iter(progress_names(&queue).map(open))).await.ok()?;
        DirectQueue::pass_deleted(&levels);

        Some(())
    }
}

/// The offsets that are in both sequences of ranges. Each sequence is sorted, and its ranges do not overlap.
fn intersect(
    ranges: &[Range<Offset>],
    others: impl Iterator<Item = Range<Offset>>,
) -> Vec<Range<Offset>> {
    let mut shared = Vec::new();
    for other in others {
        let first = ranges.partition_point(|range| range.end <= other.start);
        for range in ranges[first..].iter().take_while(|range| range.start < other.end) {
            shared.push(range.start.max(other.start)..range.end.min(other.end));
        }
    }
    shared
}
