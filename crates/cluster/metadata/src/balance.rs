//! Plans moves: a pure function from the image and the use of the disks to a list of moves.
//!
//! The same function serves a node that joins, leaves, stays dead or fills up. [`needs`] has the moves that must happen,
//! and [`evening`] those that make the nodes equal. Both work on a [`model`] in which earlier moves count as done.
//!
//! Invariants: no move puts replicas on fewer racks if another choice exists, and while the sizes stay the same, repeated
//! plans come to an end. `docs/design/balance.md` has the reasons.

mod evening;
mod model;
mod needs;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::model::Model;
use crate::{Image, Move, NodeId, TopicId};

/// A node copies this many small replicas at a time,
const SMALL_AT_ONCE: usize = 32;

/// and a large one counts as this many. More at once would only make each of them slower.
const LARGE_COST: usize = 8;

/// The size from which a replica is large.
const LARGE_BYTES: u64 = 16 << 20;

/// What a node tells of its disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Its log directories that work.
    pub disks: Vec<DiskUse>,
    /// The sizes of its replicas that are not empty, by topic and partition.
    pub sizes: Vec<(TopicId, Vec<(i32, u64)>)>,
}

/// The file system of a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUse {
    /// The directory.
    pub id: Uuid,
    /// The size in bytes.
    pub total: u64,
    /// The bytes that are left.
    pub free: u64,
}

impl DiskUse {
    /// How full it is with `more` bytes, in percent.
    #[must_use]
    pub fn percent_with(&self, more: u64) -> u64 {
        let used = u128::from(self.total.saturating_sub(self.free)) + u128::from(more);
        u64::try_from(used * 100 / u128::from(self.total.max(1))).unwrap_or(u64::MAX)
    }
}

/// How far two nodes may differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    /// This share of the mean,
    percent: u64,
    /// or this many bytes,
    bytes: u64,
    /// or this many replicas.
    replicas: u64,
}

impl Tolerance {
    /// Where a round ends.
    pub const TIGHT: Tolerance = Tolerance { percent: 10, bytes: 1 << 20, replicas: 1 };
    /// Where one begins by itself. The distance between the two keeps logs that grow and shrink from causing moves.
    pub const LOOSE: Tolerance = Tolerance { percent: 30, bytes: 4 << 30, replicas: 3 };
}

/// What the balancer knows beside the image, and what it may do.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The nodes that have answered. No other gets a replica.
    pub usage: &'a BTreeMap<NodeId, Usage>,
    /// The nodes whose replicas are rebuilt elsewhere.
    pub dead: &'a BTreeSet<NodeId>,
    /// A disk that is this full gets only tiny replicas, in percent.
    pub full_percent: u64,
    /// Whether such a disk sheds replicas.
    pub sheds: bool,
    /// How even the nodes are to be; `None` leaves them as they are.
    pub evening: Option<Tolerance>,
}

/// What is to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The moves, the most urgent first. Each partition has at most one.
    pub moves: Vec<Move>,
    /// The moves that are under way. Their reasons are not known.
    pub running: Vec<Running>,
    /// The number of partitions that have to move and cannot: they have no leader, or no node has room.
    pub blocked: usize,
    /// Whether the nodes are not evened out for now, because one is down or has not answered.
    pub waits_for_node: bool,
    /// Whether replicas on live nodes are catching up, so that their partitions cannot move yet.
    pub waits_for_replicas: bool,
}

/// A move that is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Running {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The nodes that get a replica.
    pub added: Vec<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
}

/// Plans up to `moves_max` moves.
#[must_use]
pub fn plan(image: &Image, situation: &Situation<'_>, moves_max: usize) -> Plan {
    let mut model = Model::new(image, situation, moves_max);
    needs::cancel_hopeless(&mut model);
    needs::replace_and_resize(&mut model);
    if situation.sheds {
        needs::shed(&mut model);
    }
    if let Some(tolerance) = situation.evening.filter(|_| !model.plan.waits_for_node) {
        evening::even_out(&mut model, tolerance);
    }
    model.plan
}

impl Plan {
    /// The moves that may begin now, so that each node copies only a few replicas at a time.
    #[must_use]
    pub fn next_moves(&self) -> Vec<Move> {
        let cost = |bytes: u64| if bytes >= LARGE_BYTES { LARGE_COST } else { 1 };
        let mut busy = BTreeMap::<NodeId, usize>::new();
        for running in &self.running {
            running
                .added
                .iter()
                .for_each(|node| *busy.entry(*node).or_default() += cost(running.bytes));
        }
        let fits = |wish: &&Move| {
            let fits =
                wish.added().all(|node| busy.get(&node).is_none_or(|busy| *busy < SMALL_AT_ONCE));
            wish.added()
                .filter(|_| fits)
                .for_each(|node| *busy.entry(node).or_default() += cost(wish.bytes));
            fits
        };
        self.moves.iter().filter(fits).cloned().collect()
    }
}
