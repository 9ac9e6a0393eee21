//! A member of a managed group, and the units of work that it holds.
//!
//! A member has three records: its profile, its target, and its progress towards that target.

use crate::group::protocol::Protocol;
use crate::timers::{Timer, Timers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The epoch with which a member joins.
pub(super) const JOINING: i32 = 0;

/// The epoch of a static member that has left and will return.
pub(super) const AWAY: i32 = -2;

/// What a unit is a partition of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A topic, by id.
    Topic([u8; 16]),
    /// A subtopology. The member runs the task.
    Active(Arc<str>),
    /// A subtopology. The member keeps a copy of the task's state.
    Standby(Arc<str>),
}

/// What a member can be assigned: a partition or a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unit {
    /// The topic or subtopology.
    pub source: Source,
    /// The partition.
    pub partition: i32,
}

/// An assignment.
pub type Units = BTreeSet<Unit>;

/// Units, each with the member epoch in which the member got it.
pub(super) type HeldUnits = BTreeMap<Unit, i32>;

impl Source {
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
    pub fn units(self, partitions: impl IntoIterator<Item = i32>) -> impl Iterator<Item = Unit> {
        partitions.into_iter().map(move |partition| Unit { source: self.clone(), partition })
    }
}

impl Unit {
    /// Groups sorted units by their source.
    pub fn by_source<'a>(units: impl IntoIterator<Item = &'a Self>) -> Vec<(&'a Source, Vec<i32>)> {
        let mut sources: Vec<(&Source, Vec<i32>)> = Vec::new();
        for unit in units {
            match sources.last_mut() {
                Some((source, numbers)) if **source == unit.source => numbers.push(unit.partition),
                _ => sources.push((&unit.source, vec![unit.partition])),
            }
        }
        sources
    }

    /// This task in another role; `None` for a partition of a topic.
    pub(super) fn in_role(&self, role: fn(Arc<str>) -> Source) -> Option<Self> {
        let source = role(Arc::clone(self.source.subtopology()?));
        Some(Self { source, partition: self.partition })
    }
}

/// The settings and the subscription that a member has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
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
    pub classic: Option<Classic>,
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
    names.into_iter().collect::<BTreeSet<_>>().into_iter().collect()
}

/// The JoinGroup request of a classic member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Classic {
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
pub(super) struct Progress {
    pub(super) epoch: i32,
    /// The epoch that the member still has if it missed the last reply.
    pub(super) previous_epoch: i32,
    pub(super) assigned: HeldUnits,
    /// The units that the member was told to revoke. It has not confirmed that yet.
    pub(super) revoking: HeldUnits,
    /// Other members still hold a part of its target.
    pub(super) is_waiting: bool,
}

impl Progress {
    pub(super) fn held(&self) -> impl Iterator<Item = &Unit> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) id: Arc<str>,
    pub(super) profile: Profile,
    pub(super) target: Units,
    pub(super) progress: Progress,
    pub(super) session: Timer,
    /// Runs while the group waits for the member to revoke, or for a classic one to join or sync.
    pub(super) rebalance: Timer,
    /// The positions of its local state. No record has them.
    pub(super) task_offsets: TaskOffsets,
    pub(super) task_end_offsets: TaskOffsets,
    /// This coordinator has sent the endpoints to the member. Their epoch alone cannot tell, because it restarts with each
    /// coordinator.
    pub(super) knows_endpoints: bool,
}

impl Member {
    pub(super) fn new(id: Arc<str>) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn has_reached(&self, target_epoch: i32) -> bool {
        let progress = &self.progress;
        progress.epoch == target_epoch && progress.revoking.is_empty() && !progress.is_waiting
    }

    pub(super) fn cancel_timers(&mut self, timers: &mut Timers) {
        timers.cancel(&mut self.session);
        timers.cancel(&mut self.rebalance);
    }
}

/// Positions in the changelogs of tasks. The tasks have the active role.
pub type TaskOffsets = Vec<(Unit, i64)>;
