//! Rewinds committed offsets that point into records which a recovery has discarded. Also tells
//! whether a share group is older than a recovery.
//!
//! Many clients commit no leader epoch, or do not ask where it ended when they resume (KIP-320). So
//! the shard stores the partition's epoch with each commit, and the coordinator asks before it
//! returns the offset.

use coordinators::{CommittedOffset, FetchedPartition, FetchedTopic, GroupError, ShareChange};
use metadata::{Image, TopicId};
use records::LeaderEpoch;
use replicas::positions::{LogPosition, PositionValidation};

use super::{FetchScope, Groups, OFFSETS_TOPIC};
use crate::elections::{coordinator_partition, last_truncation_epoch, share_state_election_epoch};
use crate::requests::{NODE_TIMEOUT, UsedBeforeRecovery};

impl Groups {
    /// Corrects the response to an OffsetFetch after an unclean election. If a partition has lost
    /// records since an offset was committed, lowers the offset to the end of the leader epoch of
    /// that commit.
    ///
    /// A request that names its partitions comes from a consumer that will resume there. It fails
    /// with a retriable error until the leaders have responded, and its corrections are stored. A
    /// request for all offsets stores nothing.
    #[env::boxed]
    pub(super) async fn rewind_truncated_offsets(
        &self,
        group: &str,
        mut topics: Vec<FetchedTopic>,
        scope: FetchScope,
    ) -> Result<Vec<FetchedTopic>, GroupError> {
        let Groups {
            coordinator,
            replicas,
        } = self;
        let image = replicas.node.image();
        let mut suspect_positions = Vec::new();
        for FetchedTopic {
            topic, partitions, ..
        } in &topics
        {
            suspect_positions.extend(
                partitions
                    .iter()
                    .filter_map(|fetched| position_to_validate(&image, topic, fetched)),
            );
        }
        if suspect_positions.is_empty() {
            return Ok(topics);
        }

        let mut validations = replicas.validate(&suspect_positions).await.into_iter();
        let is_for_consumer = scope == FetchScope::NamedPartitions;
        // With too few replicas, storing a correction would fail and force a reload of the groups.
        let shard = coordinator
            .shard_of(group)
            .filter(|shard| is_for_consumer && !shard.partition().is_under_min_isr());
        for FetchedTopic {
            topic, partitions, ..
        } in &mut topics
        {
            for fetched in partitions {
                let Some(LogPosition {
                    topic: topic_id,
                    partition: index,
                    ..
                }) = position_to_validate(&image, topic, fetched)
                else {
                    continue;
                };
                // `validations` has one entry for each suspect offset, in the same order.
                let valid_position = validations.next().and_then(PositionValidation::position);
                let Some(stored) = &mut fetched.offset else {
                    continue;
                };
                let Some(LogPosition {
                    offset: valid_offset,
                    ..
                }) = valid_position
                else {
                    if is_for_consumer {
                        return Err(GroupError::CoordinatorLoadInProgress);
                    }
                    continue;
                };

                let corrected = CommittedOffset {
                    offset: valid_offset,
                    // The stored leader epoch is that of the last record read, so it does not fit a
                    // lowered offset.
                    leader_epoch: if valid_offset < stored.offset {
                        LeaderEpoch::NONE
                    } else {
                        stored.leader_epoch
                    },
                    // The offset is valid as of this epoch, so it need not be validated again.
                    commit_leader_epoch: last_truncation_epoch(&image, topic_id, index),
                    ..stored.clone()
                };

                if let Some(shard) = &shard {
                    coordinator.update_machine(shard, |machine, _, _| {
                        machine
                            .correct_offset(group, topic, index, stored, &corrected)
                            .into()
                    });
                }
                *stored = corrected;
            }
        }
        Ok(topics)
    }

    /// Whether a share group already used a topic before the last unclean election of its partition
    /// of `__share_group_state`, which may have lost its progress. Asks the group's coordinator.
    pub(crate) async fn used_before_recovery(
        &self,
        group: &str,
        topic: TopicId,
    ) -> Result<bool, String> {
        let node = &self.replicas.node;
        let image = self.replicas.node.image();
        let recovery_epoch = share_state_election_epoch(&image, group).0;
        // Epoch zero means that there was no unclean election.
        if recovery_epoch <= 0 {
            return Ok(false);
        }
        let Some(offsets_partition) = coordinator_partition(&image, OFFSETS_TOPIC, group) else {
            return Ok(false);
        };
        let coordinator = offsets_partition
            .leader
            .ok_or("the group has no coordinator")?;
        let request = UsedBeforeRecovery {
            group: group.to_owned(),
            topic,
            recovery_epoch,
        };
        node.link()
            .call(coordinator, &request, NODE_TIMEOUT)
            .await
            .map_err(|error| error.to_string())?
    }

    /// Whether a share group that this node coordinates already used a topic before the unclean
    /// election in `__share_group_state` that began the leader epoch `recovery_epoch`.
    pub(crate) async fn used_before_recovery_locally(
        &self,
        group: &str,
        topic: TopicId,
        recovery_epoch: i32,
    ) -> Result<bool, String> {
        let used_topics = match self.share_topics(group, ShareChange::None).await {
            Err(GroupError::GroupIdNotFound | GroupError::InvalidGroupId) => return Ok(false),
            result => result.map_err(|error| error.to_string())?.topics,
        };
        // The group has stored the epoch of the last such election at the time when it began to use
        // the topic.
        Ok(used_topics.iter().any(|used_topic| {
            used_topic.id == topic.0.into_bytes()
                && used_topic.state_recovery_epoch.0 < recovery_epoch
        }))
    }
}

/// Returns a committed offset with the leader epoch of its commit, if its partition has lost
/// records since. The partition's leader then has to validate it.
fn position_to_validate(
    image: &Image,
    topic: &str,
    fetched: &FetchedPartition,
) -> Option<LogPosition> {
    let stored = fetched.offset.as_ref()?;
    let topic = image.topic(topic)?;
    let safety = &topic.partition(fetched.partition)?.election_state;
    let epoch = super::commit_epoch_if_truncated(safety, stored.commit_leader_epoch)?;
    Some(LogPosition {
        topic: topic.id,
        partition: fetched.partition,
        epoch,
        offset: stored.offset,
    })
}
