//! The queues of AMQP and STOMP, and the retention of their topics.
//!
//! The broker's default retention deletes only what such a queue is done with. A retention that an
//! operator has set on the topic applies to all records. Either way, the queue is opened here when
//! records expire, because it may have no consumer.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::anchored;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use metadata::topology::Queue;
use records::Offset;
use records::delivery::{QueueId, QueueState, RecordDeliveryState, StateOperation};
use replication::Partition;

use super::direct::DirectQueue;
use super::key_index::queue_id;
use super::table::Queues;
use crate::groups::GroupError;

/// How long retention gets to delete the records that it has announced, before their queue is
/// opened.
const TRIM_CHECK_DELAY: Duration = Duration::from_secs(1);
/// The time limit for opening a queue. One that takes longer is tried again in the next cycle of
/// retention.
const TRIM_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_TRIM_CHECKS: usize = 16;

/// The names under which an AMQP queue's delivery state is stored, one for each priority level.
/// Each name has an id and the start offset 0. A stream queue stores none.
pub fn progress_names(queue: &Queue) -> impl Iterator<Item = Arc<str>> {
    let level_count = if queue.arguments.is_stream() {
        0
    } else {
        u64::from(queue.arguments.priority_level(u8::MAX)) + 1
    };
    (0..level_count).map(|level| anchored::queue_name(queue.id.wrapping_add(level), 0))
}

impl Queues {
    /// The offsets that the queue `name` has not finished in a partition. `None` unless that queue
    /// is open and loaded on this node.
    pub(crate) fn unfinished_offsets(
        &self,
        name: &str,
        partition: &Partition,
    ) -> Option<log::OffsetSet> {
        let queue = self
            .find_open_queue(name, queue_id(partition))
            .filter(|queue| queue.is_current())?;
        queue.with_machine(|machine| machine.unfinished_ranges().collect())
    }

    /// The offsets of a partition that an AMQP queue is done with, in order, according to its
    /// stored progress. Acknowledgements that are not stored yet are missing.
    #[env::boxed]
    pub async fn done_offsets(
        &self,
        queue: &Queue,
        partition: i32,
    ) -> Result<Vec<Range<Offset>>, GroupError> {
        if queue.arguments.is_stream() {
            // A stream queue stores no progress.
            return Ok(Vec::new());
        }

        let request = [QueueState::empty(QueueId {
            topic: queue.topic.0.into_bytes(),
            partition,
        })];
        // Each priority level has its own progress, and skips the records of the others. So a
        // record is done once it is done in all.
        let mut done_in_all = Vec::from([Offset::ZERO..Offset(i64::MAX)]);
        for name in progress_names(queue) {
            let mut states = self
                .call_coordinator_with_retries(&name, StateOperation::Summarize, &request)
                .await?;
            // Take the leader epoch from the summary. The full state from another broker does not
            // include it.
            let leader_epoch = states
                .first()
                .map(|state| state.leader_epoch)
                .unwrap_or_default();
            // The summary has no ranges. Read them only if records after the start offset are done.
            if states.iter().any(|state| state.done > 0) {
                // An open without a leader epoch only reads the state, and does not fence the
                // queue's leader.
                states = self
                    .call_coordinator_with_retries(&name, StateOperation::Open, &request)
                    .await?;
            }

            let QueueState { start, ranges, .. } = states.pop().unwrap_or_default();
            // After a truncation of the log, only the partition's leader can tell which offsets now
            // belong to new records. It does so when it opens the queue.
            let image = self.node.image();
            let metadata = image
                .topic_by_id(queue.topic)
                .and_then(|topic| topic.partition(partition));
            if metadata.is_some_and(|metadata| {
                metadata.election_state.may_be_truncated_after(leader_epoch)
            }) {
                return Ok(Vec::new());
            }

            let done_ranges = ranges
                .into_iter()
                .filter(|range| range.progress == RecordDeliveryState::Done);
            let done = start
                .map(|start| Offset::ZERO..start)
                .into_iter()
                .chain(done_ranges.map(|range| range.offsets));
            done_in_all = intersect(&done_in_all, done);
        }
        Ok(done_in_all)
    }

    /// Counts the undelivered messages that an AMQP queue loses when the log start offset of its
    /// partition moves. Runs as long as the broker does. It opens the queue for that, because the
    /// queue may have no consumer.
    pub(super) async fn watch_trimmed_partitions(self: Arc<Queues>) {
        loop {
            let partitions = self.delays.drops.take_trimmed_partitions().await;
            // Retention announces a deletion before it happens, so give it time to finish.
            env::clock::sleep(TRIM_CHECK_DELAY).await;
            let checks = partitions.into_iter().map(|partition| {
                let driver = self.clone();
                async move {
                    // After a timeout, the next cycle of retention tries again.
                    _ = env::clock::timeout(
                        TRIM_CHECK_TIMEOUT,
                        driver.count_trimmed_records(partition),
                    )
                    .await;
                }
            });
            let checks = futures_util::stream::iter(Vec::from_iter(checks));
            checks
                .for_each_concurrent(CONCURRENT_TRIM_CHECKS, |check| check)
                .await;
        }
    }

    /// Opens all priority levels of a partition's AMQP queue, and counts the undelivered records
    /// below the log start offset as dropped. `None` if there is no such queue, or it cannot be
    /// opened.
    async fn count_trimmed_records(self: Arc<Queues>, partition: Arc<Partition>) -> Option<()> {
        let queue = self
            .node
            .image()
            .topology()
            .queue_of(partition.id().topic_id)?
            .clone();
        let open = |name| DirectQueue::open(self.clone(), name, &partition);
        let levels = try_join_all(Vec::from_iter(progress_names(&queue).map(open)))
            .await
            .ok()?;
        DirectQueue::skip_deleted(&levels);

        Some(())
    }
}

/// The offsets that are in both sequences of ranges. Each sequence is sorted, and its ranges do not
/// overlap.
fn intersect(
    ranges: &[Range<Offset>],
    others: impl Iterator<Item = Range<Offset>>,
) -> Vec<Range<Offset>> {
    let mut intersection = Vec::new();
    for other in others {
        let first = ranges.partition_point(|range| range.end <= other.start);
        for range in ranges[first..]
            .iter()
            .take_while(|range| range.start < other.end)
        {
            intersection.push(range.start.max(other.start)..range.end.min(other.end));
        }
    }
    intersection
}
