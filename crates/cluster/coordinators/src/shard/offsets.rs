//! Requests about offsets, and their expiry.
//!
//! Offsets expire as in Kafka (KIP-211), after the retention time:
//! - in a group that lost its last member, counted from then;
//! - in a stable group, offsets of topics that it no longer reads, counted from the commit;
//! - in a group that never had members, counted from the commit;
//! - in an empty managed group, counted from the commit or from when it became empty, whichever is
//!   later.
//!
//! Commits of versions 2 to 4 may set their own retention time.

use super::GroupShard;
use crate::config::GroupConfig;
use crate::effects::Effects;
use crate::effects::record::records_size;
use crate::error::GroupError;
use crate::group::Group;
use crate::group::context::Context;
use crate::group::state::GroupState;
use crate::limits;
use crate::managed::kind::GroupType;
use crate::offsets::{offset_record, offset_tombstone, topic_ids_differ};
use crate::reply::{CommittedOffset, FetchedPartition, FetchedTopic, PartitionResult, TopicResult};
use crate::request::{
    CommitOffsets, CommitPartition, DeleteOffsets, FetchOffsets, commit_error_results,
};
use crate::timers::TimerKey;
use records::{LeaderEpoch, ProducerId, Timestamp};
use std::sync::Arc;
use std::time::Duration;

impl GroupShard {
    /// Commits offsets, and returns an outcome for each partition. Rejects the whole request if the
    /// sender may not commit or if a limit is exceeded. Creates the group for a consumer that does
    /// not join.
    pub(super) fn commit(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        request: &CommitOffsets,
        effects: &mut Effects,
    ) -> Vec<TopicResult> {
        if let Err(error) = self.validate_commit(now, wall_time, request, effects) {
            return commit_error_results(request, error);
        }

        let group_id = request.group_id.as_str();
        let existing = self.groups.get(group_id);
        let expire_timestamp = request.retention_ms.map(|ms| wall_time.plus_ms(ms));
        let mut commits = Vec::new();
        let topics = self.cluster.topics();

        let mut results = Vec::with_capacity(request.topics.len());
        let mut bytes = 0;
        let mut added_count = 0;
        for topic in &request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in &topic.partitions {
                let partition = requested.partition;
                if is_too_long(&requested.metadata, self.config.metadata_bytes_max) {
                    let error = Some(GroupError::OffsetMetadataTooLarge);
                    partitions.push(PartitionResult { partition, error });
                    continue;
                }

                let mut offset =
                    to_committed_offset(requested, topic.topic_id, wall_time, expire_timestamp);
                // Store the partition's leader epoch, to tell later whether an unclean election
                // came after the commit. A repeated commit keeps the first epoch, because its
                // consumer has read nothing since and may have missed such an election.
                let previous =
                    existing.and_then(|group| group.offsets.get(&topic.topic, partition));
                offset.commit_leader_epoch = previous
                    .filter(|stored| {
                        (stored.offset, stored.topic_id) == (offset.offset, offset.topic_id)
                    })
                    .map(|stored| stored.commit_leader_epoch)
                    .or_else(|| topics.leader_epoch(&topic.topic, partition))
                    .unwrap_or(LeaderEpoch::NONE);

                let record = offset_record(group_id, &topic.topic, partition, &offset);
                bytes += records_size(std::slice::from_ref(&record));
                let is_new = request.transaction.is_some()
                    || existing
                        .is_none_or(|group| !group.offsets.contains(&topic.topic, partition));
                added_count += usize::from(is_new);
                commits.push((topic.topic.as_str(), partition, offset));
                effects.records.push(record);
                partitions.push(PartitionResult {
                    partition,
                    error: None,
                });
            }

            let topic_id = topic.topic_id;
            let topic = topic.topic.clone();
            results.push(TopicResult {
                topic,
                topic_id,
                partitions,
            });
        }

        if bytes > self.config.records_bytes_max
            || !self.has_capacity_for_offsets(group_id, added_count)
            || (existing.is_none() && !self.has_capacity_for_group(group_id))
        {
            effects.records.clear();
            return commit_error_results(request, GroupError::InvalidCommitOffsetSize);
        }

