//! Managed groups, whose work the coordinator assigns: consumer groups (KIP-848), share groups (KIP-932)
//! and streams groups (KIP-1071). One mechanism serves all three.
//!
//! A change of the members raises the group epoch (`heartbeat`). An assignor then computes a target for
//! that epoch (`target`). Each member moves to its target with its own heartbeats (`reconcile`). No
//! request is parked.
//!
//! Invariants:
//! - member epoch <= target epoch <= group epoch;
//! - outside of share groups, a member gets a partition or an active task only while no other holds it;
//! - a process holds a task in one role at most;
//! - every prefix of the records can be replayed, and all of them rebuild every member exactly.

mod assignors;
mod classic;
mod cluster;
mod codec;
mod describe;
mod heartbeat;
mod member;
mod messages;
mod offsets;
mod pattern;
mod persist;
mod reconcile;
mod roster;
mod schema;
mod share;
mod streams;
mod target;
mod topology;

pub use assignors::Assignor;
pub use cluster::{Cluster, Rules, TopicShape, Topics};
pub use describe::{Description, MemberDescription};
pub use member::{Classic, Endpoint, Process, Profile, Source, Subscription, Unit, Units};
pub use messages::{Accepted, Heartbeat, Refused, StreamsHeartbeat, TaskOffsets};
pub use share::{ShareChange, ShareTopic, ShareTopics};
pub use streams::{EndpointPartitions, Status, StreamsReply};
pub use topology::{Copartition, InternalTopic, Subtopology, Topology};

pub(crate) use cluster::{NoTopics, View};
pub(crate) use schema::RecordKey;

use crate::group::GroupState;
use pattern::Pattern;
use records::Timestamp;
use roster::Roster;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The protocol of a managed group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Each partition has one reader.
    #[default]
    Consumer,
    /// Members may share a partition.
    Share,
    /// Members run the tasks of a Kafka Streams application.
    Streams,
}

impl Kind {
    /// Kafka's name of the group type, which is also the protocol type.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

#[derive(Debug)]
pub(crate) struct ManagedGroup {
    id: Arc<str>,
    pub(crate) kind: Kind,
    epoch: i32,
    /// The group epoch for which the targets were computed.
    target_epoch: i32,
    /// When they were computed. For an empty group, this is when its last member left.
    pub(crate) target_time: Timestamp,
    roster: Roster,
    /// The members' regular expressions.
    patterns: BTreeMap<Arc<str>, Pattern>,
    /// What the targets were computed from; `None` after a replay.
    inputs: Option<target::Inputs>,
    /// The assignor does not run before this time.
    assign_after: Duration,
    /// The topics that a share group may have queue state for.
    used: BTreeMap<[u8; 16], ShareTopic>,
    streams: streams::Application,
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
            streams: streams::Application::default(),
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

#[cfg(test)]
mod tests;
