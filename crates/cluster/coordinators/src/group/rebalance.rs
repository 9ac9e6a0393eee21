//! Rebalances: all members have to join, then the next generation begins. Removes members that do
//! not join or sync in time.

use super::context::Context;
use super::state::GroupState;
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

    /// Ends the join phase if all members have joined. The first join phase of an empty group
    /// always lasts for its whole initial delay.
    pub(super) fn complete_if_all_joined(&mut self, context: &mut Context<'_>) {
        if self.state == GroupState::PreparingRebalance
            && self.previous_state != GroupState::Empty
            && self.has_all_joined()
        {
            self.complete_join(context);
        }
    }

    /// Starts a rebalance, in which all members have to join again. An empty group first waits for
    /// more members, for `group.initial.rebalance.delay.ms`.
    pub(crate) fn prepare_rebalance(&mut self, context: &mut Context<'_>) {
        if self.state == GroupState::CompletingRebalance {
            // The assignment that the leader is computing is outdated.
            self.drop_assignment(context, GroupError::RebalanceInProgress);
        }

        self.pending_sync.clear();
        context.timers.cancel(&mut self.sync_timer);
        let is_initial = self.state == GroupState::Empty;
        self.transition_to(GroupState::PreparingRebalance, context.wall_time);
        if is_initial {
            self.new_member_added = false;
            let delay = context.config.initial_rebalance_delay;
            if delay.is_zero() {
                return self.complete_join(context);
            }
            let remaining = self.rebalance_timeout().saturating_sub(delay);
            self.arm_join_timer(context, delay, JoinPhase::Initial { delay, remaining });
        } else if self.has_all_joined() {
            self.complete_join(context);
        } else {
            self.arm_join_timer(context, self.rebalance_timeout(), JoinPhase::Deadline);
        }
    }

    /// Handles the end of the join timer: extends the initial rebalance delay, or completes the
    /// join phase.
    pub(crate) fn on_join_timeout(&mut self, context: &mut Context<'_>) {
        if self.state != GroupState::PreparingRebalance {
            return;
        }
        match self.join_phase {
            // Members joined during the delay, so more may follow: extend it.
            JoinPhase::Initial { delay, remaining }
                if self.new_member_added && !remaining.is_zero() =>
            {
                self.new_member_added = false;
                let next_delay = context.config.initial_rebalance_delay.min(remaining);
                let remaining = remaining.saturating_sub(delay);
                self.arm_join_timer(
                    context,
                    next_delay,
                    JoinPhase::Initial {
                        delay: next_delay,
                        remaining,
                    },
                );
            }
            JoinPhase::Initial { .. } | JoinPhase::Deadline => self.complete_join(context),
        }
    }

    /// Ends the join phase. Removes dynamic members that have not joined. Static members stay until
    /// their session ends, as they may be restarting.
    pub(super) fn complete_join(&mut self, context: &mut Context<'_>) {
        context.timers.cancel(&mut self.join_timer);
        let missing_members: Vec<Arc<str>> = self
            .members
            .values()
            .filter(|member| member.waiting_join.is_none() && member.instance_id.is_none())
            .map(|member| Arc::clone(&member.id))
            .collect();

        for member_id in missing_members {
            self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        }

        if self.members.is_empty() {
            self.become_empty(context);
        } else if self.elect_joined_leader() {
            self.begin_generation(context);
        } else {
            // Only static members are left, and none has joined. Wait for one, or for their
            // sessions to end.
            let retry_delay = self.rebalance_timeout().max(limits::JOIN_RETRY_MIN);
            self.arm_join_timer(context, retry_delay, JoinPhase::Deadline);
        }
    }

    /// Makes sure that the group's leader is a member that has rejoined, and prefers the current
    /// leader. Returns false if no member has rejoined.
    fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |id: &Arc<str>| {
            self.members
                .get(id)
                .is_some_and(|candidate| candidate.waiting_join.is_some())
        };
        if self.leader.as_ref().is_some_and(has_joined) {
            return true;
        }
        match self
            .members
            .values()
            .find(|candidate| candidate.waiting_join.is_some())
        {
            Some(member) => {
                self.leader = Some(Arc::clone(&member.id));
                true
            }
            None => false,
        }
    }

    /// Ends a rebalance that has left no members: raises the generation and writes the record of
    /// the empty group.
    fn become_empty(&mut self, context: &mut Context<'_>) {
        self.generation = self.generation.saturating_add(1);
        self.protocol_name = None;
        self.subscribed_topics = self.compute_subscribed_topics();
        self.transition_to(GroupState::Empty, context.wall_time);
        self.pending_sync.clear();
        // The record of an empty group is small, so it needs no size limit.
        if let Some(record) = self.to_record(usize::MAX) {
            context.append_record(record);
        }
    }

    /// Starts the next generation: selects its protocol, replies to all waiting JoinGroup requests,
    /// and starts the timeout for the members' SyncGroup requests.
    fn begin_generation(&mut self, context: &mut Context<'_>) {
        self.generation = self.generation.saturating_add(1);
        self.protocol_name = self.select_protocol();
        self.subscribed_topics = self.compute_subscribed_topics();
        self.transition_to(GroupState::CompletingRebalance, context.wall_time);
        self.pending_sync = self.members.keys().cloned().collect();

        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            member.is_new = false;
            let token = member.waiting_join.take();
            self.restart_session(context, &id);
            if let Some(token) = token {
                self.awaiting_join -= 1;
                let members = if self.is_leader(&id) {
                    self.members_for_leader()
                } else {
                    Vec::new()
                };
                context.reply(token, GroupReply::Join(Ok(self.join_response(id, members))));
            }
        }

        let due = context.deadline_after(self.rebalance_timeout());
        let group = &self.id;
        context
            .timers
            .arm(&mut self.sync_timer, due, || TimerKey::Sync {
                group: Arc::clone(group),
            });
    }

    /// Handles the end of the sync timer: removes the members that have not fetched their
    /// assignment with SyncGroup, and starts a rebalance.
    pub(crate) fn on_sync_timeout(&mut self, context: &mut Context<'_>) {
        let expects_syncs = matches!(
            self.state,
            GroupState::CompletingRebalance | GroupState::Stable
        );
        if !expects_syncs || self.pending_sync.is_empty() {
            return;
        }
        for member_id in std::mem::take(&mut self.pending_sync) {
            self.remove_member(context, &member_id, GroupError::UnknownMemberId);
        }
        self.prepare_rebalance(context);
    }

    /// Discards the members' assignments, and fails their waiting SyncGroup requests with `error`.
    pub(super) fn drop_assignment(&mut self, context: &mut Context<'_>, error: GroupError) {
        let empty: Arc<[u8]> = Arc::from([]);
        let mut failed_members = Vec::new();
        for member in self.members.values_mut() {
            member.assignment = Arc::clone(&empty);
            if let Some(token) = member.waiting_sync.take() {
                context.reply(token, GroupReply::Sync(Err(error)));
                failed_members.push(Arc::clone(&member.id));
            }
        }

        // Their sessions were suspended while their requests waited.
        for member_id in failed_members {
            self.restart_session(context, &member_id);
        }
    }

    fn arm_join_timer(&mut self, context: &mut Context<'_>, timeout: Duration, phase: JoinPhase) {
        self.join_phase = phase;
        let due = context.deadline_after(timeout);
        let group = &self.id;
        context
            .timers
            .arm(&mut self.join_timer, due, || TimerKey::Join {
                group: Arc::clone(group),
            });
    }
}
