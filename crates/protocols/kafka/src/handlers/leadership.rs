//! Leader and replicas of a partition, for Metadata and DescribeTopicPartitions.

use broker::{Broker, Image, NodeId, PartitionImage, ReplicaHealth, TopicImage};
use wire::ErrorCode;

use super::brokers;

/// Leader and replicas of a partition.
pub(super) struct Leadership {
    /// LeaderNotAvailable if there is no leader.
    pub(super) error_code: i16,
    /// The leader's id, or that for "no broker".
    pub(super) leader_id: i32,
    pub(super) leader_epoch: i32,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    /// Replicas on brokers that are not alive, or in a failed log directory of this broker.
    pub(super) offline: Vec<i32>,
}

impl Leadership {
    /// Describes a partition's leader, replicas, ISR and offline replicas for clients. Besides the
    /// cluster's metadata, it considers whether this broker's own replica is in a failed log
    /// directory.
    pub(super) fn describe(
        broker: &Broker,
        image: &Image,
        topic: &TopicImage,
        partition_index: i32,
        partition: &PartitionImage,
    ) -> Leadership {
        let health = match broker.log_dirs() {
            log_dirs if log_dirs.are_all_healthy() => ReplicaHealth::Online,
            log_dirs => log_dirs.replica_health(topic, partition_index),
        };
        let local_node = broker.node_id();
        let is_readable = |node: NodeId| {
            image.is_alive(node) && (node != local_node || health != ReplicaHealth::Offline)
        };
        let is_healthy = |node: NodeId| {
            image.is_alive(node) && (node != local_node || health == ReplicaHealth::Online)
        };

        // A leader that cannot write can still be read from.
        let leader = partition.leader.filter(|leader| is_readable(*leader));
        let error = match leader {
            Some(_) => ErrorCode::None,
            None => ErrorCode::LeaderNotAvailable,
        };
        let offline = partition
            .replicas
            .iter()
            .filter(|replica| !is_healthy(**replica));
        Leadership {
            error_code: error.number(),
            leader_id: leader.map_or(brokers::NO_BROKER_ID, |leader| leader.0),
            leader_epoch: partition.leader_epoch.0,
            replicas: partition.replicas.iter().map(|replica| replica.0).collect(),
            in_sync: partition.isr.iter().map(|replica| replica.0).collect(),
            offline: offline.map(|replica| replica.0).collect(),
        }
    }

    /// The leader, if there is one.
    pub(super) fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader_id)).filter(|leader| leader.0 != brokers::NO_BROKER_ID)
    }
}
