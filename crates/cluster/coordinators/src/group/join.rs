//! Joins of new members, of members that rejoin, and of static members that restarted.
//!
//! A new dynamic member first gets an id and stays pending until it joins with that id, so that
//! clients that retry leave no dead members behind (KIP-394). A static member that joins without a
//! member id takes over the membership of its instance id, and the previous holder is fenced
//! (KIP-345).

use super::Group;
use super::context::Context;
use super::member::{ClassicMember, keep_first_of_each_name, new_member_id, protocols_size};
use super::state::GroupState;
use crate::effects::RequestToken;
use crate::error::GroupError;
use crate::limits;
use crate::reply::{GroupReply, JoinError, JoinResponse, JoinedMember};
use crate::request::JoinRequest;
use crate::timers::{Timer, TimerKey};
use std::sync::Arc;

impl Group {
    /// Handles a JoinGroup request: checks the group's limits and the member's protocols, then adds
    /// or updates the member. The reply goes to `token`, possibly only when the rebalance
    /// completes. The caller has checked the group id and the session timeout.
    pub(crate) fn join(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        mut request: JoinRequest,
    ) {
        keep_first_of_each_name(&mut request.protocols);
        if !self.has_capacity_for_metadata(&request) {
            return reject_join(
                context,
                token,
                GroupError::GroupMaxSizeReached,
                &request.member_id,
            );
        }

        if !self.has_capacity_for_member(context, &request.member_id) {
            // A member that finds the group full is removed, so the rebalance may no longer have to
            // wait for it.
            self.remove_member(context, &request.member_id, GroupError::GroupMaxSizeReached);
            reject_join(context, token, GroupError::GroupMaxSizeReached, "");
            return self.complete_if_all_joined(context);
        }

        if request.protocols.len() > limits::PROTOCOLS_PER_MEMBER_MAX
            || !self.supports_protocols(&request.protocol_type, &request.protocols)
        {
            let error = GroupError::InconsistentGroupProtocol;
            return reject_join(context, token, error, &request.member_id);
        }

        if request.member_id.is_empty() {
            self.join_new_member(context, token, request);
        } else {
            self.join_existing_member(context, token, request);
        }
    }

    /// Whether the group stays within its limit on metadata bytes if the request's protocols
    /// replace those that the member offered before.
    fn has_capacity_for_metadata(&self, request: &JoinRequest) -> bool {
        let member = self.members.get(request.member_id.as_str()).or_else(|| {
            let id = self.static_members.get(request.instance_id.as_deref()?)?;
            self.members.get(id)
        });
        let replaced_bytes = member.map_or(0, |member| protocols_size(&member.protocols));
        self.metadata_bytes - replaced_bytes + protocols_size(&request.protocols)
            <= limits::GROUP_METADATA_BYTES_MAX
    }

    /// Whether the member may join under `group.max.size`: it is counted already, or the group is
    /// not full.
    fn has_capacity_for_member(&self, context: &Context<'_>, member_id: &str) -> bool {
        let member = self.members.get(member_id);
        let size_max = usize::try_from(context.config.group_size_max)
            .unwrap_or(usize::MAX)
            .max(1);
        match self.state {
            // If the limit was lowered, the last members to rejoin find the group full.
            GroupState::PreparingRebalance => {
                member.is_some_and(|member| member.waiting_join.is_some())
                    || self.awaiting_join < size_max
            }
            GroupState::CompletingRebalance | GroupState::Stable => {
                member.is_some() || self.members.len() < size_max
            }
            _ => true,
        }
    }

    /// Handles a join without a member id: generates one, then adds a member, adds a pending
    /// member, or replaces a static member.
    fn join_new_member(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: JoinRequest,
    ) {
        let prefix = request.instance_id.as_deref().unwrap_or(&request.client_id);
        let member_id: Arc<str> = new_member_id(prefix, request.random).into();
        if self.members.contains_key(&member_id) || self.pending_members.contains_key(&member_id) {
            // The random bits were used before. The client retries and gets others.
            return reject_join(context, token, GroupError::UnknownServerError, "");
        }

        if let Some(instance_id) = request.instance_id.as_deref() {
            match self.static_members.get(instance_id).cloned() {
                Some(old_member_id) => {
                    self.replace_static_member(context, token, request, &old_member_id, &member_id);
                }
                None => self.add_member(context, token, request, member_id),
            }
        } else if request.requires_known_member_id {
            self.add_pending_member(context, token, &request, member_id);
        } else {
            self.add_member(context, token, request, member_id);
        }
    }

