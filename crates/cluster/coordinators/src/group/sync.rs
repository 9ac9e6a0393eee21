//! SyncGroup: the leader sends the assignments of all members, and every member fetches its own.

use super::Group;
use super::context::Context;
use super::state::GroupState;
use crate::effects::RequestToken;
use crate::error::GroupError;
use crate::reply::{GroupReply, SyncResponse};
use crate::request::{Assignment, SyncRequest};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Group {
    /// Handles a SyncGroup request. In a stable group, the member gets its assignment at once.
    /// Otherwise its request waits until the leader's request brings the assignments.
    pub(crate) fn sync(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: SyncRequest,
    ) {
        if let Err(error) = self.validate_sync(&request) {
            return context.reply(token, GroupReply::Sync(Err(error)));
        }

        let member_id = request.member_id.as_str();
        self.pending_sync.remove(member_id);
        if self.pending_sync.is_empty() {
            context.timers.cancel(&mut self.sync_timer);
        }

        let is_leader = self.is_leader(member_id);
        let Some(member) = self.members.get_mut(member_id) else {
            return;
        };
        if self.state == GroupState::Stable {
            let assignment = Arc::clone(&member.assignment);
            // The record with the assignment may not be durable yet.
            context.effects.awaits_earlier_appends = true;
            return context.reply(token, GroupReply::Sync(Ok(self.sync_response(assignment))));
        }

        if let Some(old_token) = member.waiting_sync.replace(token) {
            // The earlier sync came over a connection that the member has closed.
            context.reply(
                old_token,
                GroupReply::Sync(Err(GroupError::RebalanceInProgress)),
            );
        }
        if is_leader {
            self.store_assignments(context, request.assignments);
        }
    }

    /// Checks that a SyncGroup request is from a member of the current generation, names the
    /// group's protocol, and comes after the joins are complete.
    fn validate_sync(&self, request: &SyncRequest) -> Result<(), GroupError> {
        if self.state == GroupState::Empty {
            return Err(GroupError::UnknownMemberId);
        }

        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }

        let differs = |requested: &Option<String>, current: &Option<Arc<str>>| matches!((requested, current), (Some(requested), Some(current)) if **requested != **current);
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol_name)
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        match self.state {
            GroupState::CompletingRebalance | GroupState::Stable => Ok(()),
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    /// Stores the leader's assignments, writes the group's record, and replies to all waiting
    /// SyncGroup requests.
    fn store_assignments(&mut self, context: &mut Context<'_>, assignments: Vec<Assignment>) {
        let mut by_member: BTreeMap<String, Arc<[u8]>> = assignments
            .into_iter()
            .map(|entry| (entry.member_id, entry.assignment))
            .collect();
        let empty: Arc<[u8]> = Arc::from([]);
        for member in self.members.values_mut() {
            member.assignment = by_member
                .remove(&*member.id)
                .unwrap_or_else(|| Arc::clone(&empty));
        }

        self.transition_to(GroupState::Stable, context.wall_time);
        let Some(record) = self.to_record(context.config.records_bytes_max) else {
            // The record is too large for the log. As in Kafka, the members rejoin, perhaps with
            // less metadata.
            self.drop_assignment(context, GroupError::UnknownServerError);
            return self.prepare_rebalance(context);
        };

        context.append_record(record);
        let waiting_syncs: Vec<_> = self
            .members
            .values_mut()
            .filter_map(|member| {
                Some((
                    member.waiting_sync.take()?,
                    Arc::clone(&member.id),
                    Arc::clone(&member.assignment),
                ))
            })
            .collect();

        for (token, member_id, assignment) in waiting_syncs {
            context.reply(token, GroupReply::Sync(Ok(self.sync_response(assignment))));
            // The session was suspended while the request waited.
            self.restart_session(context, &member_id);
        }
    }

    fn sync_response(&self, assignment: Arc<[u8]>) -> SyncResponse {
        SyncResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment,
        }
    }
}
