//! Requests about member lists, and how a member list shows in the descriptions of its group.

use std::sync::Arc;
use std::time::Duration;

use records::{LeaderEpoch, Offset, Timestamp};

use super::GroupShard;
use crate::effects::Effects;
use crate::error::GroupError;
use crate::group::Group;
use crate::group::state::{CONSUMER, GroupState};
use crate::limits;
use crate::managed::description::MemberDescription;
use crate::managed::kind::Kind;
use crate::managed::member::{Profile, Source, Unit};
use crate::member_list::{Answer, Call, Commit, GroupMembers, SWEEP_PERIOD};
use crate::reply::{DescribedMember, GroupDescription};
use crate::request::{CommitOffsets, CommitPartition, CommitTopic, GroupRequest};
use crate::schema::subscription::{encode_assignment, encode_subscription};
use crate::timers::TimerKey;

/// What tools show as the assignor of a group with a member list.
const PROTOCOL: &str = "rocketmq";

impl GroupShard {
    /// The error for a Kafka client's join or commit while the group's member list has members. `None` if the request may
    /// proceed.
    pub(super) fn refusal_by_member_list(&self, request: &GroupRequest) -> Option<GroupError> {
        let error = match request {
            GroupRequest::Join(_) | GroupRequest::ManagedHeartbeat(_) => {
                GroupError::InconsistentGroupProtocol
            }
            GroupRequest::CommitOffsets(_) => GroupError::UnknownMemberId,
            _ => return None,
        };
        self.groups.get(request.group_id()?)?.active_member_list().map(|_| error)
    }

    /// Handles a call to a group's member list. A member that attends resets what Kafka consumers have left of the group, except
    /// for the offsets.
    pub(super) fn call_member_list(
        &mut self,
        now: Duration,
        wall: Timestamp,
        id: &str,
        call: Call,
        effects: &mut Effects,
    ) -> Result<Answer, GroupError> {
        if id.is_empty() || id.len() > limits::ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId);
        }

        if let Call::Commit(commits) = call {
            let outcomes = self.commit(now, wall, &commit_request(id, commits), effects);
            let error = outcomes.iter().flat_map(|it| &it.partitions).find_map(|it| it.error);
            return error.map_or(Ok(Answer::default()), Err);
        }

        self.admit(id, &call, now, wall)?;
        let Some(group) = self.groups.get_mut(id) else { return Ok(Answer::default()) };
        if matches!(&call, Call::Attend(it) if !it.is_guest) && group.protocol_type.is_some() {
            // Reset the classic state. Otherwise the offsets would expire counting from when the last Kafka consumer left.
            effects.records.append(&mut self.leftovers);
            effects.records.push(group.to_tombstone());
            group.reset(&mut self.timers, wall);
        }

        let outcome = perform(group.member_list.get_or_insert_default(), id, now, call, effects);
        self.drop_or_arm_member_list(id, now);
        outcome
    }

    /// Checks that a call may add a member or a lock, and creates the group if it needs one. Fails if the group is a share group
    /// or has Kafka members. Guests may attend any group that exists.
    fn admit(
        &mut self,
        id: &str,
        call: &Call,
        now: Duration,
        wall: Timestamp,
    ) -> Result<(), GroupError> {
        let is_guest = match call {
            Call::Attend(attendance) => attendance.is_guest,
            Call::Lock(..) => false,
            _ => return Ok(()),
        };
        match self.groups.get(id) {
            Some(group) => {
                let is_share = group.managed.as_ref().is_some_and(|it| it.kind == Kind::Share);
                let fits = is_guest || (!is_share && !group.has_kafka_members());
                fits.then_some(()).ok_or(GroupError::InconsistentGroupProtocol)
            }
            None if is_guest => Err(GroupError::GroupIdNotFound),
            None if !self.has_room_for_group(id) => Err(GroupError::GroupMaxSizeReached),
            None => {
                self.add_group(now, Group::new(id.into(), wall));
                Ok(())
            }
        }
    }

    /// Handles the timer of a group's member list: removes what has expired, and then drops the list or sets its next timer.
    pub(super) fn sweep_member_list(
        &mut self,
        id: &str,
        now: Duration,
        key: TimerKey,
        effects: &mut Effects,
    ) {
        if let Some(member_list) = self.groups.get_mut(id).and_then(|it| it.member_list.as_mut())
            && self.timers.fires(&mut member_list.timer, now, key)
        {
            member_list.sweep(id, now, &mut effects.records);
            self.drop_or_arm_member_list(id, now);
        }
    }

    /// Drops the group's member list if it is empty. Otherwise makes sure that its sweep timer is running.
    fn drop_or_arm_member_list(&mut self, id: &str, now: Duration) {
        let Some(group) = self.groups.get_mut(id) else { return };
        if let Some(mut unused) = group.member_list.take_if(|it| it.is_unused()) {
            self.timers.cancel(&mut unused.timer);
        }
        if let Some(member_list) = group.member_list.as_mut().filter(|it| !it.timer.is_armed()) {
            self.timers.arm(&mut member_list.timer, now + SWEEP_PERIOD, || TimerKey::MemberList {
                group: group.id.clone(),
            });
        }
    }
}

