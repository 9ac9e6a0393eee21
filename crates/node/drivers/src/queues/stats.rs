//! Counts the records of queues by their state, for operators. Only the leader of a partition knows
//! which records consumers hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::{InFlightSnapshot, SharePartition, anchored};
use env::JoinSet;
use records::Offset;
use records::delivery::{QueueId, QueueState, StateOperation};
use serde::{Deserialize, Serialize};

use super::common::ConsumerStyle;
use super::table::Queues;
use crate::groups::GroupError;
use crate::requests::TopicPartition;
use replicas::TopicRef;
use replicas::topics::SHARE_STATE_TOPIC;

const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that one node reads from logs with delayed records for one request.
const READ_BYTES_MAX: usize = 64 << 20;

/// The records of one queue that are not done.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct QueueStats {
    /// Records that wait for a consumer.
    pub ready: i64,
    /// Records that a consumer holds.
    pub acquired: i64,
    /// Records that wait for their next delivery attempt.
    pub retrying: i64,
    /// Records that are not due yet.
    pub delayed: i64,
    /// Whether `ready` may be too high, and `delayed` too low.
    pub is_estimate: bool,
}

/// Counts the records of queues at their leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountQueues {
    pub(crate) group: String,
    /// Each queue with its stored start offset and its lag.
    pub(crate) queues: Vec<(TopicPartition, i64, i64)>,
}

link::request!(CountQueues, "queues.count", Read, Data => Vec<(TopicPartition, QueueStats)>);

impl Queues {
    /// Describes the unfinished records of a queue (a share partition) from an offset on, in at
    /// most `ranges_max` ranges. `None` unless the queue is open on this node.
    #[must_use]
    pub fn describe_open_queue(
        &self,
        name: &str,
        id: QueueId,
        from: Offset,
        ranges_max: usize,
    ) -> Option<InFlightSnapshot> {
        let queue = self.find_open_queue(name, id)?;
        queue.advance_to_pass(&self.queue_config(name, ConsumerStyle::Leases));
        queue.with_machine(|machine| machine.describe_in_flight(from, ranges_max))
    }

    /// Describes the unfinished records of a queue (a share partition) from an offset on, in at
    /// most `ranges_max` ranges, for operators. If the queue is not open on this node, reads its
    /// stored state without opening it.
    ///
    /// Returns `None` if the queue has no start offset yet.
    #[env::boxed]
    pub async fn describe_in_flight(
        &self,
        name: &str,
        id: QueueId,
        from: Offset,
        ranges_max: usize,
    ) -> Result<Option<InFlightSnapshot>, GroupError> {
        if let snapshot @ Some(_) = self.describe_open_queue(name, id, from, ranges_max) {
            // The open queue is newer than its stored state.
            return Ok(snapshot);
        }

        let request = [QueueState::empty(id)];
        let mut state = None;
        // The request would create the state topic, which a look at a queue should not.
        if self.node.image().topic(SHARE_STATE_TOPIC).is_some() {
            state = self
                .call_coordinator_with_retries(name, StateOperation::Summarize, &request)
                .await?
                .pop();
        }
        if state.as_ref().is_some_and(|state| state.start.is_some()) {
            // An open without a leader epoch only reads the state, and does not fence the queue's
            // leader.
            state = self
                .call_coordinator_with_retries(name, StateOperation::Open, &request)
                .await?
                .pop();
        }

        let QueueState { start, ranges, .. } = state.unwrap_or_default();
        let now = self.node.env.clock.monotonic();
        let config = self.queue_config(name, ConsumerStyle::Batches);
        let restore = |start| {
            SharePartition::restore(start, &ranges, now, &config)
                .describe_in_flight(from, ranges_max)
        };
        // The name of an AMQP queue or an MQTT shared subscription contains its first start offset.
        Ok(start.or(anchored::start_offset_of(name)).map(restore))
    }

