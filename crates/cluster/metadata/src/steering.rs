//! What steers the placement of replicas and leaders: the requests of people, and the disks that cannot write.
//!
//! Release 4ae1dc5 knows none of this, so the controller writes it only once [`Image::is_upgraded`](crate::Image::is_upgraded).

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::{NodeId, TopicId};
use crate::node_list::NodeList;

/// What a person wants of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// It has its share of replicas and leaders.
    #[default]
    Serving,
    /// It keeps its replicas, and leads only where no other node can.
    Drained,
    /// Its replicas move away, and then it leaves the cluster.
    Leaving,
}

/// The cluster places the replicas of a topic, unless a person has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placing {
    /// The cluster.
    #[default]
    Free,
    /// A person. A replica moves only when its node is removed.
    Pinned,
    /// The cluster, which gives each partition this many replicas.
    Factor(u16),
}

/// Why the balancer evens out the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Round {
    /// A node has come or gone, or the nodes have grown apart.
    Due,
    /// A person has asked, which counts even if balancing is switched off.
    Asked,
}

/// The state of the balancer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    /// Whether a node has joined or a person has asked. Until then, an upgraded cluster keeps its placement.
    pub is_awake: bool,
    /// Whether it begins no move.
    pub is_paused: bool,
    /// Set while it evens out the nodes.
    pub round: Option<Round>,
}

/// Why a partition moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// An earlier move cannot end, so the partition keeps replicas that it was to give up.
    Cancel,
    /// A person removes a node.
    Removal,
    /// A node stays dead.
    DeadNode,
    /// A person has changed the number of replicas.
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
    pub reason: Reason,
}

/// An operation on the placement. The order of the variants is part of the messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Steer {
    /// A person drains a node, removes it, or takes either back.
    Serve(NodeId, Service),
    /// A person gives a topic this many replicas, and leaves their places to the cluster.
    SetFactor(String, u16),
    /// A person pauses the balancer, or lets it go on.
    Pause(bool),
    /// The balancer begins to even out the nodes.
    Begin(Round),
    /// The balancer has no more replicas to move. The round ends once the leaders are even too.
    End,
    /// The balancer begins or cancels moves.
    Move(Vec<Move>),
    /// The balancer removes a node that is leaving, unless a partition still needs it.
    Dismiss(NodeId),
    /// A process, with its broker epoch, tells of its replicas.
    Report(NodeId, i64, Trouble),
    /// The quorum's leader demotes a slow node, or ends that.
    Demote(NodeId, Option<crate::latencies::Symptom>),
}

/// What keeps replicas of a node from their work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// These log directories are full or have failed, and no others. Their replicas give up the lead.
    Ailing(Vec<Uuid>),
    /// These followers cannot store records. They leave the in-sync sets, so that their leaders need not wait.
    Stuck(Vec<Led>),
    /// This replica is damaged. It is dropped and added again, so that it copies the partition anew.
    Damaged {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// A replica that has found no damage in its own log, and its broker epoch.
        intact: (NodeId, i64),
    },
    /// These replicas have damage that could not be repaired at once, and no others. They give up the lead.
    Unrepaired(Vec<(TopicId, i32)>),
}

impl Move {
    /// The nodes that get a replica.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(|node| !self.origin.contains(node))
    }
}

/// A partition in one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
}
