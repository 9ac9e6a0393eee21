//! A topic in the image, with its partitions and their moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use records::LeaderEpoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::{NodeId, TopicId};
use crate::mirrors::{MirroredPartition, MirroredTopic};
use crate::node_list::NodeList;
use crate::placement_control::PlacementMode;
use crate::safety::ElectionState;
use crate::shared_list::SharedList;
use crate::tiers::RemoteLogRange;

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    /// Its id.
    pub id: TopicId,
    /// Its name.
    pub name: Arc<str>,
    /// Whether the broker stores its own state in this topic.
    pub internal: bool,
    /// The partitions, indexed by partition number.
    pub partitions: SharedList<PartitionImage>,
    /// Whether its creator chose the number of replicas. If not, [`crate::Operation::Reconcile`]
    /// adds replicas when brokers join.
    pub has_fixed_replication_factor: bool,
    /// Whether the cluster or an operator assigns the topic's replicas.
    pub placement_mode: PlacementMode,
    /// The log directory of each replica that is not in its node's home directory.
    pub directories: BTreeMap<(i32, NodeId), Uuid>,
    /// The partitions that are moving to other brokers.
    pub reassignments: BTreeMap<i32, Reassignment>,
    /// The number of its [`crate::TierGeneration`] in the bucket.
    pub tier_generation: u32,
    /// Set if a mirror copies it, or has copied it.
    pub mirror: Option<Arc<MirroredTopic>>,
    /// Each time that a user has added partitions, the earliest first.
    pub partition_increases: Vec<PartitionIncrease>,
}

/// An addition of partitions, after which keys belong to other partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionIncrease {
    /// How many partitions the topic had until then.
    pub partitions_before: usize,
    /// When, in milliseconds since 1970.
    pub time_ms: i64,
}

/// A move of a partition to other brokers. Until it ends, the partition has the replicas of both
/// lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    /// The replicas before the move.
    pub origin: NodeList,
    /// The replicas after it.
    pub target: NodeList,
}

impl Reassignment {
    /// Whether it reduces the replicas to one or two, which leaves no room for a straggler. It then
    /// ends only through [`crate::Operation::ConfirmSync`].
    #[must_use]
    pub fn needs_sync_confirmation(&self) -> bool {
        self.target.len() < self.origin.len() && self.target.len() <= 2
    }
}

impl TopicImage {
    /// One partition by number.
    #[must_use]
    pub fn partition(&self, partition_index: i32) -> Option<&PartitionImage> {
        self.partitions.get(usize::try_from(partition_index).ok()?)
    }

    /// The number of a partition's replicas, without those that a move is adding.
    #[must_use]
    pub fn replication_factor(&self, partition_index: i32) -> usize {
        match self.reassignments.get(&partition_index) {
            Some(reassignment) => reassignment.origin.len(),
            None => self
                .partition(partition_index)
                .map_or(0, |partition| partition.replicas.len()),
        }
    }

    /// The log directory of a node's replica; `None` means the node's home directory.
    #[must_use]
    pub fn directory(&self, partition_index: i32, node: NodeId) -> Option<Uuid> {
        self.directories.get(&(partition_index, node)).copied()
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionImage {
    /// The leader, or `None` while no in-sync replica is alive.
    pub leader: Option<NodeId>,
    /// Increases with every leader change.
    #[serde(with = "crate::record::epoch_number")]
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change to the partition.
    pub partition_epoch: i32,
    /// The nodes with a replica, preferred leader first.
    pub replicas: NodeList,
    /// The in-sync replicas.
    pub isr: NodeList,
    /// What protects its committed records. An [`Outcome`](crate::Outcome) leaves it out.
    #[serde(skip)]
    pub election_state: ElectionState,
    /// Its records in the bucket. Not serialized in an outcome either.
    #[serde(skip)]
    pub remote: Option<Arc<RemoteLogRange>>,
    /// Set if a mirror copies it, or has copied it. Not part of an outcome either.
    #[serde(skip)]
    pub mirror: Option<Arc<MirroredPartition>>,
}

impl PartitionImage {
    /// The range of its records that is in the bucket, if any.
    #[must_use]
    pub fn remote_range(&self) -> Option<&RemoteLogRange> {
        self.remote.as_deref()
    }

    /// Whether every replica is in sync.
    #[must_use]
    pub fn is_fully_in_sync(&self) -> bool {
        self.isr.len() == self.replicas.len()
    }

    /// Whether it gets a leader only after the logs of its replicas were compared.
    pub(crate) fn awaits_log_comparison(&self) -> bool {
        self.leader.is_none() && self.election_state.needs_log_comparison
    }

    /// Whether a possible loss is recorded for its next leader epoch, as after a crash with relaxed
    /// durability. Its election then waits for no second replica.
    #[must_use]
    pub fn expects_loss(&self) -> bool {
        self.election_state.last_loss_epoch() > self.leader_epoch
    }

    /// The replicas that hold all committed records: those in sync, and the eligible ones.
    pub fn isr_and_elr(&self) -> impl Iterator<Item = NodeId> {
        self.isr
            .iter()
            .chain(self.election_state.eligible.iter())
            .copied()
    }
}