        if commits.is_empty() {
            return results;
        }
        if existing.is_none() {
            // A simple consumer: its group consists of offsets only.
            self.add_group(now, Group::new(group_id.into(), wall_time));
        }

        effects.transaction = request.transaction;
        let producer = request.transaction.map(|(producer, _)| producer);
        for (topic, partition, offset) in commits {
            self.set_offset(group_id, topic, partition, offset, producer);
        }
        results
    }

    /// Stores an offset of an existing group: at once, or when the producer's transaction is
    /// committed.
    pub(super) fn set_offset(
        &mut self,
        group_id: &str,
        topic: &str,
        partition: i32,
        offset: CommittedOffset,
        producer: Option<ProducerId>,
    ) {
        let Some(group) = self.groups.get_mut(group_id) else {
            return;
        };
        match producer {
            Some(producer) => {
                let group_partition = (Arc::clone(&group.id), topic.into(), partition);
                self.pending_offsets.add(producer, group_partition, offset);
            }
            None => {
                self.offset_count += usize::from(group.offsets.set(topic, partition, offset));
                // This commit supersedes the earlier ones of transactions that are still open.
                self.pending_offsets.invalidate(group_id, topic, partition);
            }
        }
    }

    /// Replaces the committed offset `outdated` with `corrected`, because its partition has lost
    /// records in an unclean election. Does nothing if the group has committed another offset
    /// since, or an open transaction has one for the partition.
    pub fn correct_offset(
        &mut self,
        group_id: &str,
        topic: &str,
        partition: i32,
        outdated: &CommittedOffset,
        corrected: &CommittedOffset,
    ) -> Effects {
        let mut effects = Effects::default();
        // A replay would let this record win over the earlier one of an open transaction.
        if !self.pending_offsets.contains(group_id, topic, partition)
            && let Some(group) = self.groups.get_mut(group_id)
            && group.offsets.get(topic, partition) == Some(outdated)
        {
            effects
                .records
                .push(offset_record(group_id, topic, partition, corrected));
            group.offsets.set(topic, partition, corrected.clone());
        }
        effects
    }

    /// Applies a transaction marker in this shard's partition: the producer's pending offsets take
    /// effect or are dropped.
    pub fn end_transaction(&mut self, producer: ProducerId, is_committed: bool) {
        for ((group_id, topic, partition), offset) in
            self.pending_offsets.end_transaction(producer, is_committed)
        {
            if let Some(group) = self.groups.get_mut(&group_id) {
                self.offset_count += usize::from(group.offsets.set(&topic, partition, offset));
            }
        }
    }

    /// Checks that the sender may commit for the group. For a group that does not exist, only a
    /// commit without a generation is accepted.
    fn validate_commit(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        request: &CommitOffsets,
        effects: &mut Effects,
    ) -> Result<(), GroupError> {
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        match self.groups.get_mut(request.group_id.as_str()) {
            Some(Group {
                managed: Some(managed),
                ..
            }) => managed.validate_commit(request),
            Some(group) => group.validate_commit(context, request),
            None if request.generation < 0 => Ok(()),
            None if request.knows_member_epochs => Err(GroupError::GroupIdNotFound),
            None => Err(GroupError::IllegalGeneration),
        }
    }

    /// Returns a group's committed offsets. With `require_stable`, flags those that an open
    /// transaction may change.
    pub(super) fn fetch(&self, request: FetchOffsets) -> Result<Vec<FetchedTopic>, GroupError> {
        if let Some((member_id, epoch)) = &request.member
            && let Some(Group {
                managed: Some(managed),
                ..
            }) = self.groups.get(&*request.group_id)
        {
            managed.validate_fetch(member_id, *epoch)?;
        }

        let group_id = request.group_id.clone();
        let may_be_unstable = request.require_stable && self.pending_offsets.has_group(&group_id);
        let mut topics = self.fetch_committed(request);
        if !may_be_unstable {
            return Ok(topics);
        }

        for topic in &mut topics {
            for fetched in &mut topic.partitions {
                fetched.is_unstable =
                    self.pending_offsets
                        .contains(&group_id, &topic.topic, fetched.partition);
            }
        }
        Ok(topics)
    }

    /// Returns the requested offsets, ignoring open transactions. A group that does not exist has
    /// none.
    fn fetch_committed(&self, request: FetchOffsets) -> Vec<FetchedTopic> {
        let group = self.groups.get(request.group_id.as_str());
        match (group, request.topics) {
            (Some(group), Some(topics)) => group.offsets.fetch_partitions(topics),
            (Some(group), None) => group.offsets.fetch_all(),
            (None, Some(topics)) => topics
                .into_iter()
                .map(|requested| FetchedTopic {
                    topic: requested.topic,
                    topic_id: requested.topic_id,
                    partitions: requested
                        .partitions
                        .iter()
                        .map(|&partition| FetchedPartition {
                            partition,
                            offset: None,
                            is_unstable: false,
                        })
                        .collect(),
                })
                .collect(),
            (None, None) => Vec::new(),
        }
    }

    /// Handles OffsetDelete, with a result for each partition. Offsets of a topic that the group
    /// subscribes to are not deleted.
    pub(super) fn delete_offsets(
        &mut self,
        request: DeleteOffsets,
        effects: &mut Effects,
    ) -> Result<Vec<TopicResult>, GroupError> {
        if request.group_id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }

        let group_id = request.group_id.as_str();
        let group = self
            .groups
            .get_mut(group_id)
            .ok_or(GroupError::GroupIdNotFound)?;
        if group.state != GroupState::Empty && !group.uses_consumer_protocol() {
            // Only the members know what such a group reads.
            return Err(GroupError::NonEmptyGroup);
        }

        let mut results = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let error = group
                .is_subscribed(&topic.topic)
                .then_some(GroupError::GroupSubscribedToTopic);
            let to_delete = if error.is_none() {
                &topic.partitions[..]
            } else {
                &[]
            };
            for &partition in to_delete {
                let removed = group.offsets.remove(&topic.topic, partition);
                self.offset_count -= usize::from(removed);
                if removed
                    || self
                        .pending_offsets
                        .contains(group_id, &topic.topic, partition)
                {
                    self.pending_offsets
                        .invalidate(group_id, &topic.topic, partition);
                    effects
                        .records
                        .push(offset_tombstone(group_id, &topic.topic, partition));
                }
            }

            let partitions = topic.partitions.iter();
            results.push(TopicResult {
                partitions: partitions
                    .map(|&partition| PartitionResult { partition, error })
                    .collect(),
                topic: topic.topic,
                topic_id: topic.topic_id,
            });
        }
        Ok(results)
    }

    /// Removes the offsets of deleted topics. Keeps offsets that were committed under another topic
    /// id: they belong to another topic of the same name.
    pub fn remove_deleted_topics(&mut self, topics: &[(&str, Option<[u8; 16]>)]) -> Effects {
        let mut effects = Effects::default();
        let is_deleted = |name: &str, offset: &CommittedOffset| {
            topics.iter().any(|&(deleted_name, id)| {
                deleted_name == name && !topic_ids_differ(id, offset.topic_id)
            })
        };
        for (group_id, group) in &mut self.groups {
            let records = &mut effects.records;
            let (removed, _) =
                group
                    .offsets
                    .remove_where(group_id, usize::MAX, records, is_deleted);
            self.offset_count -= removed;
            self.pending_offsets
                .remove_where(group_id, records, is_deleted);
        }
        effects
    }

    /// Removes a group's expired offsets, and the group itself if it is then empty. Otherwise
    /// schedules the next check. Offsets stay while a transaction on the group is open, and for
    /// topics that are subscribed or mirrored.
    pub(super) fn expire_offsets(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        group_id: &Arc<str>,
        effects: &mut Effects,
    ) {
        let Some(group) = self.groups.get_mut(group_id) else {
            return;
        };
        let mut has_more = false;
        let has_transaction = self.pending_offsets.has_offsets(group_id);
        if !has_transaction && let Some(retention_start) = RetentionStart::for_group(group) {
            let mut offsets = std::mem::take(&mut group.offsets);
            let topics = self.cluster.topics();
            let (removed, reached_limit) = offsets.remove_where(
                group_id,
                // Fill at most half of a batch, because the records of other timers share it.
                self.config.records_bytes_max / 2,
                &mut effects.records,
                |topic, offset| {
                    retention_start.is_expired(offset, wall_time, &self.config)
                        && !group.is_subscribed(topic)
                        && !topics.is_mirrored(topic)
                },
            );
            group.offsets = offsets;
            self.offset_count -= removed;
            has_more = reached_limit;
        }

        let is_unused = group.offsets.is_empty()
            && group.pending_members.is_empty()
            && !group.has_rocketmq_members_or_locks()
            && !has_transaction;

        // A share group has its positions elsewhere, and stays until it is deleted.
        let is_share = group
            .managed
            .as_ref()
            .is_some_and(|managed| managed.group_type == GroupType::Share);
        if group.is_empty() && is_unused && !is_share {
            return self.delete_empty_group(group_id, effects);
        }

        let interval = self
            .config
            .offsets_check_interval
            .max(limits::OFFSETS_CHECK_INTERVAL_MIN);
        let due = if has_more {
            now
        } else {
            now.saturating_add(interval)
        };
        self.timers
            .arm(&mut group.offsets_timer, due, || TimerKey::Offsets {
                group: Arc::clone(group_id),
            });
    }
}

