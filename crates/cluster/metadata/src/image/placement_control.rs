//! Answers from the image which nodes may take replicas, and how fit each replica is to lead.

use uuid::Uuid;

use super::Image;
use super::topic::{PartitionImage, TopicImage};
use crate::ids::{NodeId, TopicId};
use crate::latencies::Symptom;
use crate::limits::REPLICAS_DEFAULT;
use crate::placement_control::{BalancerState, ServiceState};

/// Why a replica should not lead, from the weakest reason to the strongest. An in-sync replica with
/// a lower penalty takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaderPenalty {
    None,
    /// Its node is slow.
    Demoted,
    /// Its node is drained or leaving.
    Drained,
    /// It is damaged, so its consumers would wait.
    Damaged,
    /// Its log directory is full or has failed, so it would refuse records.
    Unwritable,
}

impl Image {
    /// Whether a node serves, is drained or is leaving, as an operator has set it.
    #[must_use]
    pub fn service_state(&self, node: NodeId) -> ServiceState {
        self.service_states.get(&node).copied().unwrap_or_default()
    }

    /// The log directories of a node that are full or have failed.
    #[must_use]
    pub fn unwritable_directories(&self, node: NodeId) -> &[Uuid] {
        self.unwritable_directories
            .get(&node)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    /// The replicas of a node with damage that could not be repaired at once, in order.
    #[must_use]
    pub fn damaged_replicas(&self, node: NodeId) -> &[(TopicId, i32)] {
        self.damaged_replicas
            .get(&node)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    /// Whether the replica of a partition on `node` has damage that could not be repaired at once.
    #[must_use]
    pub fn is_damaged(&self, node: NodeId, topic: TopicId, partition: i32) -> bool {
        self.damaged_replicas(node)
            .binary_search(&(topic, partition))
            .is_ok()
    }

    /// Why a node is demoted, if it is.
    #[must_use]
    pub fn demotion(&self, node: NodeId) -> Option<Symptom> {
        self.demotions.get(&node).copied()
    }

    /// Whether a node is demoted for being slow, and stays out of the ISRs that have enough members
    /// without it.
    ///
    /// It is not excluded while another live node is drained or has a bad disk. Nor is it in a
    /// cluster with two racks, where it may have the only replicas of its site.
    #[must_use]
    pub fn is_excluded_from_isr(&self, node: NodeId) -> bool {
        let is_impaired = |other: NodeId| {
            self.service_state(other) == ServiceState::Drained
                || !self.unwritable_directories(other).is_empty()
                || !self.damaged_replicas(other).is_empty()
        };
        self.demotion(node).is_some()
            && !self
                .brokers()
                .any(|broker| broker.id != node && !broker.fenced && is_impaired(broker.id))
            && std::collections::BTreeSet::from_iter(
                self.brokers().filter_map(|broker| broker.rack.as_ref()),
            )
            .len()
                != 2
    }

    /// The state of the balancer.
    #[must_use]
    pub fn balancer_state(&self) -> BalancerState {
        self.balancer_state
    }

    /// The log directory of a replica, if its node has reported any.
    #[must_use]
    pub fn directory_of(
        &self,
        topic: &TopicImage,
        partition_index: i32,
        node: NodeId,
    ) -> Option<Uuid> {
        topic
            .directory(partition_index, node)
            .or_else(|| Some(self.directories(node).first()?.id))
    }

    /// Why a replica on `node` should not lead, if there is a reason, judged by its node and its
    /// log directory. A `directory` of `None` stands for the node's first directory.
    pub(crate) fn leader_penalty(&self, node: NodeId, directory: Option<Uuid>) -> LeaderPenalty {
        let is_unwritable = self
            .unwritable_directories
            .get(&node)
            .is_some_and(|unwritable| {
                let first_directory = || Some(self.directories(node).first()?.id);
                directory
                    .or_else(first_directory)
                    .is_some_and(|id| unwritable.contains(&id))
            });
        match self.service_state(node) {
            _ if is_unwritable => LeaderPenalty::Unwritable,
            ServiceState::Drained | ServiceState::Leaving => LeaderPenalty::Drained,
            ServiceState::Serving if self.demotion(node).is_some() => LeaderPenalty::Demoted,
            ServiceState::Serving => LeaderPenalty::None,
        }
    }

    /// Whether a crashed partition has only one complete replica back, while another replica is
    /// still down. Only a comparison with that second replica could show that the first lacks
    /// committed records.
    #[must_use]
    pub fn lacks_second_replica(&self, partition: &PartitionImage) -> bool {
        self.lacks_second_replica_without(partition, &[])
    }

    /// Whether a partition that has crashed should wait for a second replica before it elects a
    /// leader. That is so if only one ISR or ELR member is back, while another replica is still
    /// down.
    ///
    /// The crashed replica may have been the straggler, or run from an old disk snapshot. Only a
    /// comparison with a second log can show that.
    ///
    /// The replicas on the `absent` nodes count as down, because they have not reported their logs.
    #[must_use]
    pub fn lacks_second_replica_without(
        &self,
        partition: &PartitionImage,
        absent: &[NodeId],
    ) -> bool {
        let is_down = |node: NodeId| {
            self.broker(node)
                .is_some_and(|broker| broker.fenced || absent.contains(&node))
        };
        let is_back = |node: &NodeId| self.is_alive(*node) && !absent.contains(node);
        if !partition.election_state.needs_log_comparison
            || partition.expects_loss()
            || partition.isr_and_elr().filter(is_back).count() != 1
        {
            return false;
        }

        match self.complete_replicas(partition).count() {
            // The replicas that crashed with it may no longer be eligible, and still have more.
            1 => partition.replicas.iter().copied().any(is_down),
            _ => partition.isr_and_elr().any(is_down),
        }
    }

    /// The ISR and ELR members of a partition whose nodes are still in the cluster. A node that was
    /// removed stays eligible, but its copy is gone.
    pub fn complete_replicas(&self, partition: &PartitionImage) -> impl Iterator<Item = NodeId> {
        partition
            .isr_and_elr()
            .filter(|node| self.broker(*node).is_some())
    }

    /// Whether the controller has yet to add a replica to a partition, because a node has joined
    /// since it got its replicas.
    #[must_use]
    pub fn will_add_replica(&self, topic: &TopicImage, partition: &PartitionImage) -> bool {
        let is_free = |node| self.accepts_replicas(node) && !partition.replicas.contains(&node);
        !topic.has_fixed_replication_factor
            && partition.replicas.len() < REPLICAS_DEFAULT
            && self.brokers().any(|broker| is_free(broker.id))
    }

    /// Whether a node may get a new replica.
    pub(crate) fn accepts_replicas(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.service_state(node) != ServiceState::Leaving
    }
}
