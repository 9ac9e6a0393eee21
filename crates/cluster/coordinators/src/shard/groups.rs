//! Requests about groups: finds or creates the group, and handles what concerns several groups.

use super::GroupShard;
use crate::effects::{Effects, RequestToken};
use crate::error::GroupError;
use crate::group::Group;
use crate::group::context::Context;
use crate::group::join::reject_join as refuse_join;
use crate::group::state::GroupState;
use crate::managed::cluster::ClusterView;
use crate::managed::kind::GroupType;
use crate::reply::{GroupDescription, GroupReply, LeftMember, ListedGroup};
use crate::request::{HeartbeatRequest, JoinRequest, LeaveRequest, ListFilter, SyncRequest};
use crate::timers::TimerKey;
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

impl GroupShard {
    /// Handles JoinGroup: passes it to the classic or managed (server-assigned) group, or creates a
    /// classic group for a first member.
    pub(super) fn join(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: JoinRequest,
        effects: &mut Effects,
    ) {
        let has_capacity = self.has_capacity_for_group(&request.group_id);
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        let session_timeout =
            Duration::from_millis(u64::try_from(request.session_timeout_ms).unwrap_or(0));
        let error = if request.group_id.is_empty() {
            Some(GroupError::InvalidGroupId)
        } else if session_timeout < config.session_timeout_min
            || session_timeout > config.session_timeout_max
        {
            Some(GroupError::InvalidSessionTimeout)
        } else {
            None
        };
        if let Some(error) = error {
            return refuse_join(context, token, error, &request.member_id);
        }

        if let Some(group) = self.groups.get_mut(request.group_id.as_str()) {
            if let Some(managed) = &mut group.managed {
                let view = ClusterView::for_group(&*self.cluster, &group.id, managed.group_type);
                // An empty consumer or streams group becomes a classic one for a classic member.
                if managed.is_empty() && managed.group_type != GroupType::Share {
                    group.downgrade_to_classic(context, &view);
                }
                if let Some(managed) = &mut group.managed {
                    let outcome = managed.classic_join(context, &view, request);
                    context.reply(token, GroupReply::Join(outcome));
                    return group.downgrade_if_all_classic(context, &*self.cluster);
                }
            }
            return group.join(context, token, request);
        }

        if !request.member_id.is_empty() {
            return refuse_join(
                context,
                token,
                GroupError::UnknownMemberId,
                &request.member_id,
            );
        }
        if !has_capacity {
            return refuse_join(context, token, GroupError::GroupMaxSizeReached, "");
        }

        let mut group = Group::new(request.group_id.as_str().into(), wall_time);
        let new_record = group.to_initial_record();
        group.join(context, token, request);
        if !group.has_members() && group.pending_members.is_empty() {
            return; // The join was rejected, so no group is created.
        }
        // A new group needs a record even if the join has written none.
        if context.effects.records.is_empty() {
            context.append_record(new_record);
        }
        self.add_group(now, group);
    }

    /// Handles SyncGroup. The reply goes to `token` through `effects`, and in a classic group may
    /// wait for the leader's assignment.
    pub(super) fn sync(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: SyncRequest,
        effects: &mut Effects,
    ) {
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        if request.group_id.is_empty() {
            return context.reply(token, GroupReply::Sync(Err(GroupError::InvalidGroupId)));
        }

        match self.groups.get_mut(request.group_id.as_str()) {
            Some(Group {
                id,
                managed: Some(managed),
                ..
            }) => {
                let view = ClusterView::for_group(&*self.cluster, id, managed.group_type);
                let outcome = managed.classic_sync(context, &view, &request);
                context.reply(token, GroupReply::Sync(outcome));
            }
            Some(group) => group.sync(context, token, request),
            None => context.reply(token, GroupReply::Sync(Err(GroupError::UnknownMemberId))),
        }
    }