    /// Reserves `member_id` for one session timeout, and tells the client to join again with it
    /// (KIP-394).
    fn add_pending_member(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: &JoinRequest,
        member_id: Arc<str>,
    ) {
        if self.pending_members.len() >= limits::PENDING_MEMBERS_MAX {
            return reject_join(context, token, GroupError::GroupMaxSizeReached, "");
        }

        let mut timer = Timer::default();
        let due = context.deadline_after(crate::group::member::duration_ms(
            request.session_timeout_ms,
        ));
        context.timers.arm(&mut timer, due, || TimerKey::Session {
            group: Arc::clone(&self.id),
            member: Arc::clone(&member_id),
        });
        reject_join(context, token, GroupError::MemberIdRequired, &member_id);
        self.pending_members.insert(member_id, timer);
    }

    /// Handles a JoinGroup request with a member id, from a pending member (KIP-394) or from one
    /// that is in the group. An unchanged member may get the current generation again. Any other
    /// join leads to a rebalance.
    fn join_existing_member(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: JoinRequest,
    ) {
        if let Some((member_id, _)) = self
            .pending_members
            .get_key_value(request.member_id.as_str())
        {
            if request.instance_id.is_some() {
                // Only dynamic members are pending.
                return reject_join(
                    context,
                    token,
                    GroupError::UnknownServerError,
                    &request.member_id,
                );
            }
            let member_id = Arc::clone(member_id);
            return self.add_member(context, token, request, member_id);
        }

        if let Err(error) = self.validate_member(&request.member_id, request.instance_id.as_deref())
        {
            return reject_join(context, token, error, &request.member_id);
        }

        let has_same_protocols = self
            .members
            .get(request.member_id.as_str())
            .is_some_and(|member| member.protocols == request.protocols);
        let member_id = request.member_id.as_str();

        match self.state {
            // The reply to its join may have been lost: send it again.
            GroupState::CompletingRebalance if has_same_protocols => {
                let members = if self.is_leader(member_id) {
                    self.members_for_leader()
                } else {
                    Vec::new()
                };
                self.reply_with_current_generation(context, token, member_id, members);
            }
            GroupState::Stable if has_same_protocols && !self.is_leader(member_id) => {
                self.reply_with_current_generation(context, token, member_id, Vec::new());
            }
            // The leader rejoins to cause a rebalance, for example because a topic has more
            // partitions.
            GroupState::PreparingRebalance
            | GroupState::CompletingRebalance
            | GroupState::Stable => {
                self.rejoin(context, token, request);
                self.rebalance_or_complete(context);
            }
            _ => {
                reject_join(context, token, GroupError::UnknownMemberId, member_id);
            }
        }
    }

    /// Adds a new member, whose JoinGroup request then waits for the other members. Starts a
    /// rebalance or continues the current one.
    fn add_member(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: JoinRequest,
        member_id: Arc<str>,
    ) {
        self.remove_pending_member(context.timers, &member_id);
        if self.members.is_empty() {
            self.protocol_type = Some(request.protocol_type.into());
        }
        // A member that joins during the initial rebalance delay extends that delay.
        if self.state == GroupState::PreparingRebalance && self.previous_state == GroupState::Empty
        {
            self.new_member_added = true;
        }

        let mut member = ClassicMember {
            id: member_id,
            instance_id: request.instance_id.map(Arc::from),
            client_id: request.client_id.into(),
            client_host: request.client_host.into(),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            protocols: request.protocols,
            assignment: Arc::from([]),
            is_new: true,
            waiting_join: Some(token),
            waiting_sync: None,
            session_timer: Timer::default(),
        };
        context.arm_session_timer(
            &self.id,
            &mut member,
            context.config.new_member_join_timeout,
        );
        self.insert_member(member);
        self.rebalance_or_complete(context);
    }

    /// Updates a member from its JoinGroup request, which then waits for the rebalance. An earlier
    /// join that still waits is failed, because it came over a connection that the member has
    /// closed.
    fn rejoin(&mut self, context: &mut Context<'_>, token: RequestToken, request: JoinRequest) {
        let Some(mut member) = self.members.remove(request.member_id.as_str()) else {
            return;
        };
        self.remove_protocol_support(&member.protocols);
        member.protocols = request.protocols;
        self.add_protocol_support(&member.protocols);
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        member.session_timeout_ms = request.session_timeout_ms;
        match member.waiting_join.replace(token) {
            Some(old_token) => {
                reject_join(
                    context,
                    old_token,
                    GroupError::RebalanceInProgress,
                    &member.id,
                );
            }
            None => self.awaiting_join += 1,
        }
        self.members.insert(Arc::clone(&member.id), member);
    }

