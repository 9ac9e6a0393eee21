//! One classic group: its members, its generation and its state.
//!
//! This file has the state and the functions that keep it consistent. The transitions are in `join`,
//! `rebalance`, `sync` and `session`, descriptions in `describe`, records in `persist`.
//!
//! While a group uses a newer protocol, `managed` has its members. The classic state is then empty, and
//! only the offsets are used. `migrate` converts between the two.
//!
//! Invariants:
//! - `awaiting_join` is the number of members with a parked join; `supported` counts how many members
//!   offer each protocol; `metadata_bytes` sums what they offer; `statics` names exactly the members
//!   with an instance id;
//! - `leader` names a member, or there are no members;
//! - a join is parked only in `PreparingRebalance`, a sync only in `CompletingRebalance`;
//! - a group has no members in `Empty`, and some in `Stable` and `CompletingRebalance`;
//! - all members share at least one protocol.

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
pub(crate) mod turn;

use self::member::{Member, duration_ms, protocols_len};
use self::protocol::Protocol;
use self::state::CONSUMER;
use self::turn::Context;
use crate::effects::Token;
use crate::error::GroupError;
use crate::managed::group::ManagedGroup;
use crate::member_list::GroupMembers;
use crate::offsets::GroupOffsets;
use crate::reply::{GroupReply, JoinRefused};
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
    /// The first rebalance of an empty group waits for more members. `delay` is running now, and may be
    /// extended by up to `left`.
    Initial { delay: Duration, left: Duration },
    /// Members that have not joined are removed.
    Deadline,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: Arc<str>,
    pub(crate) state: GroupState,
    previous: GroupState,
    pub(crate) generation: i32,
    pub(crate) protocol_type: Option<Arc<str>>,
    protocol_name: Option<Arc<str>>,
    leader: Option<Arc<str>>,
    pub(crate) state_since: Timestamp,
    members: BTreeMap<Arc<str>, Member>,
    /// Instance id to member id.
    statics: BTreeMap<Arc<str>, Arc<str>>,
    /// Member ids that were given out and have not joined.
    pub(crate) pending: BTreeMap<Arc<str>, Timer>,
    /// Members of this generation that have not synced yet.
    pending_sync: BTreeSet<Arc<str>>,
    supported: BTreeMap<Arc<str>, usize>,
    awaiting_join: usize,
    metadata_bytes: usize,
    /// The topics that the members are subscribed to, if the protocol type shows them.
    pub(crate) subscribed: Option<BTreeSet<Arc<str>>>,
    /// A member joined during the initial delay, so the delay may be extended.
    new_member_added: bool,
    join_phase: JoinPhase,
    pub(crate) join_timer: Timer,
    pub(crate) sync_timer: Timer,
    pub(crate) offsets_timer: Timer,
    pub(crate) offsets: GroupOffsets,
    recoveries: SeenRecoveries,
    /// The stored record named no leader, so no member watches the topics for changes until the group rebalances.
    is_leaderless: bool,
    pub(crate) managed: Option<Box<ManagedGroup>>,
    pub(crate) member_list: Option<Box<GroupMembers>>,
}

impl Group {
    /// A group without members. The first join creates one, or the first commit of a simple consumer.
    pub(crate) fn new(id: Arc<str>, wall: Timestamp) -> Self {
        Self {
            id,
            state: GroupState::Empty,
            previous: GroupState::Empty,
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            state_since: wall,
            members: BTreeMap::new(),
            statics: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_sync: BTreeSet::new(),
            supported: BTreeMap::new(),
            awaiting_join: 0,
            metadata_bytes: 0,
            subscribed: None,
            recoveries: SeenRecoveries::default(),
            new_member_added: false,
            join_phase: JoinPhase::Deadline,
            join_timer: Timer::default(),
            sync_timer: Timer::default(),
            offsets_timer: Timer::default(),
            offsets: GroupOffsets::default(),
            is_leaderless: false,
            managed: None,
            member_list: None,
        }
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Whether the group has no members of any protocol.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_kafka_members() && self.active_member_list().is_none()
    }