    /// Handles a classic Heartbeat, whose member may be in a classic group or in one with
    /// server-side assignment.
    pub(super) fn heartbeat(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        request: &HeartbeatRequest,
        effects: &mut Effects,
    ) -> Result<(), GroupError> {
        if request.group_id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }

        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        let group = self.groups.get_mut(request.group_id.as_str());
        match group.ok_or(GroupError::UnknownMemberId)? {
            Group {
                id,
                managed: Some(managed),
                ..
            } => {
                let view = ClusterView::for_group(&*self.cluster, id, managed.group_type);
                managed.classic_heartbeat(context, &view, request)
            }
            group => group.heartbeat(context, request),
        }
    }

    /// Handles LeaveGroup, and returns the outcome for each member. A consumer group may become a
    /// classic one if only classic members remain.
    pub(super) fn leave(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        request: LeaveRequest,
        effects: &mut Effects,
    ) -> Result<Vec<LeftMember>, GroupError> {
        if request.group_id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }

        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        let group = self.groups.get_mut(request.group_id.as_str());
        let group = group.ok_or(GroupError::UnknownMemberId)?;
        let left = group.leave(context, request.members);
        group.downgrade_if_all_classic(context, &*self.cluster);
        Ok(left)
    }

    /// Describes a group for DescribeGroups. A share group, a streams group or an unknown one is
    /// reported as not found, unless it has RocketMQ consumers as members.
    pub(super) fn describe(&self, group_id: String) -> GroupDescription {
        if let Some(member_list) = self
            .groups
            .get(group_id.as_str())
            .and_then(Group::active_rocketmq_members)
        {
            return super::member_lists::describe(group_id, member_list);
        }
        match self.groups.get(group_id.as_str()) {
            Some(group @ Group { managed: None, .. }) => group.describe(),
            Some(Group {
                managed: Some(managed),
                ..
            }) if managed.group_type == GroupType::Consumer => managed.describe_as_classic(
                &ClusterView::for_group(&*self.cluster, &group_id, managed.group_type),
            ),
            _ => GroupDescription {
                group_id,
                error: Some(GroupError::GroupIdNotFound),
                state: GroupState::Dead,
                protocol_type: None,
                protocol_name: None,
                members: Vec::new(),
            },
        }
    }

    /// Lists the groups with one of the filter's states and types. An empty list in the filter
    /// matches all.
    pub(super) fn list(&self, filter: &ListFilter) -> Vec<ListedGroup> {
        let matches_filter = |allowed: &[String], value: &str| {
            allowed.is_empty()
                || allowed
                    .iter()
                    .any(|entry| entry.eq_ignore_ascii_case(value))
        };
        self.groups
            .values()
            .map(|group| {
                if filter.includes_subscriptions {
                    ListedGroup {
                        subscriptions: group.summarize_subscriptions(),
                        ..group.to_listed_group()
                    }
                } else {
                    group.to_listed_group()
                }
            })
            .filter(|group| {
                matches_filter(&filter.states, group.state.as_str())
                    && matches_filter(&filter.types, group.group_type)
            })
            .collect()
    }

    /// Deletes a group with all its offsets. Fails if the group has members.
    pub(super) fn delete(
        &mut self,
        group_id: &str,
        effects: &mut Effects,
    ) -> Result<(), GroupError> {
        let group = self
            .groups
            .get_mut(group_id)
            .ok_or(GroupError::GroupIdNotFound)?;
        if !group.is_empty() {
            return Err(GroupError::NonEmptyGroup);
        }
        let (removed, _) =
            group
                .offsets
                .remove_where(group_id, usize::MAX, &mut effects.records, |_, _| true);
        self.offset_count -= removed;
        self.pending_offsets
            .remove_where(group_id, &mut effects.records, |_, _| true);
        self.delete_empty_group(group_id, effects);
        Ok(())
    }

    /// Removes a group that has neither members nor offsets, and adds the tombstones for all its
    /// records.
    pub(super) fn delete_empty_group(&mut self, group_id: &str, effects: &mut Effects) {
        if let Some(mut group) = self.groups.remove(group_id) {
            // Write the tombstones of unfinished conversions between group types first. A replay
            // ignores the leftovers of such a conversion only while the classic record exists.
            effects.records.append(&mut self.pending_tombstones);
            if let Some(mut member_list) = group.rocketmq_members.take() {
                // At the largest time, every RocketMQ member and lock has expired.
                member_list.remove_expired(group_id, Duration::MAX, &mut effects.records);
                self.timers.cancel(&mut member_list.timer);
            }
            match group.managed.take() {
                Some(managed) => effects
                    .records
                    .extend(managed.into_tombstones(&mut self.timers)),
                None => effects.records.push(group.to_tombstone()),
            }
            group.cancel_timers(&mut self.timers);
        }
    }

    /// Adds a new group and schedules the expiry checks of its offsets.
    pub(super) fn add_group(&mut self, now: Duration, mut group: Group) {
        let due = now.saturating_add(self.config.offsets_check_interval);
        let id = Arc::clone(&group.id);
        self.timers
            .arm(&mut group.offsets_timer, due, || TimerKey::Offsets {
                group: id,
            });
        self.groups.insert(Arc::clone(&group.id), group);
    }
}
