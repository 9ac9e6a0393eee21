//! Counts the records of queues by their state, for operators. Only the leader of a partition knows which records consumers hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::{Queue, QueueExcerpt, anchored};
use env::JoinSet;
use records::Offset;
use records::delivery::{QueueId, QueueState, StateOperation};
use serde::{Deserialize, Serialize};

use super::table::Queues;
use super::terms::ConsumerStyle;
use crate::groups::GroupError;
use crate::requests::TopicPartition;
use replicas::TopicRef;
use replicas::topics::SHARE_STATE_TOPIC;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The most bytes that one node reads from logs with delayed records, to answer one question.
const READ_BYTES_MAX: usize = 64 << 20;

/// The records of one queue that are not done.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Census {
    /// Records that wait for a consumer.
    pub ready: i64,
    /// Records that a consumer holds.
    pub held: i64,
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

link::request!(CountQueues, "queues.count", Read, Data => Vec<(TopicPartition, Census)>);

impl Queues {
    /// [`Queue::excerpt`] of a queue whose partition this node leads, if it is open.
    #[must_use]
    pub fn open_excerpt(
        &self,
        name: &str,
        id: QueueId,
        from: Offset,
        runs: usize,
    ) -> Option<QueueExcerpt> {
        self.find(name, id)?.look(|it| it.excerpt(from, runs))
    }

    /// [`Queue::excerpt`] of any queue. Reads the stored state of a queue that is not open, without opening it.
    /// `None` if the queue has no start yet.
    #[env::boxed]
    pub async fn excerpt(
        &self,
        name: &str,
        id: QueueId,
        from: Offset,
        runs: usize,
    ) -> Result<Option<QueueExcerpt>, GroupError> {
        if let open @ Some(_) = self.open_excerpt(name, id, from, runs) {
            return Ok(open);
        }

        let asked = [QueueState::of(id)];
        let mut state = None;
        if self.node.image().topic(SHARE_STATE_TOPIC).is_some() {
            state =
                self.queue_state_with_retries(name, StateOperation::Summarize, &asked).await?.pop();
        }
        if state.as_ref().is_some_and(|it| it.start.is_some()) {
            // An open without a leader epoch only reads the state, and does not fence the queue's leader.
            state = self.queue_state_with_retries(name, StateOperation::Open, &asked).await?.pop();
        }

        let QueueState { start, ranges, .. } = state.unwrap_or_default();
        let now = self.node.env.clock.monotonic();
        let rules = self.queue_rules(name, ConsumerStyle::Batches);
        let restore = |start| Queue::restore(start, &ranges, now, &rules).excerpt(from, runs);
        Ok(start.or(anchored::start_of(name)).map(restore))
    }

    /// Asks the partitions' leaders to count the records of a group's queues. Each queue comes with its stored start offset and its
    /// lag. Leaves out the queues whose leader does not answer.
    pub async fn count_queues(
        self: &Arc<Queues>,
        group: &str,
        queues: Vec<(TopicPartition, (Offset, i64))>,
    ) -> BTreeMap<TopicPartition, Census> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (topic_partition, (start, lag)) in queues {
            let (topic, number) = &topic_partition;
            if let Some(leader) = image.topic(topic).and_then(|it| it.partition(*number)?.leader) {
                by_leader.entry(leader).or_default().push((topic_partition, start.0, lag));
            }
        }

        let mut asking = JoinSet::new();
        for (leader, queues) in by_leader {
            let driver = self.clone();
            let uncounted = CountQueues { group: group.to_owned(), queues };
            asking.spawn(async move {
                driver.node.link().call(leader, &uncounted, ANSWER_WITHIN).await.unwrap_or_default()
            });
        }
        asking.join_all().await.into_iter().flatten().collect()
    }

    /// Counts the unfinished records in each queue that any node has asked about. Leaves out the queues whose partitions this node does not lead.
    #[env::boxed]
    pub(crate) async fn count_led_queues(
        self: Arc<Queues>,
        asked: CountQueues,
    ) -> Vec<(TopicPartition, Census)> {
        let driver = self.clone();
        let counting = self.replicas.cold_reads.run(move || {
            let mut bytes_left = READ_BYTES_MAX;
            let count = |(topic_partition, start, lag)| {
                let census = driver.census(
                    &asked.group,
                    &topic_partition,
                    Offset(start),
                    lag,
                    &mut bytes_left,
                )?;
                Some((topic_partition, census))
            };
            asked.queues.into_iter().filter_map(count).collect()
        });
        counting.await.unwrap_or_default()
    }

    /// Counts one queue, if this node leads its partition. Reads at most `bytes_left` of the log to find hidden records.
    fn census(
        &self,
        group: &str,
        topic_partition: &TopicPartition,
        start: Offset,
        lag: i64,
        bytes_left: &mut usize,
    ) -> Option<Census> {
        let (name, number) = topic_partition;
        let topic = self.replicas.topic(TopicRef::Name(name)).ok()?;
        let partition = topic.partition(*number).ok().filter(|it| it.is_leader())?;
        let queue =
            self.find(group, QueueId { topic: topic.id.0.into_bytes(), partition: *number });

        // An open queue counts the records below its end itself. The rest is counted in the log.
        let log_start = partition.log_start();
        let counted =
            queue.and_then(|queue| queue.look(|machine| (machine.end(), machine.tally(log_start))));
        let end = partition.high_watermark();
        let from = counted.map_or(start, |(queue_end, _)| queue_end).max(log_start).min(end);
        let hidden = self.delays.count(&partition, from..end, bytes_left);
        let visible = end - from - hidden.offsets;

        let census =
            Census { delayed: hidden.waiting, is_estimate: hidden.is_partial, ..Census::default() };
        Some(match counted {
            Some((_, tally)) => Census {
                ready: visible + tally.ready,
                held: tally.held,
                retrying: tally.waiting,
                ..census
            },
            // The queue is not open. Its stored state does not tell which of the finished records were hidden, so this may be an
            // estimate.
            None => Census {
                ready: visible.min(lag),
                is_estimate: hidden.is_partial || (hidden.offsets > 0 && lag < end - from),
                ..census
            },
        })
    }
}
