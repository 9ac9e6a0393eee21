//! Heartbeats, members that leave, and sessions that expire.

use super::Group;
use super::state::GroupState;
use super::turn::Context;
use crate::error::GroupError;
use crate::reply::LeftMember;
use crate::request::{HeartbeatRequest, LeavingMember};
use std::sync::Arc;

impl Group {
    /// Handles a heartbeat.
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }

        self.touch(context, &request.member_id);
        match self.state {
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            // Members send heartbeats as soon as their join is answered.
            GroupState::CompletingRebalance | GroupState::Stable => Ok(()),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    /// Checks that an offset commit comes from a member of the current generation. It counts as a
    /// heartbeat.
    pub(crate) fn accept_commit(
        &mut self,
        context: &mut Context<'_>,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
        is_transactional: bool,
    ) -> Result<(), GroupError> {
        if generation < 0 && self.state == GroupState::Empty {
            // From an administrator, or from a consumer that assigns its partitions itself.
            return Ok(());
        }
        if generation < 0 && member_id.is_empty() && instance_id.is_none() {
            // Old transactional producers do not say which member they commit for.
            return if is_transactional { Ok(()) } else { Err(GroupError::UnknownMemberId) };
        }

        self.validate_member(member_id, instance_id)?;
        if generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        if self.state == GroupState::CompletingRebalance && !is_transactional {
            return Err(GroupError::RebalanceInProgress);
        }

        self.touch(context, member_id);
        Ok(())
    }

    /// Removes members. The result has one outcome for each entry of `leaving`.
    pub(crate) fn leave(
        &mut self,
        context: &mut Context<'_>,
        leaving: Vec<LeavingMember>,
    ) -> Vec<LeftMember> {
        let left: Vec<LeftMember> = leaving
            .into_iter()
            .map(|member| LeftMember {
                error: self.leave_one(context, &member).err(),
                member_id: member.member_id,
                instance_id: member.instance_id,
            })
            .collect();
        if left.iter().any(|member| member.error.is_none()) {
            self.after_removal(context);
        }
        left
    }

    /// Removes one member, pending or joined, without starting a rebalance.
    fn leave_one(
        &mut self,
        context: &mut Context<'_>,
        leaving: &LeavingMember,
    ) -> Result<(), GroupError> {
        if let Some(managed) = &mut self.managed {
            return managed.classic_leave(context, leaving);
        }

        let instance_id = leaving.instance_id.as_deref();
        let member_id: Arc<str> = if leaving.member_id.is_empty() {
            // An administrator removes a static member.
            let member_id = instance_id.and_then(|id| self.statics.get(id));
            Arc::clone(member_id.ok_or(GroupError::UnknownMemberId)?)
        } else if self.remove_pending(context.timers, &leaving.member_id) {
            return Ok(());
        } else {
            self.validate_member(&leaving.member_id, instance_id)?;
            leaving.member_id.as_str().into()
        };
        self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        Ok(())
    }

    /// The session timer of a member, joined or pending, has fired.
    pub(crate) fn session_expired(&mut self, context: &mut Context<'_>, member_id: &str) {
        if self.remove_pending(context.timers, member_id) {
            if self.state == GroupState::PreparingRebalance && self.has_all_joined() {
                self.complete_join(context);
            }
            return;
        }

        let Some(member) = self.members.get(member_id) else { return };
        let waits_for_us = member.join.is_some() || member.sync.is_some();
        if waits_for_us && !member.is_new {
            // A member sends no heartbeats while its request is parked. The reply restarts its session.
            return;
        }

        self.remove_member(context, member_id, GroupError::UnknownMemberId);
        match self.state {
            GroupState::Stable | GroupState::CompletingRebalance => self.prepare_rebalance(context),
            GroupState::PreparingRebalance if self.has_all_joined() => self.complete_join(context),
            _ => {}
        }
    }

    fn after_removal(&mut self, context: &mut Context<'_>) {
        match self.state {
            GroupState::Stable | GroupState::CompletingRebalance => self.prepare_rebalance(context),
            GroupState::PreparingRebalance => self.complete_if_all_joined(context),
            _ => {}
        }
    }
}