    /// Gives a new member id to a static member that joined without one, and fences the waiting
    /// requests of the old id (KIP-345). A stable group needs no rebalance if its protocol stays
    /// the same.
    fn replace_static_member(
        &mut self,
        context: &mut Context<'_>,
        token: RequestToken,
        request: JoinRequest,
        old_id: &Arc<str>,
        new_id: &Arc<str>,
    ) {
        let previous_leader = self.leader.clone();
        let Some(mut member) = self.members.remove(old_id) else {
            return;
        };
        context.timers.cancel(&mut member.session_timer);
        if let Some(waiting_token) = member.waiting_join.take() {
            self.awaiting_join -= 1;
            reject_join(context, waiting_token, GroupError::FencedInstanceId, old_id);
        }
        if let Some(waiting_token) = member.waiting_sync.take() {
            context.reply(
                waiting_token,
                GroupReply::Sync(Err(GroupError::FencedInstanceId)),
            );
        }
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(Arc::clone(new_id));
        }
        if self.is_leader(old_id) {
            self.leader = Some(Arc::clone(new_id));
        }
        if let Some(instance_id) = &member.instance_id {
            self.static_members
                .insert(Arc::clone(instance_id), Arc::clone(new_id));
        }

        member.id = Arc::clone(new_id);
        member.is_new = false;
        self.members.insert(Arc::clone(new_id), member);
        let supports_skip_assignment = request.supports_skip_assignment;
        // Store the member's new protocols and timeouts. Its request now waits in `waiting_join`.
        self.rejoin(
            context,
            token,
            JoinRequest {
                member_id: new_id.to_string(),
                ..request
            },
        );
        self.restart_session(context, new_id);

        match self.state {
            GroupState::Stable if self.select_protocol() == self.protocol_name => {
                // The other members are not affected. Record the new id, without a rebalance.
                self.subscribed_topics = self.compute_subscribed_topics();
                match self.to_record(context.config.records_bytes_max) {
                    Some(record) => {
                        context.append_record(record);
                        self.reply_to_static_member(
                            context,
                            new_id,
                            previous_leader,
                            supports_skip_assignment,
                        );
                    }
                    // The group's record would be too large to store.
                    None => self.rebalance_or_complete(context),
                }
            }
            GroupState::Stable => self.rebalance_or_complete(context),
            // The leader may be computing an assignment for the old id.
            GroupState::CompletingRebalance => self.prepare_rebalance(context),
            _ => {
                self.complete_if_all_joined(context);
            }
        }
    }

    /// Replies to the JoinGroup request of a static member that returned without a rebalance. If it
    /// leads the group, it must not assign again: versions with `skip_assignment` say so, older
    /// ones name its former member id as the leader.
    fn reply_to_static_member(
        &mut self,
        context: &mut Context<'_>,
        member_id: &Arc<str>,
        previous_leader: Option<Arc<str>>,
        supports_skip: bool,
    ) {
        let Some(token) = self
            .members
            .get_mut(member_id)
            .and_then(|m| m.waiting_join.take())
        else {
            return;
        };

        self.awaiting_join -= 1;
        let skip_assignment = supports_skip && self.is_leader(member_id);
        let members = if skip_assignment {
            self.members_for_leader()
        } else {
            Vec::new()
        };
        let mut response = self.join_response(Arc::clone(member_id), members);
        response.skip_assignment = skip_assignment;
        if !supports_skip {
            response.leader = previous_leader.unwrap_or_else(|| "".into());
        }
        context.reply(token, GroupReply::Join(Ok(response)));
    }

    /// Replies to a JoinGroup request with the current generation, without a rebalance. `members`
    /// is empty unless the member leads the group.
    fn reply_with_current_generation(
        &self,
        context: &mut Context<'_>,
        token: RequestToken,
        member_id: &str,
        members: Vec<JoinedMember>,
    ) {
        context.reply(
            token,
            GroupReply::Join(Ok(self.join_response(member_id.into(), members))),
        );
    }

    /// The reply to a member that joined the current generation.
    pub(super) fn join_response(
        &self,
        member_id: Arc<str>,
        members: Vec<JoinedMember>,
    ) -> JoinResponse {
        JoinResponse {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().unwrap_or_else(|| "".into()),
            member_id,
            members,
            skip_assignment: false,
        }
    }

    /// All members with their metadata under the chosen protocol, for the leader's JoinGroup
    /// response.
    pub(super) fn members_for_leader(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol_name.as_deref();
        self.members
            .values()
            .map(|member| JoinedMember {
                member_id: Arc::clone(&member.id),
                instance_id: member.instance_id.clone(),
                metadata: member.metadata(protocol),
            })
            .collect()
    }
}

/// Replies to a JoinGroup request with `error`.
pub(crate) fn reject_join(
    context: &mut Context<'_>,
    token: RequestToken,
    error: GroupError,
    member_id: &str,
) {
    let join_error = JoinError {
        error,
        member_id: member_id.into(),
    };
    context.reply(token, GroupReply::Join(Err(join_error)));
}
