//! Shows, sets and deletes the start offsets of a group's queues. The group's coordinator does
//! this, because it knows the group's topics and whether it has members.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use metadata::NodeId;
use records::Offset;
use records::delivery::{QueueId, QueueState, RecordDeliveryState, StateError, StateOperation};

use super::common::topic_id;
use super::table::Queues;
use crate::groups::{GroupError, ShareChange, ShareTopic};
use replicas::TopicRef;
use replicas::offsets::{OffsetSpec, find_local_offset};
use replicas::read::Isolation;

/// The pause while the shard with the state is loading or moving.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

type TopicPartition = (Arc<str>, i32);

impl Queues {
    /// Describes a share group's queues (share partitions): the stored state of each without its
    /// ranges, and its lag, if that is known. `None` selects all queues of the group. Partitions
    /// that do not exist are left out.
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
        let request = match queues {
            Some(queues) => queues.into_iter().map(QueueState::empty).collect(),
            None => self.all_queues_of(&topics),
        };
        let states = self
            .call_coordinator_with_retries(group, StateOperation::Summarize, &request)
            .await?;
        let log_offsets = self.fetch_log_ranges(&states).await;

        // Deleted records do not count as lag. Only the full state, with its ranges, tells how many
        // of the remaining records are done.
        let is_trimmed = |state: &&QueueState| {
            state.done > 0
                && log_offsets
                    .get(&state.id)
                    .is_some_and(|offsets| Some(offsets.start) > state.start)
        };
        let trimmed: Vec<_> = states
            .iter()
            .filter(is_trimmed)
            .map(|state| QueueState::empty(state.id))
            .collect();
        let full_states = if trimmed.is_empty() {
            Vec::new()
        } else {
            // An open without a leader epoch only reads the state, and does not fence the queue's
            // leader.
            self.call_coordinator_with_retries(group, StateOperation::Open, &trimmed)
                .await?
        };
        let with_lag = |state: QueueState| {
            let lag = log_offsets
                .get(&state.id)
                .zip(state.start)
                .map(|(offsets, start)| {
                    let from = start.max(offsets.start);
                    let full_state = full_states.iter().find(|full| full.id == state.id);
                    let done =
                        full_state.map_or(state.done.into(), |full| count_done_from(full, from));
                    (offsets.end - from - done).max(0)
                });
            (state, lag)
        };
        Ok(states.into_iter().map(with_lag).collect())
    }

    /// Sets the start offsets of a share group's queues (share partitions) to those in `starts`,
    /// and forgets their progress. Creates the group if necessary. It must have no members.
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
        self.groups
            .share_topics(group, ShareChange::Add(topics))
            .await?;
        let reset_count = self
            .overwrite_queue_state(group, StateOperation::Reset, starts)
            .await?
            .len();
        if reset_count == starts.len() {
            Ok(())
        } else {
            // The broker with the state has not heard of a new topic yet.
            Err(GroupError::CoordinatorNotAvailable)
        }
    }

    /// Deletes a share group's progress in the topics that `is_selected` accepts, and removes them
    /// from the group. Returns those topics. Fails if the group has members.
    pub async fn delete_queues(
        &self,
        group: &str,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Vec<ShareTopic>, GroupError> {
        let mut group_topics = self.groups.share_topics(group, ShareChange::None).await?;
        if !group_topics.is_empty {
            return Err(GroupError::NonEmptyGroup);
        }
        group_topics.topics.retain(|topic| is_selected(&topic.name));
        self.overwrite_queue_state(
            group,
            StateOperation::Delete,
            &self.all_queues_of(&group_topics.topics),
        )
        .await?;
        let ids = group_topics.topics.iter().map(|topic| topic.id).collect();
        self.groups
            .share_topics(group, ShareChange::Remove(ids))
            .await?;
        Ok(group_topics.topics)
    }

    /// Deletes the stored progress of a queue that belongs to no group, such as that of an AMQP
    /// queue or an MQTT shared subscription.
    pub async fn delete_anchored(&self, name: &str, id: QueueId) -> Result<(), GroupError> {
        self.overwrite_queue_state(name, StateOperation::Delete, &[QueueState::empty(id)])
            .await
            .map(drop)
    }

    /// Deletes the queues of a group that is about to be deleted, if it is a share group.
    pub(crate) async fn delete_all_queues(&self, group: &str) -> Result<(), GroupError> {
        match self.delete_queues(group, |_| true).await {
            Ok(_) | Err(GroupError::GroupIdNotFound | GroupError::InvalidGroupId) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// An empty state for the queue (share partition) of each partition that the topics have now,
    /// as a request names them.
    fn all_queues_of(&self, topics: &[ShareTopic]) -> Vec<QueueState> {
        let image = self.node.image();
        let queues = topics.iter().flat_map(|topic| {
            let count = image
                .topic_by_id(topic_id(topic.id))
                .map_or(0, |topic| topic.partitions.len());
            (0..).take(count).map(|partition| {
                QueueState::empty(QueueId {
                    topic: topic.id,
                    partition,
                })
            })
        });
        queues.collect()
    }

    /// Runs an operation on the stored state of a group's queues (share partitions), and retries
    /// until the write timeout while their coordinator is unavailable. Leaves out partitions that
    /// do not exist.
    pub(super) async fn call_coordinator_with_retries(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Result<Vec<QueueState>, GroupError> {
        let deadline = Deadline::after(self.node.config().share_write_timeout);
        loop {
            let outcomes = self
                .call_coordinator(group, operation, queues)
                .await
                .into_iter();
            match outcomes
                .filter(|outcome| *outcome != Err(StateError::UnknownPartition))
                .collect()
            {
                Ok(states) => return Ok(states),
                Err(StateError::Invalid) => return Err(GroupError::InvalidRequest),
                Err(_) if deadline.has_passed() => return Err(GroupError::CoordinatorNotAvailable),
                Err(_) => env::clock::sleep(RETRY_BACKOFF).await,
            }
        }
    }

    /// Asks the leaders for the offsets from the log start to the high watermark of each queue's
    /// partition. Leaves out those whose leader does not respond.
    async fn fetch_log_ranges(&self, queues: &[QueueState]) -> HashMap<QueueId, Range<Offset>> {
        let image = self.node.image();
        let mut by_leader: BTreeMap<NodeId, (Vec<QueueId>, Vec<TopicPartition>)> = BTreeMap::new();
        for &QueueState { id, .. } in queues {
            if let Some(topic) = image.topic_by_id(topic_id(id.topic))
                && let Some(leader) = topic
                    .partition(id.partition)
                    .and_then(|partition| partition.leader)
            {
                let (ids, partitions) = by_leader.entry(leader).or_default();
                ids.push(id);
                partitions.push((topic.name.clone(), id.partition));
            }
        }

        let mut log_ranges = HashMap::new();
        for (leader, (ids, partitions)) in by_leader {
            let request = crate::requests::LogRanges(partitions);
            let response = self
                .node
                .link()
                .call(leader, &request, crate::requests::NODE_TIMEOUT)
                .await
                .unwrap_or_default();
            log_ranges.extend(
                ids.into_iter()
                    .zip(response)
                    .filter_map(|(id, range)| Some((id, range?))),
            );
        }
        log_ranges
    }

    /// The range from the log start to the high watermark. `None` unless this node leads the
    /// partition.
    pub(crate) fn leader_log_range(
        &self,
        (topic, index): &TopicPartition,
    ) -> Option<Range<Offset>> {
        let partition = self
            .replicas
            .topic(TopicRef::Name(topic))
            .ok()?
            .leader_partition(*index)
            .ok()?;
        let end = find_local_offset(&partition, OffsetSpec::Latest, Isolation::Uncommitted)
            .ok()?
            .offset?;
        Some(partition.log_start()..end)
    }
}

/// Counts the records from an offset on that are done in a queue's stored state.
fn count_done_from(state: &QueueState, from: Offset) -> i64 {
    let done = state
        .ranges
        .iter()
        .filter(|range| range.progress == RecordDeliveryState::Done);
    let below_start = state.start.map_or(0, |start| (start - from).max(0));
    below_start
        + done
            .map(|range| (range.offsets.end - range.offsets.start.max(from)).max(0))
            .sum::<i64>()
}
