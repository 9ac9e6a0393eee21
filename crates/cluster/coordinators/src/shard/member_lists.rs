//! Requests about member lists, and how a member list shows in the descriptions of its group.

use std::sync::Arc;
use std::time::Duration;

use records::{LeaderEpoch, Offset, Timestamp};

use super::GroupShard;
use crate::effects::Effects;
use crate::error::GroupError;
use crate::group::Group;
use crate::group::state::{CONSUMER_PROTOCOL_TYPE, GroupState};
use crate::limits;
use crate::managed::description::MemberDescription;
use crate::managed::kind::GroupType;
use crate::managed::member::{AssignmentUnit, MemberProfile, UnitSource};
use crate::member_list::{
    Commit, MemberListRequest, MemberListResponse, MemberRole, RocketMqMembers, SWEEP_PERIOD,
};
use crate::reply::{DescribedMember, GroupDescription};
use crate::request::{CommitOffsets, CommitPartition, CommitTopic, GroupRequest};
use crate::schema::subscription::{encode_assignment, encode_subscription};
use crate::timers::TimerKey;

/// What tools show as the assignor of a group with a member list.
const PROTOCOL: &str = "rocketmq";

impl GroupShard {
    /// The error for a Kafka client's join or commit while RocketMQ consumers are members of the
    /// group. `None` if the request may proceed.
    pub(super) fn rocketmq_conflict_error(&self, request: &GroupRequest) -> Option<GroupError> {
        let error = match request {
            GroupRequest::Join(_) | GroupRequest::ManagedHeartbeat(_) => {
                GroupError::InconsistentGroupProtocol
            }
            GroupRequest::CommitOffsets(_) => GroupError::UnknownMemberId,
            _ => return None,
        };
        self.groups
            .get(request.group_id()?)?
            .active_rocketmq_members()
            .map(|_| error)
    }

    /// Handles a request about the RocketMQ consumers of a group. A member that registers resets
    /// what Kafka consumers have left of the group, except for the offsets.
    pub(super) fn handle_member_list_request(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        id: &str,
        request: MemberListRequest,
        effects: &mut Effects,
    ) -> Result<MemberListResponse, GroupError> {
        if id.is_empty() || id.len() > limits::ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId);
        }

        if let MemberListRequest::Commit(commits) = request {
            let outcomes = self.commit(now, wall_time, &commit_request(id, commits), effects);
            let error = outcomes
                .iter()
                .flat_map(|topic| &topic.partitions)
                .find_map(|partition| partition.error);
            return error.map_or(Ok(MemberListResponse::default()), Err);
        }

        self.prepare_group_for(id, &request, now, wall_time)?;
        let Some(group) = self.groups.get_mut(id) else {
            return Ok(MemberListResponse::default());
        };
        if matches!(&request, MemberListRequest::Register(registration) if !registration.is_observer)
            && group.protocol_type.is_some()
        {
            // Reset the classic state. Otherwise the offsets would expire counting from when the
            // last Kafka consumer left.
            effects.records.append(&mut self.pending_tombstones);
            effects.records.push(group.to_tombstone());
            group.reset_classic_state(&mut self.timers, wall_time);
        }

        let outcome = apply_member_list_request(
            group.rocketmq_members.get_or_insert_default(),
            id,
            now,
            request,
            effects,
        );
        self.drop_or_arm_member_list(id, now);
        outcome
    }

    /// Checks that a RocketMQ client may add a member or a lock, and creates the group if it needs
    /// one. Fails if the group is a share group or has Kafka members. An observer (a consumer of
    /// share-group queues) may register in any group that exists.
    fn prepare_group_for(
        &mut self,
        id: &str,
        request: &MemberListRequest,
        now: Duration,
        wall_time: Timestamp,
    ) -> Result<(), GroupError> {
        let is_observer = match request {
            MemberListRequest::Register(registration) => registration.is_observer,
            MemberListRequest::Lock(..) => false,
            _ => return Ok(()),
        };
        match self.groups.get(id) {
            Some(group) => {
                let is_share = group
                    .managed
                    .as_ref()
                    .is_some_and(|managed| managed.group_type == GroupType::Share);
                let is_compatible = is_observer || (!is_share && !group.has_kafka_members());
                is_compatible
                    .then_some(())
                    .ok_or(GroupError::InconsistentGroupProtocol)
            }
            None if is_observer => Err(GroupError::GroupIdNotFound),
            None if !self.has_capacity_for_group(id) => Err(GroupError::GroupMaxSizeReached),
            None => {
                self.add_group(now, Group::new(id.into(), wall_time));
                Ok(())
            }
        }
    }

    /// Handles the timer of a group's list of RocketMQ consumers: removes the members and locks
    /// that have expired, and then drops the list or sets its next timer.
    pub(super) fn sweep_member_list(
        &mut self,
        id: &str,
        now: Duration,
        key: TimerKey,
        effects: &mut Effects,
    ) {
        if let Some(member_list) = self
            .groups
            .get_mut(id)
            .and_then(|group| group.rocketmq_members.as_mut())
            && self.timers.confirm_due(&mut member_list.timer, now, key)
        {
            member_list.remove_expired(id, now, &mut effects.records);
            self.drop_or_arm_member_list(id, now);
        }
    }

    /// Drops the group's list of RocketMQ consumers if it is empty. Otherwise makes sure that its
    /// expiry timer is running.
    fn drop_or_arm_member_list(&mut self, id: &str, now: Duration) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        if let Some(mut unused) = group.rocketmq_members.take_if(|list| list.is_unused()) {
            self.timers.cancel(&mut unused.timer);
        }
        if let Some(member_list) = group
            .rocketmq_members
            .as_mut()
            .filter(|list| !list.timer.is_armed())
        {
            self.timers
                .arm(&mut member_list.timer, now + SWEEP_PERIOD, || {
                    TimerKey::MemberList {
                        group: group.id.clone(),
                    }
                });
        }
    }
}

