//! What a plan is made from besides the image: the use of the disks, and how uneven nodes may be.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::{NodeId, TopicId};

/// What a node reports about its disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// Its log directories that work.
    pub disks: Vec<DiskUsage>,
    /// The sizes of its replicas that are not empty, by topic and partition.
    pub replica_sizes: Vec<(TopicId, Vec<(i32, u64)>)>,
}

/// The file system of a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The directory.
    pub id: Uuid,
    /// The size in bytes.
    pub total: u64,
    /// The bytes that are left.
    pub free: u64,
}

impl DiskUsage {
    /// How full the disk is with `added_bytes` more, in percent.
    #[must_use]
    pub fn used_percent_with(&self, added_bytes: u64) -> u64 {
        let used = u128::from(self.total.saturating_sub(self.free)) + u128::from(added_bytes);
        u64::try_from(used * 100 / u128::from(self.total.max(1))).unwrap_or(u64::MAX)
    }
}

/// How far the loads of two nodes may differ. The larger of the relative and the absolute limit
/// applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    /// The relative limit, in percent of the mean load.
    pub(super) percent: u64,
    /// The absolute limit for bytes.
    pub(super) bytes: u64,
    /// The absolute limit for the number of replicas.
    pub(super) replicas: u64,
}

impl Tolerance {
    /// A round of balancing ends once the nodes are within this tolerance.
    pub const TIGHT: Tolerance = Tolerance {
        percent: 10,
        bytes: 1 << 20,
        replicas: 1,
    };
    /// A round of balancing begins by itself once the nodes exceed this tolerance. The distance to
    /// [`Self::TIGHT`] keeps logs that grow and shrink from causing moves.
    pub const LOOSE: Tolerance = Tolerance {
        percent: 30,
        bytes: 4 << 30,
        replicas: 3,
    };
}

/// What the balancer knows beside the image, and what it may do.
#[derive(Clone, Copy, Debug)]
pub struct BalancerInput<'a> {
    /// The nodes that have answered. No other gets a replica.
    pub disk_reports: &'a BTreeMap<NodeId, DiskReport>,
    /// The nodes whose replicas are rebuilt elsewhere.
    pub dead_nodes: &'a BTreeSet<NodeId>,
    /// A disk that is this full gets only tiny replicas, in percent.
    pub full_percent: u64,
    /// Whether replicas are moved off a disk that has reached `full_percent`.
    pub relieves_full_disks: bool,
    /// How even the nodes are to be; `None` leaves them as they are.
    pub tolerance: Option<Tolerance>,
}
