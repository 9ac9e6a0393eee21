//! The planned and the running moves, and which of them may begin next.

use std::collections::BTreeMap;

use crate::ids::{NodeId, TopicId};
use crate::placement_control::Move;

/// A node copies this many small replicas at a time.
const COPY_COST_MAX: usize = 32;

/// A large replica counts as this many small ones. More copies at once would only make each of them
/// slower.
const LARGE_REPLICA_COST: usize = 8;

/// The size from which a replica is large.
const LARGE_REPLICA_BYTES: u64 = 16 << 20;

/// The balancer's result: the moves to make, and what holds up others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The moves, the most urgent first. Each partition has at most one.
    pub moves: Vec<Move>,
    /// The moves that are under way. Their reasons are not known.
    pub running: Vec<RunningMove>,
    /// The number of partitions that have to move and cannot: they have no leader, or no node has
    /// room.
    pub blocked: usize,
    /// Whether the nodes are not evened out for now, because one is down or has not answered.
    pub waits_for_node: bool,
    /// Whether replicas on live nodes are catching up, so that their partitions cannot move yet.
    pub waits_for_replicas: bool,
}

/// A move that is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningMove {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The nodes that get a replica.
    pub added: Vec<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
}

impl Plan {
    /// The planned reassignments that may begin now, so that each broker copies only a few replicas
    /// at a time. Each running or chosen copy adds a cost to its destination, and a large replica
    /// costs more.
    #[must_use]
    pub fn next_moves(&self) -> Vec<Move> {
        let cost = |bytes: u64| {
            if bytes >= LARGE_REPLICA_BYTES {
                LARGE_REPLICA_COST
            } else {
                1
            }
        };
        let mut copy_costs = BTreeMap::<NodeId, usize>::new();
        for running_move in &self.running {
            running_move
                .added
                .iter()
                .for_each(|node| *copy_costs.entry(*node).or_default() += cost(running_move.bytes));
        }

        let mut startable_moves = Vec::new();
        for planned_move in &self.moves {
            let fits = planned_move.adding_replicas().all(|node| {
                copy_costs
                    .get(&node)
                    .is_none_or(|copy_costs| *copy_costs < COPY_COST_MAX)
            });
            if fits {
                for node in planned_move.adding_replicas() {
                    *copy_costs.entry(node).or_default() += cost(planned_move.bytes);
                }
                startable_moves.push(planned_move.clone());
            }
        }
        startable_moves
    }
}