/// Applies a request to a group's list of RocketMQ consumers, and builds the response. The caller
/// handles commits.
fn apply_member_list_request(
    member_list: &mut RocketMqMembers,
    group: &str,
    now: Duration,
    request: MemberListRequest,
    effects: &mut Effects,
) -> Result<MemberListResponse, GroupError> {
    let records = &mut effects.records;
    let count_before = member_list.regular_members().count();
    let mut response = MemberListResponse::default();
    let is_about_members = matches!(
        request,
        MemberListRequest::Register(_) | MemberListRequest::Leave(..)
    );
    match request {
        MemberListRequest::Register(registration) => {
            member_list.register(group, now, registration, records)?;
        }
        MemberListRequest::Leave(id, connection) => {
            member_list.leave(group, &id, connection, records);
        }
        MemberListRequest::Members | MemberListRequest::Observers => {
            let role = if request == MemberListRequest::Observers {
                MemberRole::Observer
            } else {
                MemberRole::Regular
            };
            let selected = member_list.with_role(role);
            response.members = selected.map(|(member, _)| member.clone()).collect();
        }
        MemberListRequest::Filters => response.filters = member_list.filters(),
        MemberListRequest::Lock(client, queues) => {
            response.locked = member_list.lock(group, now, &client, queues, records);
        }
        MemberListRequest::Unlock(client, queues) => {
            member_list.unlock(group, &client, queues, records);
        }
        MemberListRequest::Commit(_) => {}
    }

    if is_about_members {
        response.fingerprint = member_list.fingerprint();
        response.is_changed = member_list.regular_members().count() != count_before;
    }
    Ok(response)
}

/// Builds a request that commits offsets for `group` from outside, without a member id or a
/// generation.
fn commit_request(group: &str, commits: Vec<Commit>) -> CommitOffsets {
    let topic = |Commit {
                     queue: (topic, partition),
                     topic_id,
                     offset,
                 }| CommitTopic {
        topic: topic.to_string(),
        topic_id: Some(topic_id),
        partitions: vec![CommitPartition {
            partition,
            offset: Offset(offset),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
        }],
    };
    CommitOffsets {
        group_id: group.to_owned(),
        member_id: String::new(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_member_epochs: true,
        transaction: None,
        topics: commits.into_iter().map(topic).collect(),
    }
}

/// Describes a group of RocketMQ consumers as if they were Kafka consumers.
pub(super) fn describe(group_id: String, member_list: &RocketMqMembers) -> GroupDescription {
    let members = member_list
        .members_and_observers()
        .map(|(member, queues)| DescribedMember {
            member_id: member.id.clone(),
            instance_id: None,
            client_id: member.id.clone(),
            client_host: member.host.clone(),
            metadata: encode_subscription(
                &queues
                    .iter()
                    .map(|(topic, _)| topic.clone())
                    .collect::<Vec<_>>(),
            )
            .into(),
            assignment: encode_assignment(queues).into(),
        });
    GroupDescription {
        group_id,
        error: None,
        state: GroupState::Stable,
        protocol_type: Some(CONSUMER_PROTOCOL_TYPE.into()),
        protocol_name: Some(PROTOCOL.into()),
        members: members.collect(),
    }
}

impl GroupShard {
    /// Describes the RocketMQ clients that consume a share group's queues as members of that group.
    /// They have the epoch 0, and do not affect the group's state.
    pub(super) fn describe_observers<'a>(
        &'a self,
        member_list: &'a RocketMqMembers,
    ) -> impl Iterator<Item = MemberDescription> + 'a {
        let topics = self.cluster.topics();
        member_list
            .members_and_observers()
            .map(move |(member, queues)| {
                let to_partitions = |(name, partitions): &(Arc<str>, Vec<i32>)| {
                    let source = UnitSource::Topic(topics.topic_info(name)?.id);
                    Some(
                        partitions
                            .iter()
                            .map(|&partition| AssignmentUnit {
                                source: source.clone(),
                                partition,
                            })
                            .collect::<Vec<_>>(),
                    )
                };

                let client_id = member.id.clone();
                let client_host = member.host.clone();
                let mut profile = MemberProfile {
                    client_id,
                    client_host,
                    ..MemberProfile::default()
                };
                profile.subscription.names =
                    queues.iter().map(|(topic, _)| topic.clone()).collect();
                MemberDescription {
                    id: member.id.clone(),
                    epoch: 0,
                    profile,
                    assigned: queues.iter().filter_map(to_partitions).flatten().collect(),
                    target: [].into(),
                    task_offsets: [].into(),
                    task_end_offsets: [].into(),
                }
            })
    }
}