    /// Asks the partition leaders to count the records of a group's queues (share partitions) by
    /// delivery state. Each queue comes with its stored start offset and its lag. Leaves out the
    /// queues whose leader does not respond.
    pub async fn count_queues(
        self: &Arc<Queues>,
        group: &str,
        queues: Vec<(TopicPartition, (Offset, i64))>,
    ) -> BTreeMap<TopicPartition, QueueStats> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (topic_partition, (start, lag)) in queues {
            let (topic, index) = &topic_partition;
            if let Some(leader) = image
                .topic(topic)
                .and_then(|topic| topic.partition(*index)?.leader)
            {
                by_leader
                    .entry(leader)
                    .or_default()
                    .push((topic_partition, start.0, lag));
            }
        }

        let mut calls = JoinSet::new();
        for (leader, queues) in by_leader {
            let driver = self.clone();
            let request = CountQueues {
                group: group.to_owned(),
                queues,
            };
            calls.spawn(async move {
                driver
                    .node
                    .link()
                    .call(leader, &request, COUNT_TIMEOUT)
                    .await
                    .unwrap_or_default()
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// Serves a request to count the unfinished records of a group's queues (share partitions), on
    /// a thread that may read the disk. Leaves out the queues whose partitions this node does not
    /// lead.
    #[env::boxed]
    pub(crate) async fn count_leader_queues(
        self: Arc<Queues>,
        request: CountQueues,
    ) -> Vec<(TopicPartition, QueueStats)> {
        let driver = self.clone();
        let counting = self.replicas.cold_reads.run(move || {
            let mut bytes_left = READ_BYTES_MAX;
            let count = |(topic_partition, start, lag)| {
                let stats = driver.count_queue(
                    &request.group,
                    &topic_partition,
                    Offset(start),
                    lag,
                    &mut bytes_left,
                )?;
                Some((topic_partition, stats))
            };
            request.queues.into_iter().filter_map(count).collect()
        });
        counting.await.unwrap_or_default()
    }

    /// Counts the records of one queue (a share partition) by delivery state, if this node leads
    /// its partition. `start` and `lag` come from its stored state, and are used if the queue is
    /// not open.
    ///
    /// Reads at most `bytes_left` of the log to find delayed records, which are hidden from
    /// consumers.
    fn count_queue(
        &self,
        group: &str,
        topic_partition: &TopicPartition,
        start: Offset,
        lag: i64,
        bytes_left: &mut usize,
    ) -> Option<QueueStats> {
        let (name, index) = topic_partition;
        let topic = self.replicas.topic(TopicRef::Name(name)).ok()?;
        let partition = topic
            .leader_partition(*index)
            .ok()
            .filter(|partition| partition.is_leader())?;
        let queue = self.find_open_queue(
            group,
            QueueId {
                topic: topic.id.0.into_bytes(),
                partition: *index,
            },
        );

        // An open queue counts the records below its end itself. The rest is counted in the log.
        let log_start = partition.log_start();
        let in_flight = queue.and_then(|queue| {
            queue.with_machine(|machine| (machine.end_offset(), machine.count_in_flight(log_start)))
        });
        let end = partition.high_watermark();
        let from = in_flight
            .map_or(start, |(queue_end, _)| queue_end)
            .max(log_start)
            .min(end);
        let hidden = self.delays.count_hidden(&partition, from..end, bytes_left);
        let visible = end - from - hidden.hidden_offsets;

        let stats = QueueStats {
            delayed: hidden.waiting,
            is_estimate: hidden.is_partial,
            ..QueueStats::default()
        };
        Some(match in_flight {
            Some((_, counts)) => QueueStats {
                ready: visible + counts.ready,
                acquired: counts.acquired,
                retrying: counts.waiting,
                ..stats
            },
            // The queue is not open. Its stored state does not tell which of the finished records
            // were hidden, so this may be an estimate.
            None => QueueStats {
                ready: visible.min(lag),
                is_estimate: hidden.is_partial || (hidden.hidden_offsets > 0 && lag < end - from),
                ..stats
            },
        })
    }
}
