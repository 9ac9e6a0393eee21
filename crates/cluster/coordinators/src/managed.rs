//! Managed groups, whose work the coordinator assigns: consumer groups (KIP-848), share groups
//! (KIP-932) and streams groups (KIP-1071). One mechanism serves all three.
//!
//! A change of the members raises the group epoch (`heartbeat`). An assignor then computes a target
//! for that epoch (`target`). Each member moves to its target with its own heartbeats
//! (`reconcile`). No request is parked.
//!
//! Invariants:
//! - member epoch <= target epoch <= group epoch;
//! - outside of share groups, a member gets a partition or an active task only while no other holds
//!   it;
//! - a process holds a task in one role at most;
//! - every prefix of the records can be replayed, and all of them rebuild every member exactly.

mod application;
mod assignors;
mod classic;
pub(crate) mod cluster;
mod codec;
mod describe;
pub(crate) mod description;
pub(crate) mod error;
pub(crate) mod group;
mod heartbeat;
pub(crate) mod kind;
pub(crate) mod member;
mod membership;
pub(crate) mod messages;
mod offsets;
mod pattern;
mod persist;
mod reconcile;
pub(crate) mod schema;
mod share;
pub(crate) mod share_topics;
mod streams;
mod target;
mod topology;

pub use cluster::{Assignor, AssignorTopicInfo, Cluster, ManagedGroupConfig, Topics};
pub use description::{ManagedGroupDescription, MemberDescription};
pub use error::DetailedGroupError;
pub use kind::GroupType;
pub use member::{
    AssignmentUnit, AssignmentUnits, ClassicMetadata, Endpoint, MemberProfile, Process,
    Subscription, TaskOffsets, UnitSource,
};
pub use messages::{EndpointPartitions, Heartbeat, HeartbeatReply, StreamsHeartbeat, StreamsReply};
pub use share_topics::{ShareChange, ShareTopic, ShareTopics};
pub use topology::{Copartition, InternalTopic, Status, Subtopology, Topology};

#[cfg(test)]
mod tests;
