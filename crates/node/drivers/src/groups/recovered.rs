//! Rewinds committed offsets that point into records which a recovery has discarded. Also tells whether a share group is older than a
//! recovery.
//!
//! Many clients commit no leader epoch, or do not ask where it ended when they resume (KIP-320). So the shard notes the
//! partition's epoch with each commit, and the coordinator asks before it answers with the offset.

use coordinators::{CommittedOffset, FetchedPartition, FetchedTopic, GroupError, ShareChange};
use metadata::{Image, TopicId};
use records::LeaderEpoch;
use replicas::positions::{LogPosition, Validation};

use super::{Groups, OFFSETS_TOPIC};
use crate::positions::{last_loss, last_state_recovery, shard_of};
use crate::requests::{ANSWER_WITHIN, UsedBefore};

impl Groups {
    /// Lowers each fetched offset to the end of the epoch in which it was committed, if its partition has lost records since.
    /// `is_listed` says that the request names its partitions, as a consumer does that resumes from the answer. Such a request fails
    /// until the leaders have answered, and its corrections are stored. A request for all offsets stores nothing.
    #[env::boxed]
    pub(super) async fn correct(
        &self,
        group: &str,
        mut topics: Vec<FetchedTopic>,
        is_listed: bool,
    ) -> Result<Vec<FetchedTopic>, GroupError> {
        let Groups { coordinator, replicas } = self;
        let image = replicas.node.image();
        let mut doubted = Vec::new();
        for FetchedTopic { topic, partitions, .. } in &topics {
            doubted.extend(partitions.iter().filter_map(|it| doubted_position(&image, topic, it)));
        }
        if doubted.is_empty() {
            return Ok(topics);
        }

        let mut validations = replicas.validate(&doubted).await.into_iter();
        let shard =
            coordinator.shard_of(group).filter(|it| is_listed && !it.partition().lacks_replicas());
        for FetchedTopic { topic, partitions, .. } in &mut topics {
            for fetched in partitions {
                let Some(LogPosition { topic: id, partition: number, .. }) =
                    doubted_position(&image, topic, fetched)
                else {
                    continue;
                };
                let valid = validations.next().and_then(Validation::position);
                let Some(stored) = &mut fetched.offset else { continue };
                let Some(LogPosition { offset: end, .. }) = valid else {
                    if is_listed {
                        return Err(GroupError::CoordinatorLoadInProgress);
                    }
                    continue;
                };

                let corrected = CommittedOffset {
                    offset: end,
                    leader_epoch: if end < stored.offset {
                        LeaderEpoch::NONE
                    } else {
                        stored.leader_epoch
                    },
                    committed_in: last_loss(&image, id, number),
                    ..stored.clone()
                };

                if let Some(shard) = &shard {
                    coordinator.change(shard, |machine, _, _| {
                        machine.correct_offset(group, topic, number, stored, &corrected).into()
                    });
                }
                *stored = corrected;
            }
        }
        Ok(topics)
    }

    /// Whether a share group used a topic before the last recovery of its queue state. Asks the group's coordinator.
    pub(crate) async fn used_before_recovery(
        &self,
        group: &str,
        topic: TopicId,
    ) -> Result<bool, String> {
        let node = &self.replicas.node;
        let image = self.replicas.node.image();
        let recovery = last_state_recovery(&image, group).0;
        if recovery <= 0 {
            return Ok(false);
        }
        let Some(shard) = shard_of(&image, OFFSETS_TOPIC, group) else { return Ok(false) };
        let coordinator = shard.leader.ok_or("the group has no coordinator")?;
        let request = UsedBefore { group: group.to_owned(), topic, recovery };
        node.link()
            .call(coordinator, &request, ANSWER_WITHIN)
            .await
            .map_err(|error| error.to_string())?
    }

    /// Answers [`Groups::used_before_recovery`] on the node that coordinates the group. `recovery` is the leader epoch of the recovery.
    pub(crate) async fn used_before_here(
        &self,
        group: &str,
        topic: TopicId,
        recovery: i32,
    ) -> Result<bool, String> {
        let used = match self.share_topics(group, ShareChange::None).await {
            Err(GroupError::GroupIdNotFound | GroupError::InvalidGroupId) => return Ok(false),
            used => used.map_err(|error| error.to_string())?.topics,
        };
        Ok(used.iter().any(|it| it.id == topic.0.into_bytes() && it.state_recovery.0 < recovery))
    }
}

/// A committed offset as a position, if its partition has lost records since.
fn doubted_position(image: &Image, topic: &str, fetched: &FetchedPartition) -> Option<LogPosition> {
    let stored = fetched.offset.as_ref()?;
    let topic = image.topic(topic)?;
    let safety = &topic.partition(fetched.partition)?.safety;
    let epoch = super::epoch_before_loss(safety, stored.committed_in)?;
    Some(LogPosition {
        topic: topic.id,
        partition: fetched.partition,
        epoch,
        offset: stored.offset,
    })
}