/// The start of an offset's retention time.
enum RetentionStart {
    /// This time.
    At(Timestamp),
    /// The time of the commit.
    Commit,
    /// This time or that of the commit, whichever is later.
    NotBefore(Timestamp),
}

impl RetentionStart {
    /// From when the retention time of this group's offsets counts (KIP-211). `None` while its
    /// offsets do not expire. An empty group with server-side assignment (`managed`) counts from
    /// when its last member left.
    fn for_group(group: &Group) -> Option<Self> {
        if let Some(managed) = group.managed.as_ref().filter(|managed| managed.is_empty()) {
            return Some(Self::NotBefore(managed.target_time));
        }
        // A group that never had members.
        if group.protocol_type.is_none() {
            return Some(Self::Commit);
        }
        match group.state {
            GroupState::Empty if group.state_since.is_some() => Some(Self::At(group.state_since)),
            // Records before version 2 have no such time.
            GroupState::Empty => Some(Self::Commit),
            GroupState::Stable
                if group.uses_consumer_protocol() && group.subscribed_topics.is_some() =>
            {
                Some(Self::Commit)
            }
            _ => None,
        }
    }

    /// Whether `offset` has expired: by its own expiry time if the commit set one, else by the
    /// configured retention.
    fn is_expired(
        &self,
        offset: &CommittedOffset,
        wall_time: Timestamp,
        config: &GroupConfig,
    ) -> bool {
        if let Some(expire) = offset.expire_timestamp {
            return wall_time >= expire;
        }
        let since = match self {
            Self::At(since) => *since,
            Self::NotBefore(since) => offset.commit_timestamp.max(*since),
            Self::Commit => offset.commit_timestamp,
        };
        let retention = i64::try_from(config.offsets_retention.as_millis()).unwrap_or(i64::MAX);
        wall_time.ms_since(since) >= retention
    }
}

/// Builds the offset to store for one partition of a commit.
fn to_committed_offset(
    partition: &CommitPartition,
    topic_id: Option<[u8; 16]>,
    wall_time: Timestamp,
    expire_timestamp: Option<Timestamp>,
) -> CommittedOffset {
    // A record with its own expiry time has no field for the leader epoch and the topic id. The
    // state must equal what a replay gives, so they are dropped here too.
    let has_default_expiry = expire_timestamp.is_none();
    CommittedOffset {
        offset: partition.offset,
        leader_epoch: if has_default_expiry {
            partition.leader_epoch
        } else {
            LeaderEpoch::NONE
        },
        // The caller fills this in.
        commit_leader_epoch: LeaderEpoch::NONE,
        metadata: partition.metadata.as_str().into(),
        commit_timestamp: wall_time,
        expire_timestamp,
        topic_id: if has_default_expiry {
            topic_id.filter(|id| id != &[0; 16])
        } else {
            None
        },
    }
}

/// Whether a metadata string is too long. Kafka counts UTF-16 units.
fn is_too_long(metadata: &str, max: u32) -> bool {
    let max = usize::try_from(max).unwrap_or(usize::MAX);
    metadata.len() > max && metadata.encode_utf16().count() > max
}
