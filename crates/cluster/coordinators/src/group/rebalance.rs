//! Rebalances: all members have to join, then the next generation begins. Removes members that do not
//! join or sync in time.

use super::state::GroupState;
use super::turn::Context;
use super::{Group, JoinPhase};
use crate::error::GroupError;
use crate::limits;
use crate::reply::GroupReply;
use crate::timers::TimerKey;
use std::sync::Arc;
use std::time::Duration;

impl Group {
    /// Starts a rebalance after a change of the members, or continues the current one.
    pub(super) fn rebalance_or_complete(&mut self, context: &mut Context<'_>) {
        if self.state == GroupState::PreparingRebalance {
            self.complete_if_all_joined(context);
        } else {
            self.prepare_rebalance(context);
        }
    }

    /// Ends the join phase if all members have joined. The first join phase of an empty group always lasts for its whole initial
    /// delay.
    pub(super) fn complete_if_all_joined(&mut self, context: &mut Context<'_>) {
        if self.state == GroupState::PreparingRebalance
            && self.previous != GroupState::Empty
            && self.has_all_joined()
        {
            self.complete_join(context);
        }
    }

    /// Starts a rebalance.
    pub(crate) fn prepare_rebalance(&mut self, context: &mut Context<'_>) {
        if self.state == GroupState::CompletingRebalance {
            self.drop_assignment(context, GroupError::RebalanceInProgress);
        }

        self.pending_sync.clear();
        context.timers.cancel(&mut self.sync_timer);
        let initial = self.state == GroupState::Empty;
        self.transition(GroupState::PreparingRebalance, context.wall);
        if initial {
            self.new_member_added = false;
            let delay = context.config.initial_rebalance_delay;
            if delay.is_zero() {
                return self.complete_join(context);
            }
            let left = self.rebalance_timeout().saturating_sub(delay);
            self.arm_join(context, delay, JoinPhase::Initial { delay, left });
        } else if self.has_all_joined() {
            self.complete_join(context);
        } else {
            self.arm_join(context, self.rebalance_timeout(), JoinPhase::Deadline);
        }
    }

    /// The join timer has fired.
    pub(crate) fn join_expired(&mut self, context: &mut Context<'_>) {
        if self.state != GroupState::PreparingRebalance {
            return;
        }
        match self.join_phase {
            // Members joined during the delay, so more may follow: extend it.
            JoinPhase::Initial { delay, left } if self.new_member_added && !left.is_zero() => {
                self.new_member_added = false;
                let next = context.config.initial_rebalance_delay.min(left);
                let left = left.saturating_sub(delay);
                self.arm_join(context, next, JoinPhase::Initial { delay: next, left });
            }
            JoinPhase::Initial { .. } | JoinPhase::Deadline => self.complete_join(context),
        }
    }

    /// Ends the join phase. Removes dynamic members that have not joined. Static members stay until their
    /// session ends, as they may be restarting.
    pub(super) fn complete_join(&mut self, context: &mut Context<'_>) {
        context.timers.cancel(&mut self.join_timer);
        let missing: Vec<Arc<str>> = self
            .members
            .values()
            .filter(|m| m.join.is_none() && m.instance_id.is_none())
            .map(|m| Arc::clone(&m.id))
            .collect();

        for member_id in missing {
            self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        }

        if self.members.is_empty() {
            self.become_empty(context);
        } else if self.elect_joined_leader() {
            self.begin_generation(context);
        } else {
            // Only static members are left, and none has joined. Wait for one, or for their sessions to end.
            let again = self.rebalance_timeout().max(limits::JOIN_RETRY_MIN);
            self.arm_join(context, again, JoinPhase::Deadline);
        }
    }

    /// Elects a leader that has joined. Returns false if no member has.
    fn elect_joined_leader(&mut self) -> bool {
        let joined = |id: &Arc<str>| self.members.get(id).is_some_and(|m| m.join.is_some());
        if self.leader.as_ref().is_some_and(joined) {
            return true;
        }
        match self.members.values().find(|m| m.join.is_some()) {
            Some(member) => {
                self.leader = Some(Arc::clone(&member.id));
                true
            }
            None => false,
        }
    }

    /// Ends a rebalance that has left no members: raises the generation and writes the record of the empty group.
    fn become_empty(&mut self, context: &mut Context<'_>) {
        self.generation = self.generation.saturating_add(1);
        self.protocol_name = None;
        self.subscribed = self.compute_subscribed();
        self.transition(GroupState::Empty, context.wall);
        self.pending_sync.clear();
        if let Some(record) = self.to_record(usize::MAX) {
            context.record(record);
        }
    }

    /// Starts the next generation: selects its protocol, answers all parked joins, and starts the timer for the members' syncs.
    fn begin_generation(&mut self, context: &mut Context<'_>) {
        self.generation = self.generation.saturating_add(1);
        self.protocol_name = self.select_protocol();
        self.subscribed = self.compute_subscribed();
        self.transition(GroupState::CompletingRebalance, context.wall);
        self.pending_sync = self.members.keys().cloned().collect();

        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.is_new = false;
            let token = member.join.take();
            self.touch(context, &id);
            if let Some(token) = token {
                self.awaiting_join -= 1;
                let members = if self.is_leader(&id) { self.joined_members() } else { Vec::new() };
                context.reply(token, GroupReply::Join(Ok(self.joined(id, members))));
            }
        }

        let due = context.at(self.rebalance_timeout());
        let group = &self.id;
        context
            .timers
            .arm(&mut self.sync_timer, due, || TimerKey::Sync { group: Arc::clone(group) });
    }

    /// The sync timer has fired. Removes members that have not fetched their assignment.
    pub(crate) fn sync_expired(&mut self, context: &mut Context<'_>) {
        let waiting = matches!(self.state, GroupState::CompletingRebalance | GroupState::Stable);
        if !waiting || self.pending_sync.is_empty() {
            return;
        }
        for member_id in std::mem::take(&mut self.pending_sync) {
            self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        }
        self.prepare_rebalance(context);
    }

    /// Discards the assignment and answers parked syncs with `error`.
    pub(super) fn drop_assignment(&mut self, context: &mut Context<'_>, error: GroupError) {
        let empty: Arc<[u8]> = Arc::from([]);
        let mut answered = Vec::new();
        for member in self.members.values_mut() {
            member.assignment = Arc::clone(&empty);
            if let Some(token) = member.sync.take() {
                context.reply(token, GroupReply::Sync(Err(error)));
                answered.push(Arc::clone(&member.id));
            }
        }

        // Their sessions were suspended while the syncs were parked.
        for member_id in answered {
            self.touch(context, &member_id);
        }
    }

    fn arm_join(&mut self, context: &mut Context<'_>, after: Duration, phase: JoinPhase) {
        self.join_phase = phase;
        let due = context.at(after);
        let group = &self.id;
        context
            .timers
            .arm(&mut self.join_timer, due, || TimerKey::Join { group: Arc::clone(group) });
    }
}
