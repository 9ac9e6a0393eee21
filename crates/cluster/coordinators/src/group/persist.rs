//! Converts a group to and from its record.
//!
//! The record has the metadata of the chosen protocol only. After a restart, the other protocols of
//! a member are unknown until it rejoins.

use super::Group;
use super::member::ClassicMember;
use super::protocol::Protocol;
use super::state::GroupState;
use crate::effects::record::CoordinatorRecord;
use crate::schema::group_metadata::{GroupMetadata, MemberMetadata, group_key};
use crate::timers::{Timer, Timers};
use records::Timestamp;
use std::sync::Arc;

impl Group {
    /// The group's record; `None` if it is larger than `bytes_max`.
    pub(super) fn to_record(&self, bytes_max: usize) -> Option<CoordinatorRecord> {
        let key = group_key(&self.id);
        let value = self.to_metadata().encode();
        (key.len() + value.len() <= bytes_max).then_some(CoordinatorRecord {
            key,
            value: Some(value),
        })
    }

    /// The record of a new group, which has had no generation.
    pub(crate) fn to_initial_record(&self) -> CoordinatorRecord {
        let metadata = GroupMetadata {
            protocol_type: String::new(),
            generation: 0,
            protocol: None,
            leader: None,
            state_since: self.state_since,
            members: Vec::new(),
        };
        CoordinatorRecord {
            key: group_key(&self.id),
            value: Some(metadata.encode()),
        }
    }

    /// The record that deletes the group.
    pub(crate) fn to_tombstone(&self) -> CoordinatorRecord {
        CoordinatorRecord {
            key: group_key(&self.id),
            value: None,
        }
    }

    /// The group and its members as they are stored in the group's record of `__consumer_offsets`.
    pub(crate) fn to_metadata(&self) -> GroupMetadata {
        let protocol = self.protocol_name.as_deref();
        let members = self.members.values().map(|member| MemberMetadata {
            member_id: Arc::clone(&member.id),
            instance_id: member.instance_id.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: Arc::clone(&member.assignment),
        });
        GroupMetadata {
            protocol_type: self.protocol_type.as_deref().unwrap_or("").to_owned(),
            generation: self.generation,
            protocol: self.protocol_name.as_deref().map(ToOwned::to_owned),
            leader: self.leader.as_deref().map(ToOwned::to_owned),
            state_since: self.state_since,
            members: members.collect(),
        }
    }

    /// Replaces the classic group's state with that of a stored record. Keeps the offsets, which
    /// have records of their own.
    pub(crate) fn restore(&mut self, timers: &mut Timers, metadata: GroupMetadata) {
        self.reset_classic_state(timers, metadata.state_since);
        self.state = if metadata.members.is_empty() {
            GroupState::Empty
        } else {
            GroupState::Stable
        };
        self.previous_state = self.state;
        self.generation = metadata.generation;
        self.protocol_type = Some(metadata.protocol_type)
            .filter(|protocol_type| !protocol_type.is_empty())
            .map(Arc::from);
        self.protocol_name = metadata.protocol.map(Arc::from);

        let protocol = self.protocol_name.clone().unwrap_or_else(|| "".into());
        for member in metadata.members {
            self.remove_duplicate_member(&member);
            self.insert_member(ClassicMember {
                id: member.member_id,
                instance_id: member.instance_id,
                client_id: member.client_id,
                client_host: member.client_host,
                session_timeout_ms: member.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                protocols: vec![Protocol {
                    name: Arc::clone(&protocol),
                    metadata: member.subscription,
                }],
                assignment: member.assignment,
                is_new: false,
                waiting_join: None,
                waiting_sync: None,
                session_timer: Timer::default(),
            });
        }

        self.is_leaderless = metadata.leader.is_none() && self.has_members();
        let leader = metadata
            .leader
            .as_deref()
            .and_then(|id| self.members.get_key_value(id));
        if let Some((leader, _)) = leader {
            self.leader = Some(Arc::clone(leader));
        }
        self.subscribed_topics = self.compute_subscribed_topics();
    }

    /// Resets the classic group to one without members. Keeps the offsets, which a deleted group
    /// may have left, and the members of other protocols.
    pub(crate) fn reset_classic_state(&mut self, timers: &mut Timers, state_since: Timestamp) {
        // Take this timer out first, so that it is not cancelled.
        let offsets_timer = std::mem::take(&mut self.offsets_timer);
        self.cancel_timers(timers);
        let managed = self.managed.take();
        let offsets = std::mem::take(&mut self.offsets);
        *self = Self {
            offsets,
            offsets_timer,
            managed,
            rocketmq_members: self.rocketmq_members.take(),
            ..Self::new(Arc::clone(&self.id), state_since)
        };
    }

    /// Removes any member with the same member id or instance id as `member`. So if a record names
    /// one twice, the last entry wins.
    fn remove_duplicate_member(&mut self, member: &MemberMetadata) {
        let same_instance = member
            .instance_id
            .as_ref()
            .and_then(|id| self.static_members.get(id))
            .cloned();
        for id in same_instance.iter().chain([&member.member_id]) {
            if let Some(duplicate) = self.members.remove(id) {
                self.remove_protocol_support(&duplicate.protocols);
                if let Some(instance_id) = &duplicate.instance_id {
                    self.static_members.remove(instance_id);
                }
                if self.is_leader(id) {
                    self.leader = self.members.keys().next().cloned();
                }
            }
        }
    }

    /// Starts a session for every member, after the group was loaded or converted. Starts a
    /// rebalance if the stored record named no leader, or if the group is too large.
    pub(crate) fn begin_sessions(&mut self, context: &mut crate::group::context::Context<'_>) {
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            self.restart_session(context, &id);
        }
        let size_max = usize::try_from(context.config.group_size_max).unwrap_or(usize::MAX);
        // If the limit was lowered, a rebalance removes the surplus members.
        if std::mem::take(&mut self.is_leaderless) || self.members.len() > size_max {
            self.prepare_rebalance(context);
        }
    }
}
