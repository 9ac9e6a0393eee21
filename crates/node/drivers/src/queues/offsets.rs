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

type Place = (Arc<str>, i32);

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
        let states = self.insist(group, StateOperation::Summarize, &asked).await?;
        let held = self.held_by_leaders(&states).await;

        // Deleted records are no lag. Only the ranges tell how many of the others are done.
        let is_trimmed = |it: &&QueueState| {
            it.done > 0 && held.get(&it.id).is_some_and(|held| Some(held.start) > it.start)
        };
        let trimmed: Vec<_> =
            states.iter().filter(is_trimmed).map(|it| QueueState::of(it.id)).collect();
        let whole = match trimmed.is_empty() {
            true => Vec::new(),
            // Without an epoch, this fences nobody.
            false => self.insist(group, StateOperation::Open, &trimmed).await?,
        };
        let with_lag = |state: QueueState| {
            let lag = held.get(&state.id).zip(state.start).map(|(held, start)| {
                let from = start.max(held.start);
                let whole = whole.iter().find(|it| it.id == state.id);
                (held.end - from - whole.map_or(state.done.into(), |it| done_from(it, from))).max(0)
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
        match self.replace_queues(group, StateOperation::Reset, starts).await?.len() == starts.len()
        {
            true => Ok(()),
            // The broker with the state has not heard of a new topic yet.
            false => Err(GroupError::CoordinatorNotAvailable),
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

    /// Repeats an operation for a while. Leaves out partitions that do not exist.
    pub(super) async fn insist(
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

    /// From the log start to the high watermark, for the partitions whose leaders answer.
    async fn held_by_leaders(&self, queues: &[QueueState]) -> HashMap<QueueId, Range<Offset>> {
        let image = self.node.image();
        let mut by_leader: BTreeMap<NodeId, (Vec<QueueId>, Vec<Place>)> = BTreeMap::new();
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

        let here = |(topic, number): &Place| {
            let partition =
                self.replicas.topic(TopicRef::Name(topic)).ok()?.partition(*number).ok()?;
            Some(
                partition.log_start()
                    ..find(&partition, OffsetAt::Latest, Isolation::Uncommitted).ok()?.offset?,
            )
        };

        let mut ends = HashMap::new();
        for (leader, (ids, places)) in by_leader {
            let found = match leader == self.node.id {
                true => places.iter().map(here).collect(),
                false => {
                    self.replicas.peers.held_offsets(leader, &places).await.unwrap_or_default()
                }
            };
            ends.extend(ids.into_iter().zip(found).filter_map(|(id, end)| Some((id, end?))));
        }
        ends
    }
}

/// How many records from an offset on are done.
fn done_from(state: &QueueState, from: Offset) -> i64 {
    let done = state.ranges.iter().filter(|it| it.progress == Progress::Done);
    let below_start = state.start.map_or(0, |start| (start - from).max(0));
    below_start + done.map(|it| (it.offsets.end - it.offsets.start.max(from)).max(0)).sum::<i64>()
}
