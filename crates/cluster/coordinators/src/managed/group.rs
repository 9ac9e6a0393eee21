//! The state of one managed group. The transitions are in the files beside this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use records::Timestamp;

use super::kind::GroupType;
use super::membership::Membership;
use super::pattern::TopicPattern;
use super::share_topics::ShareTopic;
use super::{application, cluster};
use crate::group::state::GroupState;

/// A group with server-side assignment: a consumer group (KIP-848), a share group (KIP-932) or a
/// streams group (KIP-1071).
#[derive(Debug)]
pub(crate) struct ManagedGroup {
    pub(super) id: Arc<str>,
    pub(crate) group_type: GroupType,
    pub(super) epoch: i32,
    /// The group epoch for which the targets were computed.
    pub(super) target_epoch: i32,
    /// When they were computed. For an empty group, this is when its last member left.
    pub(crate) target_time: Timestamp,
    pub(super) membership: Membership,
    /// The members' regular expressions.
    pub(super) patterns: BTreeMap<Arc<str>, TopicPattern>,
    /// What the targets were computed from; `None` after a replay.
    pub(super) assignor_inputs: Option<cluster::AssignorInputs>,
    /// The assignor does not run before this time.
    pub(super) next_assignment_time: Duration,
    /// The topics that a share group may have queue state for.
    pub(super) share_topics: BTreeMap<[u8; 16], ShareTopic>,
    pub(super) streams: application::StreamsApplication,
}

impl ManagedGroup {
    /// A group with server-side assignment that has no members yet. Its epochs start at 1, because
    /// a member sends 0 to join.
    pub(crate) fn new(id: Arc<str>, group_type: GroupType) -> Self {
        Self {
            id,
            group_type,
            epoch: 1,
            target_epoch: 1,
            target_time: Timestamp::NONE,
            membership: Membership::new(group_type),
            patterns: BTreeMap::new(),
            assignor_inputs: None,
            next_assignment_time: Duration::ZERO,
            share_topics: BTreeMap::new(),
            streams: application::StreamsApplication::default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.membership.members.is_empty()
    }

    /// Derives the group's state from its epochs and its members. A share group is always stable
    /// while it has members.
    pub(crate) fn state(&self) -> GroupState {
        match self.group_type {
            _ if self.is_empty() => GroupState::Empty,
            GroupType::Share => GroupState::Stable,
            GroupType::Streams if !self.streams.is_ready => GroupState::NotReady,
            _ if self.epoch > self.target_epoch => GroupState::Assigning,
            _ if self
                .membership
                .iter()
                .all(|member| member.is_reconciled_to(self.target_epoch)) =>
            {
                GroupState::Stable
            }
            _ => GroupState::Reconciling,
        }
    }
}
