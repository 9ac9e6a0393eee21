//! What controls the placement of replicas and leaders: the requests of operators, and the disks
//! that cannot write.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::{NodeId, TopicId};
use crate::node_list::NodeList;

/// Whether a node serves, is drained or is leaving, as an operator has set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// It has its share of replicas and leaders.
    #[default]
    Serving,
    /// It keeps its replicas, and leads only where no other node can.
    Drained,
    /// Its replicas move away, and then it leaves the cluster.
    Leaving,
}

impl std::fmt::Display for ServiceState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ServiceState::Serving => "serving",
            ServiceState::Drained => "drained",
            ServiceState::Leaving => "leaving",
        })
    }
}

/// Whether the cluster or an operator assigns a topic's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementMode {
    /// The cluster.
    #[default]
    Automatic,
    /// An operator. A replica moves only when its node is removed.
    Manual,
    /// The cluster, which gives each partition this many replicas.
    ReplicationFactor(u16),
}

/// Why a round of balancing runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceTrigger {
    /// A node has come or gone, or the nodes have grown apart.
    Automatic,
    /// An operator has asked, which counts even if balancing is switched off.
    Requested,
}

/// The state of the balancer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerState {
    /// Whether a node has joined or an operator has asked for balancing. Until then, an upgraded
    /// cluster keeps its placement.
    pub is_activated: bool,
    /// Whether it begins no move.
    pub is_paused: bool,
    /// Set while it evens out the nodes.
    pub rebalance: Option<RebalanceTrigger>,
}

/// Why a partition moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// An earlier move cannot finish, so the partition keeps replicas that it was to drop.
    Cancel,
    /// An operator removes a node.
    Removal,
    /// A node stays dead.
    DeadNode,
    /// An operator has changed the replication factor.
    Factor,
    /// A disk is nearly full.
    FullDisk,
    /// Two replicas share a rack, and another rack has none.
    Racks,
    /// One node has more bytes than another.
    Bytes,
    /// One node has more replicas than another.
    Replicas,
}

/// A move that the balancer wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The replicas that the plan saw. The move is void if the partition has others by now.
    pub origin: NodeList,
    /// The replicas afterwards.
    pub target: NodeList,
    /// The log directories of the new replicas.
    pub directories: Vec<(NodeId, Uuid)>,
    /// The size of one replica.
    pub bytes: u64,
    /// Why.
    pub reason: MoveReason,
}

/// An operation on the placement. The order of the variants is part of the messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementCommand {
    /// An operator drains a node, removes it, or reverts either.
    SetServiceState(NodeId, ServiceState),
    /// An operator sets the replication factor of a topic, and leaves the placement to the cluster.
    SetReplicationFactor(String, u16),
    /// An operator pauses the balancer with `true`, or resumes it.
    Pause(bool),
    /// The balancer begins to even out the nodes.
    StartRebalance(RebalanceTrigger),
    /// The balancer has no more replicas to move. The round ends once the leaders are even too.
    EndRebalance,
    /// The balancer begins or cancels moves.
    Move(Vec<Move>),
    /// The balancer removes a node that is leaving, unless a partition still needs it.
    RemoveNode(NodeId),
    /// A node, with its broker epoch, reports trouble with its replicas.
    ReportProblem(NodeId, i64, ReplicaProblem),
    /// The quorum's leader demotes a slow node, or ends that.
    Demote(NodeId, Option<crate::latencies::Symptom>),
}

/// What keeps replicas of a node from their work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaProblem {
    /// These log directories are full or have failed, and no others. Their replicas hand over the
    /// leadership.
    UnwritableDirectories(Vec<Uuid>),
    /// These followers cannot store records. They leave the in-sync sets, so that their leaders
    /// need not wait.
    Stuck(Vec<PartitionAtEpoch>),
    /// This replica is damaged. It is dropped and added again, so that it copies the partition
    /// anew.
    Damaged {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// A replica that has found no damage in its own log, and its broker epoch.
        intact: (NodeId, i64),
    },
    /// These replicas have damage that could not be repaired at once, and no others. They hand over
    /// the leadership.
    Unrepaired(Vec<(TopicId, i32)>),
}

impl Move {
    /// The nodes that get a replica.
    pub fn adding_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.target
            .iter()
            .copied()
            .filter(|node| !self.origin.contains(node))
    }
}

/// A partition in one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAtEpoch {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
}
