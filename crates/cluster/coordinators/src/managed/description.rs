//! What the description of a managed group contains.

use std::sync::Arc;

use super::member::{AssignmentUnits, MemberProfile, TaskOffsets};
use super::topology::Topology;
use crate::group::state::GroupState;

/// A managed group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedGroupDescription {
    /// Its state.
    pub state: GroupState,
    /// The group epoch.
    pub epoch: i32,
    /// The group epoch for which the targets were computed.
    pub target_epoch: i32,
    /// The name of its assignor.
    pub assignor: &'static str,
    /// The topology of a streams group, with the sizes of the internal topics if they are known.
    pub topology: Topology,
    /// Its members.
    pub members: Vec<MemberDescription>,
}

/// A member of a managed group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDescription {
    /// The member id.
    pub id: Arc<str>,
    /// The member epoch.
    pub epoch: i32,
    /// What it has said about itself.
    pub profile: MemberProfile,
    /// The units that it may work on.
    pub assigned: AssignmentUnits,
    /// The units that it will have in the end.
    pub target: AssignmentUnits,
    /// How far its local state has come.
    pub task_offsets: TaskOffsets,
    /// The ends of its changelogs.
    pub task_end_offsets: TaskOffsets,
}
