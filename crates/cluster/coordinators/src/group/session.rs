//! Heartbeats, members that leave, and sessions that expire.

use super::Group;
use super::context::Context;
use super::state::GroupState;
use crate::error::GroupError;
use crate::reply::LeftMember;
use crate::request::{CommitOffsets, HeartbeatRequest, LeavingMember};
use std::sync::Arc;

impl Group {
    /// Handles a Heartbeat request: restarts the member's session, and tells it with
    /// `RebalanceInProgress` when it has to rejoin.
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }

        self.restart_session(context, &request.member_id);
        match self.state {
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            // Members send heartbeats as soon as their join is answered.
            GroupState::CompletingRebalance | GroupState::Stable => Ok(()),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    /// Checks that an offset commit comes from a member of the current generation. It counts as a
    /// heartbeat.
    pub(crate) fn validate_commit(
        &mut self,
        context: &mut Context<'_>,
        request: &CommitOffsets,
    ) -> Result<(), GroupError> {
        let member_id = request.member_id.as_str();
        let instance_id = request.instance_id.as_deref();
        let generation = request.generation;
        let is_transactional = request.transaction.is_some();
        if generation < 0 && self.state == GroupState::Empty {
            // From an administrator, or from a consumer that assigns its partitions itself.
            return Ok(());
        }
        if generation < 0 && member_id.is_empty() && instance_id.is_none() {
            // Old transactional producers do not say which member they commit for.
            return if is_transactional {
                Ok(())
            } else {
                Err(GroupError::UnknownMemberId)
            };
        }

        self.validate_member(member_id, instance_id)?;
        if generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        // The member has the new generation, but not yet its assignment. As in Kafka, transactional
        // commits are exempt.
        if self.state == GroupState::CompletingRebalance && !is_transactional {
            return Err(GroupError::RebalanceInProgress);
        }

        self.restart_session(context, member_id);
        Ok(())
    }

    /// Removes members, and starts or continues a rebalance if any has left. The result has one
    /// outcome for each entry of `leaving`.
    pub(crate) fn leave(
        &mut self,
        context: &mut Context<'_>,
        leaving: Vec<LeavingMember>,
    ) -> Vec<LeftMember> {
        let results: Vec<LeftMember> = leaving
            .into_iter()
            .map(|member| LeftMember {
                error: self.remove_leaving_member(context, &member).err(),
                member_id: member.member_id,
                instance_id: member.instance_id,
            })
            .collect();
        if results.iter().any(|member| member.error.is_none()) {
            self.rebalance_after_removal(context);
        }
        results
    }

    /// Removes one member of a LeaveGroup request, pending (KIP-394) or joined, without starting a
    /// rebalance. A group with server-side assignment (`managed`) handles the member itself.
    fn remove_leaving_member(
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
            let member_id = instance_id.and_then(|id| self.static_members.get(id));
            Arc::clone(member_id.ok_or(GroupError::UnknownMemberId)?)
        } else if self.remove_pending_member(context.timers, &leaving.member_id) {
            return Ok(());
        } else {
            self.validate_member(&leaving.member_id, instance_id)?;
            leaving.member_id.as_str().into()
        };
        self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        Ok(())
    }

    /// Removes a member, joined or pending (KIP-394), whose session has timed out. Then starts a
    /// rebalance, or completes one that waited only for this member.
    pub(crate) fn on_session_timeout(&mut self, context: &mut Context<'_>, member_id: &str) {
        if self.remove_pending_member(context.timers, member_id) {
            if self.state == GroupState::PreparingRebalance && self.has_all_joined() {
                self.complete_join(context);
            }
            return;
        }

        let Some(member) = self.members.get(member_id) else {
            return;
        };
        let has_waiting_request = member.waiting_join.is_some() || member.waiting_sync.is_some();
        if has_waiting_request && !member.is_new {
            // A member sends no heartbeats while its request waits. The reply restarts its session.
            return;
        }

        self.remove_member(context, member_id, GroupError::UnknownMemberId);
        match self.state {
            GroupState::Stable | GroupState::CompletingRebalance => self.prepare_rebalance(context),
            GroupState::PreparingRebalance if self.has_all_joined() => self.complete_join(context),
            _ => {}
        }
    }

    fn rebalance_after_removal(&mut self, context: &mut Context<'_>) {
        match self.state {
            GroupState::Stable | GroupState::CompletingRebalance => self.prepare_rebalance(context),
            GroupState::PreparingRebalance => self.complete_if_all_joined(context),
            _ => {}
        }
    }
}
