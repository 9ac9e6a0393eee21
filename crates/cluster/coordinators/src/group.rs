//! One classic group: its members, its generation and its state.
//!
//! This file has the state and the functions that keep it consistent. The transitions are in
//! `join`, `rebalance`, `sync` and `session`, descriptions in `describe`, records in `persist`.
//!
//! While a group uses a newer protocol, `managed` has its members. The classic state is then empty,
//! and only the offsets are used. `migrate` converts between the two.
//!
//! Invariants:
//! - `awaiting_join` is the number of members with a parked join; `protocol_support` counts how
//!   many members offer each protocol; `metadata_bytes` sums what they offer; `static_members`
//!   names exactly the members with an instance id;
//! - `leader` names a member, or there are no members;
//! - a join is parked only in `PreparingRebalance`, a sync only in `CompletingRebalance`;
//! - a group has no members in `Empty`, and some in `Stable` and `CompletingRebalance`;
//! - all members share at least one protocol.

pub(crate) mod context;
mod describe;
pub(crate) mod join;
pub(crate) mod member;
mod migrate;
mod persist;
pub(crate) mod protocol;
mod rebalance;
mod recovered;
mod session;
pub(crate) mod state;
mod sync;

use self::context::Context;
use self::member::{ClassicMember, duration_ms, protocols_size};
use self::protocol::Protocol;
use self::state::CONSUMER_PROTOCOL_TYPE;
use crate::effects::RequestToken;
use crate::error::GroupError;
use crate::managed::group::ManagedGroup;
use crate::member_list::RocketMqMembers;
use crate::offsets::GroupOffsets;
use crate::reply::{GroupReply, JoinError};
use crate::schema::subscription;
use crate::timers::{Timer, Timers};
use records::Timestamp;
pub use state::GroupState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Which wait the join timer measures, and so what happens when it fires.
#[derive(Clone, Copy, Debug)]
enum JoinPhase {
    /// The first rebalance of an empty group waits for more members. `delay` is running now, and
    /// may be extended by up to `remaining`.
    Initial {
        delay: Duration,
        remaining: Duration,
    },
    /// Members that have not joined are removed.
    Deadline,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: Arc<str>,
    pub(crate) state: GroupState,
    previous_state: GroupState,
    pub(crate) generation: i32,
    pub(crate) protocol_type: Option<Arc<str>>,
    protocol_name: Option<Arc<str>>,
    leader: Option<Arc<str>>,
    pub(crate) state_since: Timestamp,
    members: BTreeMap<Arc<str>, ClassicMember>,
    /// Instance id to member id.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// Member ids that were given out and have not joined.
    pub(crate) pending_members: BTreeMap<Arc<str>, Timer>,
    /// Members of this generation that have not synced yet.
    pending_sync: BTreeSet<Arc<str>>,
    protocol_support: BTreeMap<Arc<str>, usize>,
    awaiting_join: usize,
    metadata_bytes: usize,
    /// The topics that the members are subscribed to, if the protocol type shows them.
    pub(crate) subscribed_topics: Option<BTreeSet<Arc<str>>>,
    /// A member joined during the initial delay, so the delay may be extended.
    new_member_added: bool,
    join_phase: JoinPhase,
    pub(crate) join_timer: Timer,
    pub(crate) sync_timer: Timer,
    pub(crate) offsets_timer: Timer,
    pub(crate) offsets: GroupOffsets,
    seen_recoveries: SeenRecoveries,
    /// The stored record named no leader, so no member watches the topics for changes until the
    /// group rebalances.
    is_leaderless: bool,
    /// Set while the group uses server-side assignment, as a consumer, share or streams group.
    pub(crate) managed: Option<Box<ManagedGroup>>,
    /// The RocketMQ consumers that use this group id.
    pub(crate) rocketmq_members: Option<Box<RocketMqMembers>>,
}

impl Group {
    /// A group without members. The first join creates one, or the first commit of a simple
    /// consumer.
    pub(crate) fn new(id: Arc<str>, wall_time: Timestamp) -> Self {
        Self {
            id,
            state: GroupState::Empty,
            previous_state: GroupState::Empty,
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            state_since: wall_time,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_members: BTreeMap::new(),
            pending_sync: BTreeSet::new(),
            protocol_support: BTreeMap::new(),
            awaiting_join: 0,
            metadata_bytes: 0,
            subscribed_topics: None,
            seen_recoveries: SeenRecoveries::default(),
            new_member_added: false,
            join_phase: JoinPhase::Deadline,
            join_timer: Timer::default(),
            sync_timer: Timer::default(),
            offsets_timer: Timer::default(),
            offsets: GroupOffsets::default(),
            is_leaderless: false,
            managed: None,
            rocketmq_members: None,
        }
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Whether the group has no members of any protocol.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_kafka_members() && self.active_rocketmq_members().is_none()
    }