/// Applies a call to a member list, and builds the answer. The caller handles commits.
fn perform(
    member_list: &mut GroupMembers,
    group: &str,
    now: Duration,
    call: Call,
    effects: &mut Effects,
) -> Result<Answer, GroupError> {
    let records = &mut effects.records;
    let before = member_list.regular_members().count();
    let mut answer = Answer::default();
    let is_about_members = matches!(call, Call::Attend(_) | Call::Leave(..));
    match call {
        Call::Attend(attendance) => member_list.attend(group, now, attendance, records)?,
        Call::Leave(id, connection) => member_list.leave(group, &id, connection, records),
        Call::Members | Call::Guests => {
            let selected = member_list.of_kind(call == Call::Guests);
            answer.members = selected.map(|(member, _)| member.clone()).collect();
        }
        Call::Filters => answer.filters = member_list.filters(),
        Call::Lock(client, queues) => {
            answer.locked = member_list.lock(group, now, &client, queues, records);
        }
        Call::Unlock(client, queues) => member_list.unlock(group, &client, queues, records),
        Call::Commit(_) => {}
    }

    if is_about_members {
        answer.fingerprint = member_list.fingerprint();
        answer.is_changed = member_list.regular_members().count() != before;
    }
    Ok(answer)
}

/// Builds a request that commits offsets for `group` from outside, without a member id or a generation.
fn commit_request(group: &str, commits: Vec<Commit>) -> CommitOffsets {
    let topic = |Commit { queue: (topic, partition), topic_id, offset }| CommitTopic {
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

/// Describes a member list as if it were a group of Kafka consumers.
pub(super) fn describe(group_id: String, member_list: &GroupMembers) -> GroupDescription {
    let members = member_list.present().map(|(member, queues)| DescribedMember {
        member_id: member.id.clone(),
        instance_id: None,
        client_id: member.id.clone(),
        client_host: member.host.clone(),
        metadata: encode_subscription(&queues.iter().map(|it| it.0.clone()).collect::<Vec<_>>())
            .into(),
        assignment: encode_assignment(queues).into(),
    });
    GroupDescription {
        group_id,
        error: None,
        state: GroupState::Stable,
        protocol_type: Some(CONSUMER.into()),
        protocol_name: Some(PROTOCOL.into()),
        members: members.collect(),
    }
}

impl GroupShard {
    /// Describes the guests of a share group as its members. They have the epoch 0, and do not affect the group's state.
    pub(super) fn guests<'a>(
        &'a self,
        member_list: &'a GroupMembers,
    ) -> impl Iterator<Item = MemberDescription> + 'a {
        let topics = self.cluster.topics();
        member_list.present().map(move |(member, queues)| {
            let units = |(name, partitions): &(Arc<str>, Vec<i32>)| {
                let source = Source::Topic(topics.shape(name)?.id);
                Some(
                    partitions
                        .iter()
                        .map(|&partition| Unit { source: source.clone(), partition })
                        .collect::<Vec<_>>(),
                )
            };

            let client_id = member.id.clone();
            let client_host = member.host.clone();
            let mut profile = Profile { client_id, client_host, ..Profile::default() };
            profile.subscription.names = queues.iter().map(|it| it.0.clone()).collect();
            MemberDescription {
                id: member.id.clone(),
                epoch: 0,
                profile,
                assigned: queues.iter().filter_map(units).flatten().collect(),
                target: [].into(),
                task_offsets: [].into(),
                task_end_offsets: [].into(),
            }
        })
    }
}
