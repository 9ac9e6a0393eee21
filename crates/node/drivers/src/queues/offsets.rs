//! Shows, sets and deletes the start offsets of a group's queues. The group's coordinator does this, because it
//! knows the group's topics and whether it has members.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use metadata::NodeId;
use records::Offset;
use records::delivery::{Progress, QueueId, QueueState, StateError, StateOperation};

use super::table::Queues;
use super::terms::topic_id;
use crate::groups::{GroupError, ShareChange, ShareTopic};
use replicas::TopicRef;
use replicas::offsets::{OffsetAt, find};
use replicas::read::Isolation;

/// The pause while the shard with the state is loading or moving.
const RETRY_AFTER: Duration = Duration::from_millis(20);

type TopicPartition = (Arc<str>, i32);

impl Queues {
    /// The state of queues without its ranges, and how many records of each are not done, if that is known.
    /// `None` selects all queues of the group. Partitions that do not exist are left out.
    #[env::boxed]
    pub async fn describe_queues(
        &self,
        group: &str,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<(QueueState, Option<i64>)>, GroupError> {
        let topics = match self.groups.share_topics(group, ShareChange::None).await {
            Err(GroupError::GroupIdNotFound) => return Ok(Vec::new()),
            other => other?.topics,
        };
        let asked = match queues {
            Some(queues) => queues.into_iter().map(QueueState::of).collect(),
            None => self.queues_of(&topics),
        };
        let states =
            self.queue_state_with_retries(group, StateOperation::Summarize, &asked).await?;
        let log_offsets = self.log_offsets_at_leaders(&states).await;

        // Deleted records do not count as lag. Only the full state, with its ranges, tells how many of the remaining records are done.
        let is_trimmed = |it: &&QueueState| {
            it.done > 0
                && log_offsets.get(&it.id).is_some_and(|offsets| Some(offsets.start) > it.start)
        };
        let trimmed: Vec<_> =
            states.iter().filter(is_trimmed).map(|it| QueueState::of(it.id)).collect();
        let full_states = if trimmed.is_empty() {
            Vec::new()
        } else {
            // An open without a leader epoch only reads the state, and does not fence the queue's leader.
            self.queue_state_with_retries(group, StateOperation::Open, &trimmed).await?
        };
        let with_lag = |state: QueueState| {
            let lag = log_offsets.get(&state.id).zip(state.start).map(|(offsets, start)| {
                let from = start.max(offsets.start);
                let full_state = full_states.iter().find(|it| it.id == state.id);
                (offsets.end
                    - from
                    - full_state.map_or(state.done.into(), |it| done_from(it, from)))
                .max(0)
            });
            (state, lag)
        };
        Ok(states.into_iter().map(with_lag).collect())
    }

    /// Sets the start of queues and forgets their progress. Creates the group if necessary. It must have no
    /// members.
    #[env::boxed]
    pub async fn reset_queues(&self, group: &str, starts: &[QueueState]) -> Result<(), GroupError> {
        let image = self.node.image();
        let topics = starts.iter().filter_map(|queue| {
            let id = queue.id.topic;
            let topic = image.topic_by_id(topic_id(queue.id.topic))?;
            let partitions = i32::try_from(topic.partitions.len()).ok()?;
            Some((id, ShareTopic::new(id, topic.name.clone(), partitions)))
        });

        let topics = topics.collect::<BTreeMap<_, _>>().into_values().collect();
        self.groups.share_topics(group, ShareChange::Add(topics)).await?;
        let reset_count = self.replace_queues(group, StateOperation::Reset, starts).await?.len();
        if reset_count == starts.len() {
            Ok(())
        } else {
            // The broker with the state has not heard of a new topic yet.
            Err(GroupError::CoordinatorNotAvailable)
        }
    }

    /// Removes topics from a group without members. Returns those that the group had.
    pub async fn delete_queues(
        &self,
        group: &str,
        which: impl Fn(&str) -> bool,
    ) -> Result<Vec<ShareTopic>, GroupError> {
        let mut known = self.groups.share_topics(group, ShareChange::None).await?;
        if !known.is_empty {
            return Err(GroupError::NonEmptyGroup);
        }
        known.topics.retain(|topic| which(&topic.name));
        self.replace_queues(group, StateOperation::Delete, &self.queues_of(&known.topics)).await?;
        let ids = known.topics.iter().map(|topic| topic.id).collect();
        self.groups.share_topics(group, ShareChange::Remove(ids)).await?;
        Ok(known.topics)
    }

    /// Deletes an anchored queue.
    pub async fn delete_anchored(&self, name: &str, id: QueueId) -> Result<(), GroupError> {
        self.replace_queues(name, StateOperation::Delete, &[QueueState::of(id)]).await.map(drop)
    }

    /// Deletes the queues of a group that is about to be deleted, if it is a share group.
    pub(crate) async fn delete_all_queues(&self, group: &str) -> Result<(), GroupError> {
        match self.delete_queues(group, |_| true).await {
            Ok(_) | Err(GroupError::GroupIdNotFound | GroupError::InvalidGroupId) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// All partitions that the topics have now.
    fn queues_of(&self, topics: &[ShareTopic]) -> Vec<QueueState> {
        let image = self.node.image();
        let queues = topics.iter().flat_map(|topic| {
            let count = image.topic_by_id(topic_id(topic.id)).map_or(0, |it| it.partitions.len());
            (0..)
                .take(count)
                .map(|partition| QueueState::of(QueueId { topic: topic.id, partition }))
        });
        queues.collect()
    }

    /// Runs an operation on the stored state of queues, and retries until the write timeout while the shard is unavailable. Leaves out
    /// partitions that do not exist.
    pub(super) async fn queue_state_with_retries(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Result<Vec<QueueState>, GroupError> {
        let until = Deadline::after(self.node.config().share_write_timeout);
        loop {
            let outcomes = self.queue_state(group, operation, queues).await.into_iter();
            match outcomes.filter(|it| *it != Err(StateError::UnknownPartition)).collect() {
                Ok(states) => return Ok(states),
                Err(StateError::Invalid) => return Err(GroupError::InvalidRequest),
                Err(_) if until.has_passed() => return Err(GroupError::CoordinatorNotAvailable),
                Err(_) => env::clock::sleep(RETRY_AFTER).await,
            }
        }
    }

    /// The offsets from the log start to the high watermark of each queue's partition. Leaves out those whose leader does not answer.
    async fn log_offsets_at_leaders(
        &self,
        queues: &[QueueState],
    ) -> HashMap<QueueId, Range<Offset>> {
        let image = self.node.image();
        let mut by_leader: BTreeMap<NodeId, (Vec<QueueId>, Vec<TopicPartition>)> = BTreeMap::new();
        for &QueueState { id, .. } in queues {
            if let Some(topic) = image.topic_by_id(topic_id(id.topic))
                && let Some(leader) = topic.partition(id.partition).and_then(|it| it.leader)
            {
                by_leader
                    .entry(leader)
                    .or_default()
                    .extend([(id, (topic.name.clone(), id.partition))]);
            }
        }

        let mut ends = HashMap::new();
        for (leader, (ids, partitions)) in by_leader {
            let request = crate::requests::LogRanges(partitions);
            let found = self
                .node
                .link()
                .call(leader, &request, crate::requests::ANSWER_WITHIN)
                .await
                .unwrap_or_default();
            ends.extend(ids.into_iter().zip(found).filter_map(|(id, end)| Some((id, end?))));
        }
        ends
    }

    /// The range from the log start to the high watermark. `None` unless this node leads the partition.
    pub(crate) fn led_log_range(&self, (topic, number): &TopicPartition) -> Option<Range<Offset>> {
        let partition = self.replicas.topic(TopicRef::Name(topic)).ok()?.partition(*number).ok()?;
        let end = find(&partition, OffsetAt::Latest, Isolation::Uncommitted).ok()?.offset?;
        Some(partition.log_start()..end)
    }
}

/// How many records from an offset on are done.
fn done_from(state: &QueueState, from: Offset) -> i64 {
    let done = state.ranges.iter().filter(|it| it.progress == Progress::Done);
    let below_start = state.start.map_or(0, |start| (start - from).max(0));
    below_start + done.map(|it| (it.offsets.end - it.offsets.start.max(from)).max(0)).sum::<i64>()
}