    pub(crate) fn has_kafka_members(&self) -> bool {
        self.state != GroupState::Empty
            || self
                .managed
                .as_ref()
                .is_some_and(|managed| !managed.is_empty())
    }

    /// The list of the group's RocketMQ consumers, if it has members other than observers.
    pub(crate) fn active_rocketmq_members(&self) -> Option<&RocketMqMembers> {
        self.rocketmq_members
            .as_deref()
            .filter(|member_list| member_list.has_members())
    }

    /// Whether RocketMQ consumers are members of the group or hold locks in it. Observers do not
    /// count.
    pub(crate) fn has_rocketmq_members_or_locks(&self) -> bool {
        self.rocketmq_members
            .as_ref()
            .is_some_and(|member_list| !member_list.has_only_observers())
    }

    pub(crate) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    /// Whether a member may be subscribed to `topic`, be it a RocketMQ consumer, a member with
    /// server-side assignment (`managed`) or a classic member. If the metadata of classic consumers
    /// cannot be decoded, they may be subscribed to any topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        if let Some(member_list) = self.active_rocketmq_members() {
            return member_list.is_subscribed(topic);
        }
        if let Some(managed) = &self.managed {
            return managed.is_subscribed(topic);
        }
        self.subscribed_topics.as_ref().map_or_else(
            || self.uses_consumer_protocol(),
            |topics| topics.contains(topic),
        )
    }

    /// Whether a member is known to subscribe to `topic`, and so will commit offsets for it. A
    /// share group commits none. `managed` is set for a group with server-side assignment.
    pub(crate) fn commits_offsets_for(&self, topic: &str) -> bool {
        match &self.managed {
            Some(managed) => {
                managed.group_type != crate::managed::GroupType::Share
                    && managed.is_subscribed(topic)
            }
            None => {
                self.active_rocketmq_members()
                    .is_some_and(|list| list.is_subscribed(topic))
                    || self
                        .subscribed_topics
                        .as_ref()
                        .is_some_and(|topics| topics.contains(topic))
            }
        }
    }

    fn transition_to(&mut self, state: GroupState, wall_time: Timestamp) {
        self.previous_state = self.state;
        self.state = state;
        self.state_since = wall_time;
    }

    fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    fn has_all_joined(&self) -> bool {
        self.members.len() == self.awaiting_join && self.pending_members.is_empty()
    }

    /// The longest rebalance timeout of the members.
    fn rebalance_timeout(&self) -> Duration {
        self.members
            .values()
            .map(|member| duration_ms(member.rebalance_timeout_ms))
            .max()
            .unwrap_or_default()
    }

    /// Whether a joining member is compatible with the group: it has the group's protocol type, and
    /// all members support one of its `protocols`. An empty group accepts any that are not empty.
    fn supports_protocols(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.state == GroupState::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let member_count = self.members.len();
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| {
                self.protocol_support
                    .get(&protocol.name)
                    .copied()
                    .unwrap_or(0)
                    == member_count
            })
    }

    /// The protocol that all members support and most of them prefer. The name breaks a tie.
    fn select_protocol(&self) -> Option<Arc<str>> {
        let member_count = self.members.len();
        let mut votes: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member
                .protocols
                .iter()
                .find(|offered| self.protocol_support.get(&offered.name) == Some(&member_count));
            if let Some(protocol) = vote {
                *votes.entry(&protocol.name).or_default() += 1;
            }
        }

        votes
            .into_iter()
            .max_by(|(a_name, a_votes), (b_name, b_votes)| {
                a_votes.cmp(b_votes).then_with(|| b_name.cmp(a_name))
            })
            .map(|(name, _)| Arc::clone(name))
    }

    /// The subscribed topics of all members, from their metadata under the chosen protocol. `None`
    /// if they are unknown: the members are no consumers, no protocol is chosen, or a member's
    /// metadata cannot be decoded.
    fn compute_subscribed_topics(&self) -> Option<BTreeSet<Arc<str>>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }

        let protocol = self.protocol_name.as_deref()?;
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let metadata = member.metadata(Some(protocol));
            for topic in subscription::subscribed_topics(&metadata).ok()? {
                if !topics.contains(topic) {
                    topics.insert(Arc::from(topic));
                }
            }
        }
        Some(topics)
    }

    /// Checks that the member exists, and that `instance_id`, if there is one, belongs to that
    /// member.
    fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupError> {
        // After a session timeout, librdkafka sends an empty member id with its instance id. Nobody
        // has replaced that member, and `FencedInstanceId` would be fatal for it, so it gets
        // `UnknownMemberId`.
        if !member_id.is_empty()
            && let Some(instance_id) = instance_id
        {
            let current = self
                .static_members
                .get(instance_id)
                .ok_or(GroupError::UnknownMemberId)?;
            if **current != *member_id {
                return Err(GroupError::FencedInstanceId);
            }
        }
        if self.members.contains_key(member_id) {
            Ok(())
        } else {
            Err(GroupError::UnknownMemberId)
        }
    }

    /// Adds a member's protocols to the totals in `protocol_support` and `metadata_bytes`.
    fn add_protocol_support(&mut self, protocols: &[Protocol]) {
        self.metadata_bytes += protocols_size(protocols);
        for protocol in protocols {
            *self
                .protocol_support
                .entry(Arc::clone(&protocol.name))
                .or_default() += 1;
        }
    }

    /// Subtracts a member's protocols from the totals in `protocol_support` and `metadata_bytes`.
    fn remove_protocol_support(&mut self, protocols: &[Protocol]) {
        self.metadata_bytes -= protocols_size(protocols);
        for protocol in protocols {
            if let Some(count) = self.protocol_support.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.protocol_support.remove(&protocol.name);
                }
            }
        }
    }

    /// Adds a member and updates the indexes. The member becomes the leader if the group has none.
    fn insert_member(&mut self, member: ClassicMember) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members
                .insert(Arc::clone(instance_id), Arc::clone(&member.id));
        }
        self.add_protocol_support(&member.protocols);
        self.awaiting_join += usize::from(member.waiting_join.is_some());
        if self.leader.is_none() {
            self.leader = Some(Arc::clone(&member.id));
        }
        self.members.insert(Arc::clone(&member.id), member);
    }

    /// Removes a member, and fails its waiting JoinGroup and SyncGroup requests with `error`. The
    /// caller starts the rebalance.
    fn remove_member(&mut self, context: &mut Context<'_>, member_id: &str, error: GroupError) {
        if let Some(mut member) = self.members.remove(member_id) {
            context.timers.cancel(&mut member.session_timer);
            self.remove_protocol_support(&member.protocols);
            if let Some(instance_id) = &member.instance_id {
                self.static_members.remove(instance_id);
            }

            if let Some(token) = member.waiting_join.take() {
                self.awaiting_join -= 1;
                let join_error = JoinError {
                    error,
                    member_id: "".into(),
                };
                // The member is gone, so the error carries no member id.
                context.reply(token, GroupReply::Join(Err(join_error)));
            }

            if let Some(token) = member.waiting_sync.take() {
                context.reply(token, GroupReply::Sync(Err(error)));
            }
        }

        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }

        self.remove_pending_member(context.timers, member_id);
        self.pending_sync.remove(member_id);
    }

    /// Removes a pending member and cancels its timer. Returns whether the member was pending.
    fn remove_pending_member(&mut self, timers: &mut Timers, member_id: &str) -> bool {
        self.pending_members
            .remove(member_id)
            .map(|mut timer| timers.cancel(&mut timer))
            .is_some()
    }

    /// The session timer of a member, joined or pending.
    pub(crate) fn session_timer(&mut self, member_id: &str) -> Option<&mut Timer> {
        match self.members.get_mut(member_id) {
            Some(member) => Some(&mut member.session_timer),
            None => self.pending_members.get_mut(member_id),
        }
    }

    /// Restarts the member's session.
    fn restart_session(&mut self, context: &mut Context<'_>, member_id: &str) {
        if let Some(member) = self.members.get_mut(member_id) {
            let timeout = member.session_timeout();
            context.arm_session_timer(&self.id, member, timeout);
        }
    }

    /// Cancels every timer, before the group is dropped.
    pub(crate) fn cancel_timers(&mut self, timers: &mut Timers) {
        for timer in [
            &mut self.join_timer,
            &mut self.sync_timer,
            &mut self.offsets_timer,
        ] {
            timers.cancel(timer);
        }
        for timer in self.pending_members.values_mut() {
            timers.cancel(timer);
        }
        for member in self.members.values_mut() {
            timers.cancel(&mut member.session_timer);
        }
    }

    /// Fails the waiting JoinGroup and SyncGroup requests of all members with `error`.
    pub(crate) fn fail_waiting_requests(
        &mut self,
        error: GroupError,
        replies: &mut Vec<(RequestToken, GroupReply)>,
    ) {
        for member in self.members.values_mut() {
            if let Some(token) = member.waiting_join.take() {
                let join_error = JoinError {
                    error,
                    member_id: Arc::clone(&member.id),
                };
                replies.push((token, GroupReply::Join(Err(join_error))));
            }
            if let Some(token) = member.waiting_sync.take() {
                replies.push((token, GroupReply::Sync(Err(error))));
            }
        }
        self.awaiting_join = 0;
    }
}

#[cfg(test)]
mod check;

/// The topic recoveries that a group has reacted to. This is not stored, because the committed
/// offsets show a new coordinator which of them are outdated.
#[derive(Debug, Default)]
struct SeenRecoveries {
    /// The version of the topics at the last check.
    topics_version: Option<u64>,
    /// The sum, over the group's partitions, of the leader epoch of each one's last recovery.
    epoch_sum: i64,
}
