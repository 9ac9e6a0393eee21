//! The state of one managed group. The transitions are in the files beside this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use records::Timestamp;

use super::kind::Kind;
use super::pattern::Pattern;
use super::roster::Roster;
use super::share_topics::ShareTopic;
use super::{application, cluster};
use crate::group::state::GroupState;

#[derive(Debug)]
pub(crate) struct ManagedGroup {
    pub(super) id: Arc<str>,
    pub(crate) kind: Kind,
    pub(super) epoch: i32,
    /// The group epoch for which the targets were computed.
    pub(super) target_epoch: i32,
    /// When they were computed. For an empty group, this is when its last member left.
    pub(crate) target_time: Timestamp,
    pub(super) roster: Roster,
    /// The members' regular expressions.
    pub(super) patterns: BTreeMap<Arc<str>, Pattern>,
    /// What the targets were computed from; `None` after a replay.
    pub(super) inputs: Option<cluster::Inputs>,
    /// The assignor does not run before this time.
    pub(super) assign_after: Duration,
    /// The topics that a share group may have queue state for.
    pub(super) used: BTreeMap<[u8; 16], ShareTopic>,
    pub(super) streams: application::Application,
}

impl ManagedGroup {
    /// A group without members. Its epochs start at 1, because a member sends 0 to join.
    pub(crate) fn new(id: Arc<str>, kind: Kind) -> Self {
        Self {
            id,
            kind,
            epoch: 1,
            target_epoch: 1,
            target_time: Timestamp::NONE,
            roster: Roster::new(kind),
            patterns: BTreeMap::new(),
            inputs: None,
            assign_after: Duration::ZERO,
            used: BTreeMap::new(),
            streams: application::Application::default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.roster.members.is_empty()
    }

    pub(crate) fn state(&self) -> GroupState {
        match self.kind {
            _ if self.is_empty() => GroupState::Empty,
            Kind::Share => GroupState::Stable,
            Kind::Streams if !self.streams.is_ready => GroupState::NotReady,
            _ if self.epoch > self.target_epoch => GroupState::Assigning,
            _ if self.roster.iter().all(|m| m.has_reached(self.target_epoch)) => GroupState::Stable,
            _ => GroupState::Reconciling,
        }
    }
}
