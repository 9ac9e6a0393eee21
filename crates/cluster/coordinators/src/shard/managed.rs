//! Requests about managed groups: finds, creates or converts the group.

use super::GroupShard;
use crate::effects::Effects;
use crate::error::GroupError;
use crate::group::Group;
use crate::group::context::Context;
use crate::limits;
use crate::managed::cluster::ClusterView;
use crate::managed::description::ManagedGroupDescription;
use crate::managed::error::DetailedGroupError;
use crate::managed::group::ManagedGroup;
use crate::managed::kind::GroupType;
use crate::managed::messages::{Heartbeat, HeartbeatReply};
use crate::managed::share_topics::{ShareChange, ShareTopics};
use crate::queue::keyed;
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// The group that a request is for, and whether the request may create it.
struct GroupLookup<'a> {
    id: &'a str,
    group_type: GroupType,
    may_create: bool,
}

impl GroupShard {
    /// Validates the heartbeat of a member of a consumer, share or streams group, and passes it to
    /// that group. A heartbeat that joins may create the group, or convert a classic one.
    pub(super) fn managed_heartbeat(
        &mut self,
        time: (Duration, Timestamp),
        request: &Heartbeat,
        effects: &mut Effects,
    ) -> Result<HeartbeatReply, DetailedGroupError> {
        let lookup = GroupLookup {
            id: &request.group_id,
            group_type: request.kind,
            may_create: request.is_join(),
        };
        let view = ClusterView::for_group(&*self.cluster, lookup.id, lookup.group_type);
        request.validate(&view.group_config)?;
        // That byte separates the group id from the key in the names of per-key queues.
        if lookup.group_type == GroupType::Share && !keyed::is_valid_group_id(lookup.id) {
            return Err(GroupError::InvalidGroupId
                .with_message("the id of a share group cannot have the byte 0x1F"));
        }

        if request.epoch > 0
            && self
                .groups
                .get(lookup.id)
                .is_none_or(|group| group.managed.is_none())
        {
            // The group expired or was converted while the member was away. This error makes it
            // join again, whereas clients give up after `GroupIdNotFound`.
            return Err(GroupError::UnknownMemberId.into());
        }

        self.update_managed_group(time, &view, &lookup, effects, |group, context| {
            group.heartbeat(context, &view, request)
        })
    }

    /// Applies `change` to the topics of the share group `id`. Only adding topics creates a missing
    /// group.
    pub(super) fn share_topics(
        &mut self,
        time: (Duration, Timestamp),
        id: &str,
        change: ShareChange,
        effects: &mut Effects,
    ) -> Result<ShareTopics, GroupError> {
        if id.is_empty() || id.len() > limits::ID_BYTES_MAX || !keyed::is_valid_group_id(id) {
            return Err(GroupError::InvalidGroupId);
        }
        let lookup = GroupLookup {
            id,
            group_type: GroupType::Share,
            may_create: matches!(change, ShareChange::Add(_)),
        };
        let view = ClusterView::for_group(&*self.cluster, id, lookup.group_type);
        self.update_managed_group(time, &view, &lookup, effects, |group, context| {
            group.change_share_topics(context, &view, change)
        })
        .map_err(|rejection| rejection.error)
    }

    /// Describes a consumer, share or streams group. Fails if the group is missing or of another
    /// type. A share group also lists the RocketMQ clients that consume its queues.
    pub(super) fn describe_managed(
        &self,
        id: &str,
        group_type: GroupType,
    ) -> Result<ManagedGroupDescription, DetailedGroupError> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId.into());
        }

        let group = self.groups.get(id).ok_or_else(|| group_not_found(id))?;
        let managed = group.managed.as_ref().filter(|managed| {
            managed.group_type == group_type && group.active_rocketmq_members().is_none()
        });
        let managed = managed.ok_or_else(|| wrong_group_type(id, group_type))?;
        let mut description =
            managed.describe(&ClusterView::for_group(&*self.cluster, id, group_type));
        if group_type == GroupType::Share
            && let Some(member_list) = &group.rocketmq_members
        {
            description
                .members
                .extend(self.describe_observers(member_list));
        }
        Ok(description)
    }

    /// Runs `change` on a managed group (a consumer, share or streams group). If the lookup allows
    /// it, this first creates the group or converts a classic one. A new group is kept only if
    /// `change` wrote records.
    fn update_managed_group<T>(
        &mut self,
        (now, wall_time): (Duration, Timestamp),
        view: &ClusterView,
        &GroupLookup {
            id,
            group_type,
            may_create,
        }: &GroupLookup<'_>,
        effects: &mut Effects,
        change: impl FnOnce(&mut ManagedGroup, &mut Context<'_>) -> Result<T, DetailedGroupError>,
    ) -> Result<T, DetailedGroupError> {
        // The tombstones of unfinished group conversions must not follow the records of a new group
        // with the same id.
        effects.records.append(&mut self.pending_tombstones);
        let has_capacity = self.has_capacity_for_group(id);
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };

        if let Some(group) = self.groups.get_mut(id) {
            if group.managed.is_none() && may_create && group_type != GroupType::Share {
                group.upgrade_to_managed(context, view, group_type)?;
            }
            let managed = group
                .managed
                .as_mut()
                .filter(|managed| managed.group_type == group_type);
            let outcome = change(
                managed.ok_or_else(|| wrong_group_type(id, group_type))?,
                context,
            );
            group.downgrade_if_all_classic(context, &*self.cluster);
            return outcome;
        }

        if !may_create {
            return Err(group_not_found(id));
        }
        if !has_capacity {
            return Err(GroupError::GroupMaxSizeReached.with_message("there are too many groups"));
        }

        let mut group = Group::new(id.into(), wall_time);
        let mut managed = ManagedGroup::new(Arc::clone(&group.id), group_type);
        let records_before = context.effects.records.len();
        let outcome = change(&mut managed, context);
        if context.effects.records.len() > records_before {
            group.managed = Some(Box::new(managed));
            self.add_group(now, group);
        }
        outcome
    }
}

fn group_not_found(id: &str) -> DetailedGroupError {
    GroupError::GroupIdNotFound.with_message(format!("Group {id:.1024} not found."))
}

fn wrong_group_type(id: &str, kind: GroupType) -> DetailedGroupError {
    GroupError::GroupIdNotFound
        .with_message(format!("Group {id} is not a {} group.", kind.as_str()))
}