    pub(crate) fn has_kafka_members(&self) -> bool {
        self.state != GroupState::Empty || self.managed.as_ref().is_some_and(|m| !m.is_empty())
    }

    /// The member list, if it has members.
    pub(crate) fn active_member_list(&self) -> Option<&GroupMembers> {
        self.member_list.as_deref().filter(|member_list| member_list.has_members())
    }

    /// Whether the group has a member list with members or locks. Guests do not count.
    pub(crate) fn has_member_list(&self) -> bool {
        self.member_list.as_ref().is_some_and(|it| !it.has_only_guests())
    }

    pub(crate) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER)
    }

    /// Whether the group may be subscribed to `topic`. If the metadata cannot be decoded, it may be
    /// subscribed to any topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        if let Some(member_list) = self.active_member_list() {
            return member_list.is_subscribed(topic);
        }
        if let Some(managed) = &self.managed {
            return managed.is_subscribed(topic);
        }
        self.subscribed
            .as_ref()
            .map_or_else(|| self.uses_consumer_protocol(), |topics| topics.contains(topic))
    }

    /// Whether a member has subscribed to `topic`, and will commit offsets for it. A share group has queues instead.
    pub(crate) fn reads_without_queue(&self, topic: &str) -> bool {
        match &self.managed {
            Some(managed) => {
                managed.kind != crate::managed::Kind::Share && managed.is_subscribed(topic)
            }
            None => {
                self.active_member_list().is_some_and(|list| list.is_subscribed(topic))
                    || self.subscribed.as_ref().is_some_and(|topics| topics.contains(topic))
            }
        }
    }

    fn transition(&mut self, state: GroupState, wall: Timestamp) {
        self.previous = self.state;
        self.state = state;
        self.state_since = wall;
    }

    fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    fn has_all_joined(&self) -> bool {
        self.members.len() == self.awaiting_join && self.pending.is_empty()
    }

    /// The longest rebalance timeout of the members.
    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|m| duration_ms(m.rebalance_timeout_ms)).max().unwrap_or_default()
    }

    /// Whether all members support one of `protocols`.
    fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.state == GroupState::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let all = self.members.len();
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|p| self.supported.get(&p.name).copied().unwrap_or(0) == all)
    }

    /// The protocol that all members support and most of them prefer. The name breaks a tie.
    fn select_protocol(&self) -> Option<Arc<str>> {
        let all = self.members.len();
        let mut votes: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member.protocols.iter().find(|p| self.supported.get(&p.name) == Some(&all));
            if let Some(protocol) = vote {
                *votes.entry(&protocol.name).or_default() += 1;
            }
        }

        votes
            .into_iter()
            .max_by(|(a_name, a), (b_name, b)| a.cmp(b).then_with(|| b_name.cmp(a_name)))
            .map(|(name, _)| Arc::clone(name))
    }

    /// The subscribed topics of all members, from their metadata under the chosen protocol.
    fn compute_subscribed(&self) -> Option<BTreeSet<Arc<str>>> {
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

    /// Checks that the member exists, and that `instance_id`, if there is one, belongs to that member.
    fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupError> {
        // After a session timeout, librdkafka sends an empty member id with its instance id. Nobody has replaced that member, and
        // `FencedInstanceId` would be fatal for it, so it gets `UnknownMemberId`.
        if !member_id.is_empty()
            && let Some(instance_id) = instance_id
        {
            let current = self.statics.get(instance_id).ok_or(GroupError::UnknownMemberId)?;
            if **current != *member_id {
                return Err(GroupError::FencedInstanceId);
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(GroupError::UnknownMemberId) }
    }

    /// Adds a member's protocols to the totals in `supported` and `metadata_bytes`.
    fn count_protocols(&mut self, protocols: &[Protocol]) {
        self.metadata_bytes += protocols_len(protocols);
        for protocol in protocols {
            *self.supported.entry(Arc::clone(&protocol.name)).or_default() += 1;
        }
    }

    /// Subtracts a member's protocols from the totals in `supported` and `metadata_bytes`.
    fn discount_protocols(&mut self, protocols: &[Protocol]) {
        self.metadata_bytes -= protocols_len(protocols);
        for protocol in protocols {
            if let Some(count) = self.supported.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(&protocol.name);
                }
            }
        }
    }

    /// Adds a member and updates the indexes. The member becomes the leader if the group has none.
    fn insert_member(&mut self, member: Member) {
        if let Some(instance_id) = &member.instance_id {
            self.statics.insert(Arc::clone(instance_id), Arc::clone(&member.id));
        }
        self.count_protocols(&member.protocols);
        self.awaiting_join += usize::from(member.join.is_some());
        if self.leader.is_none() {
            self.leader = Some(Arc::clone(&member.id));
        }
        self.members.insert(Arc::clone(&member.id), member);
    }

    /// Removes a member and answers its parked requests with `error`. The caller starts the rebalance.
    fn remove_member(&mut self, context: &mut Context<'_>, member_id: &str, error: GroupError) {
        if let Some(mut member) = self.members.remove(member_id) {
            context.timers.cancel(&mut member.session);
            self.discount_protocols(&member.protocols);
            if let Some(instance_id) = &member.instance_id {
                self.statics.remove(instance_id);
            }

            if let Some(token) = member.join.take() {
                self.awaiting_join -= 1;
                let refused = JoinRefused { error, member_id: "".into() };
                context.reply(token, GroupReply::Join(Err(refused)));
            }

            if let Some(token) = member.sync.take() {
                context.reply(token, GroupReply::Sync(Err(error)));
            }
        }

        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }

        self.remove_pending(context.timers, member_id);
        self.pending_sync.remove(member_id);
    }

    /// Removes a pending member and cancels its timer. Returns whether the member was pending.
    fn remove_pending(&mut self, timers: &mut Timers, member_id: &str) -> bool {
        self.pending.remove(member_id).map(|mut timer| timers.cancel(&mut timer)).is_some()
    }

    /// The session timer of a member, joined or pending.
    pub(crate) fn session_timer(&mut self, member_id: &str) -> Option<&mut Timer> {
        match self.members.get_mut(member_id) {
            Some(member) => Some(&mut member.session),
            None => self.pending.get_mut(member_id),
        }
    }

    /// Restarts the member's session.
    fn touch(&mut self, context: &mut Context<'_>, member_id: &str) {
        if let Some(member) = self.members.get_mut(member_id) {
            let timeout = member.session_timeout();
            context.arm_session(&self.id, member, timeout);
        }
    }

    /// Cancels every timer, before the group is dropped.
    pub(crate) fn cancel_timers(&mut self, timers: &mut Timers) {
        for timer in [&mut self.join_timer, &mut self.sync_timer, &mut self.offsets_timer] {
            timers.cancel(timer);
        }
        for timer in self.pending.values_mut() {
            timers.cancel(timer);
        }
        for member in self.members.values_mut() {
            timers.cancel(&mut member.session);
        }
    }

    /// Answers all parked requests with `error`.
    pub(crate) fn release(&mut self, error: GroupError, replies: &mut Vec<(Token, GroupReply)>) {
        for member in self.members.values_mut() {
            if let Some(token) = member.join.take() {
                let refused = JoinRefused { error, member_id: Arc::clone(&member.id) };
                replies.push((token, GroupReply::Join(Err(refused))));
            }
            if let Some(token) = member.sync.take() {
                replies.push((token, GroupReply::Sync(Err(error))));
            }
        }
        self.awaiting_join = 0;
    }
}

#[cfg(test)]
mod check;

/// The topic recoveries that a group has reacted to. This is not stored, because the committed offsets show a new coordinator
/// which of them are outdated.
#[derive(Debug, Default)]
struct SeenRecoveries {
    /// The version of the topics at the last check.
    version: Option<u64>,
    /// The sum, over the group's partitions, of the leader epoch of each one's last recovery.
    epochs: i64,
}
