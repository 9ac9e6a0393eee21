//! Requests about managed groups: finds, creates or converts the group.

use super::GroupShard;
use crate::effects::Effects;
use crate::error::GroupError;
use crate::group::Group;
use crate::group::turn::Context;
use crate::limits;
use crate::managed::cluster::View;
use crate::managed::description::Description;
use crate::managed::group::ManagedGroup;
use crate::managed::kind::Kind;
use crate::managed::messages::{Heartbeat, HeartbeatReply};
use crate::managed::refused::Refused;
use crate::managed::share_topics::{ShareChange, ShareTopics};
use crate::queue::keyed;
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// The group that a request is for, and whether the request may create it.
struct GroupLookup<'a> {
    id: &'a str,
    kind: Kind,
    creates: bool,
}

impl GroupShard {
    /// Validates a heartbeat and passes it to its managed group. A heartbeat that joins may create or convert the group.
    pub(super) fn managed_heartbeat(
        &mut self,
        time: (Duration, Timestamp),
        request: &Heartbeat,
        effects: &mut Effects,
    ) -> Result<HeartbeatReply, Refused> {
        let lookup =
            GroupLookup { id: &request.group_id, kind: request.kind, creates: request.is_join() };
        let view = View::of(&*self.cluster, lookup.id, lookup.kind);
        request.validate(&view.rules)?;
        if lookup.kind == Kind::Share && !keyed::may_name_group(lookup.id) {
            return Err(GroupError::InvalidGroupId
                .because("the id of a share group cannot have the byte 0x1F"));
        }

        if request.epoch > 0
            && self.groups.get(lookup.id).is_none_or(|group| group.managed.is_none())
        {
            // The group expired or was converted while the member was away. This error makes it join
            // again, whereas clients give up after `GroupIdNotFound`.
            return Err(GroupError::UnknownMemberId.into());
        }

        self.change_managed(time, &view, &lookup, effects, |group, context| {
            group.heartbeat(context, &view, request)
        })
    }

    /// Applies `change` to the topics of the share group `id`. Only adding topics creates a missing group.
    pub(super) fn share_topics(
        &mut self,
        time: (Duration, Timestamp),
        id: &str,
        change: ShareChange,
        effects: &mut Effects,
    ) -> Result<ShareTopics, GroupError> {
        if id.is_empty() || id.len() > limits::ID_BYTES_MAX || !keyed::may_name_group(id) {
            return Err(GroupError::InvalidGroupId);
        }
        let lookup =
            GroupLookup { id, kind: Kind::Share, creates: matches!(change, ShareChange::Add(_)) };
        let view = View::of(&*self.cluster, id, lookup.kind);
        self.change_managed(time, &view, &lookup, effects, |group, context| {
            group.change_share(context, &view, change)
        })
        .map_err(|refused| refused.error)
    }

    /// Describes a consumer, share or Streams group. Fails if the group is missing or of another `kind`.
    pub(super) fn describe_managed(&self, id: &str, kind: Kind) -> Result<Description, Refused> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId.into());
        }

        let group = self.groups.get(id).ok_or_else(|| not_found(id))?;
        let managed = group
            .managed
            .as_ref()
            .filter(|it| it.kind == kind && group.active_member_list().is_none());
        let managed = managed.ok_or_else(|| other_type(id, kind))?;
        let mut description = managed.describe(&View::of(&*self.cluster, id, kind));
        if kind == Kind::Share
            && let Some(member_list) = &group.member_list
        {
            description.members.extend(self.guests(member_list));
        }
        Ok(description)
    }

    /// Runs `change` on a managed group. If `creates` is set, it first creates the group or converts a classic one. A new group
    /// is kept only if `change` wrote records.
    fn change_managed<T>(
        &mut self,
        (now, wall): (Duration, Timestamp),
        view: &View,
        &GroupLookup { id, kind, creates }: &GroupLookup<'_>,
        effects: &mut Effects,
        change: impl FnOnce(&mut ManagedGroup, &mut Context<'_>) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        // These tombstones must not follow the records of a new group with the same id.
        effects.records.append(&mut self.leftovers);
        let has_room = self.has_room_for_group(id);
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context { config, timers, now, wall, effects };

        if let Some(group) = self.groups.get_mut(id) {
            if group.managed.is_none() && creates && kind != Kind::Share {
                group.upgrade(context, view, kind)?;
            }
            let managed = group.managed.as_mut().filter(|managed| managed.kind == kind);
            let outcome = change(managed.ok_or_else(|| other_type(id, kind))?, context);
            group.downgrade_if_all_classic(context, &*self.cluster);
            return outcome;
        }

        if !creates {
            return Err(not_found(id));
        }
        if !has_room {
            return Err(GroupError::GroupMaxSizeReached.because("there are too many groups"));
        }

        let mut group = Group::new(id.into(), wall);
        let mut managed = ManagedGroup::new(Arc::clone(&group.id), kind);
        let before = context.effects.records.len();
        let outcome = change(&mut managed, context);
        if context.effects.records.len() > before {
            group.managed = Some(Box::new(managed));
            self.add_group(now, group);
        }
        outcome
    }
}

fn not_found(id: &str) -> Refused {
    GroupError::GroupIdNotFound.because(format!("Group {id:.1024} not found."))
}

fn other_type(id: &str, kind: Kind) -> Refused {
    GroupError::GroupIdNotFound.because(format!("Group {id} is not a {} group.", kind.as_str()))
}
