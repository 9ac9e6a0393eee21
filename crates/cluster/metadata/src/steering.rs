//! What steers the placement of replicas and leaders: the wishes of people, and the disks that cannot write.
//!
//! Release 4ae1dc5 knows none of this, so the controller writes it only once [`Image::is_upgraded`].

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Image, Led, NodeId, NodeList, TopicId, TopicImage};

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

/// How little a replica wants to lead. An in-sync replica that is less reluctant takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reluctance {
    None,
    /// Its node is drained or leaving.
    Drained,
    /// Its readers would wait.
    Damaged,
    /// It would refuse records.
    Ailing,
}

impl Move {
    /// The nodes that get a replica.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(|node| !self.origin.contains(node))
    }
}

impl Image {
    /// What a person wants of a node.
    #[must_use]
    pub fn service(&self, node: NodeId) -> Service {
        self.services.get(&node).copied().unwrap_or_default()
    }

    /// The log directories of a node that are full or have failed.
    #[must_use]
    pub fn ailing(&self, node: NodeId) -> &[Uuid] {
        self.ailing.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    /// The replicas of a node with damage that could not be repaired at once, in order.
    #[must_use]
    pub fn damaged(&self, node: NodeId) -> &[(TopicId, i32)] {
        self.damaged.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether a replica is one of those.
    #[must_use]
    pub fn is_damaged(&self, node: NodeId, topic: TopicId, partition: i32) -> bool {
        self.damaged(node).binary_search(&(topic, partition)).is_ok()
    }

    /// The state of the balancer.
    #[must_use]
    pub fn balancing(&self) -> Balancing {
        self.balancing
    }

    /// The log directory of a replica, if its node has reported any.
    #[must_use]
    pub fn directory_of(&self, topic: &TopicImage, number: i32, node: NodeId) -> Option<Uuid> {
        topic.directory(number, node).or_else(|| Some(self.directories(node).first()?.id))
    }

    /// `directory` is that of the replica; `None` stands for the node's home.
    pub(crate) fn reluctance(&self, node: NodeId, directory: Option<Uuid>) -> Reluctance {
        let is_ailing = self.ailing.get(&node).is_some_and(|ailing| {
            let home = || Some(self.directories(node).first()?.id);
            directory.or_else(home).is_some_and(|id| ailing.contains(&id))
        });
        match self.service(node) {
            _ if is_ailing => Reluctance::Ailing,
            Service::Drained | Service::Leaving => Reluctance::Drained,
            Service::Serving => Reluctance::None,
        }
    }

    /// Whether a node may get a new replica.
    pub(crate) fn takes_replicas(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.service(node) != Service::Leaving
    }
}
