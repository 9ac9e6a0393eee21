//! A member of a managed group, and the units of work that it holds.
//!
//! A member has three records: its profile, its target, and its progress towards that target.

use crate::group::protocol::Protocol;
use crate::timers::{Timer, Timers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The epoch with which a member joins.
pub(super) const JOIN_EPOCH: i32 = 0;

/// The epoch of a static member that has left and will return.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// What a unit is a partition of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnitSource {
    /// A topic, by id.
    Topic([u8; 16]),
    /// A subtopology. The member runs the task.
    Active(Arc<str>),
    /// A subtopology. The member keeps a copy of the task's state.
    Standby(Arc<str>),
}

/// What a member can be assigned: a partition or a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AssignmentUnit {
    /// The topic or subtopology.
    pub source: UnitSource,
    /// The partition.
    pub partition: i32,
}

/// An assignment.
pub type AssignmentUnits = BTreeSet<AssignmentUnit>;

/// Units, each with the member epoch in which the member got it.
pub(super) type UnitEpochs = BTreeMap<AssignmentUnit, i32>;

impl UnitSource {
    /// The topic's id; `None` for tasks.
    #[must_use]
    pub fn topic(&self) -> Option<[u8; 16]> {
        match self {
            Self::Topic(id) => Some(*id),
            Self::Active(_) | Self::Standby(_) => None,
        }
    }

    /// The subtopology; `None` for a topic.
    #[must_use]
    pub fn subtopology(&self) -> Option<&Arc<str>> {
        match self {
            Self::Topic(_) => None,
            Self::Active(id) | Self::Standby(id) => Some(id),
        }
    }

    /// A unit for each of the partitions.
    pub fn units(
        self,
        partitions: impl IntoIterator<Item = i32>,
    ) -> impl Iterator<Item = AssignmentUnit> {
        partitions.into_iter().map(move |partition| AssignmentUnit {
            source: self.clone(),
            partition,
        })
    }
}

impl AssignmentUnit {
    /// Groups sorted partitions or tasks by their topic or subtopology. Returns each of those with
    /// its partition indexes.
    pub fn group_by_source<'a>(
        units: impl IntoIterator<Item = &'a Self>,
    ) -> Vec<(&'a UnitSource, Vec<i32>)> {
        let mut sources: Vec<(&UnitSource, Vec<i32>)> = Vec::new();
        for unit in units {
            match sources.last_mut() {
                Some((source, partitions)) if **source == unit.source => {
                    partitions.push(unit.partition);
                }
                _ => sources.push((&unit.source, vec![unit.partition])),
            }
        }
        sources
    }

    /// This task in another role; `None` for a partition of a topic.
    pub(super) fn in_role(&self, role: fn(Arc<str>) -> UnitSource) -> Option<Self> {
        let source = role(Arc::clone(self.source.subtopology()?));
        Some(Self {
            source,
            partition: self.partition,
        })
    }
}

/// The settings and the subscription that a member has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberProfile {
    /// `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// Its rack.
    pub rack_id: Option<Arc<str>>,
    /// Its client id.
    pub client_id: Arc<str>,
    /// Its address.
    pub client_host: Arc<str>,
    /// How long it may take to revoke units.
    pub rebalance_timeout_ms: i32,
    /// The topics that it wants. Empty in a streams group.
    pub subscription: Subscription,
    /// The assignor that it prefers.
    pub assignor: Option<Arc<str>>,
    /// Set if it speaks the classic protocol.
    pub classic: Option<ClassicMetadata>,
    /// Its process, in a streams group.
    pub process: Process,
}

/// The topics that a member wants.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    /// Topics by name, sorted and distinct.
    pub names: Arc<[Arc<str>]>,
    /// Topics whose whole name matches this regular expression.
    pub regex: Option<Arc<str>>,
}

/// Sorts names for a [`Subscription`].
pub(super) fn sorted_names(names: impl IntoIterator<Item = Arc<str>>) -> Arc<[Arc<str>]> {
    names
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// The JoinGroup request of a classic member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicMetadata {
    /// Its own session timeout.
    pub session_timeout_ms: i32,
    /// Its protocols, in order of preference.
    pub protocols: Vec<Protocol>,
}

/// An instance of a Kafka Streams application. Each of its threads is a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// Its id.
    pub id: Arc<str>,
    /// The epoch of its topology.
    pub topology_epoch: i32,
    /// Where it answers queries.
    pub endpoint: Option<Endpoint>,
    /// Its client tags.
    pub tags: BTreeMap<Arc<str>, Arc<str>>,
}

/// `application.server` of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The host.
    pub host: Arc<str>,
    /// The port.
    pub port: u16,
}

/// How far a member has come towards its target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CurrentAssignment {
    pub(super) epoch: i32,
    /// The epoch that the member still has if it missed the last reply.
    pub(super) previous_epoch: i32,
    pub(super) assigned: UnitEpochs,
    /// The units that the member was told to revoke. It has not confirmed that yet.
    pub(super) revoking: UnitEpochs,
    /// Other members still hold a part of its target.
    pub(super) has_unreleased_units: bool,
}

impl CurrentAssignment {
    pub(super) fn owned_units(&self) -> impl Iterator<Item = &AssignmentUnit> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

#[derive(Debug, Default)]
pub(super) struct ManagedMember {
    pub(super) id: Arc<str>,
    pub(super) profile: MemberProfile,
    pub(super) target_assignment: AssignmentUnits,
    pub(super) current: CurrentAssignment,
    pub(super) session_timer: Timer,
    /// Runs while the group waits for the member to revoke, or for a classic one to join or sync.
    pub(super) rebalance_timer: Timer,
    /// The positions of its local state. No record has them.
    pub(super) task_offsets: TaskOffsets,
    pub(super) task_end_offsets: TaskOffsets,
    /// This coordinator has sent the endpoints to the member. Their epoch alone cannot tell,
    /// because it restarts with each coordinator.
    pub(super) knows_endpoints: bool,
}

impl ManagedMember {
    pub(super) fn new(id: Arc<str>) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    pub(super) fn is_reconciled_to(&self, target_epoch: i32) -> bool {
        let progress = &self.current;
        progress.epoch == target_epoch
            && progress.revoking.is_empty()
            && !progress.has_unreleased_units
    }

    pub(super) fn cancel_timers(&mut self, timers: &mut Timers) {
        timers.cancel(&mut self.session_timer);
        timers.cancel(&mut self.rebalance_timer);
    }
}

/// Positions in the changelogs of tasks. The tasks have the active role.
pub type TaskOffsets = Vec<(AssignmentUnit, i64)>;
