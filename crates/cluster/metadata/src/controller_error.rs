//! Reasons for the controller to reject an item of an operation.
//!
//! Nothing was written for a rejected item. The messages follow Kafka's, because administrators and
//! tools know them. Front ends map the variant to an error code and never parse the message.

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, TopicId};

/// The reason one item was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ControllerError {
    /// A topic with this name exists.
    #[error("Topic '{name}' already exists.")]
    TopicExists {
        /// The name.
        name: String,
    },
    /// The name is not a valid topic name, or collides with an existing one.
    #[error("Topic name is invalid: {reason}")]
    InvalidTopicName {
        /// The name.
        name: String,
        /// The rule that the name breaks.
        reason: String,
    },
    /// No topic has this name.
    #[error("This server does not host this topic-partition.")]
    UnknownTopic {
        /// The name.
        name: String,
    },
    /// No topic has this id.
    #[error("This server does not host this topic ID.")]
    UnknownTopicId {
        /// The id.
        id: TopicId,
    },
    /// The topic has no such partition.
    #[error("This server does not host this topic-partition.")]
    UnknownPartition {
        /// The topic.
        id: TopicId,
        /// The partition.
        partition: i32,
    },
    /// The number of partitions is invalid.
    #[error("{reason}")]
    InvalidPartitions {
        /// Why.
        reason: String,
    },
    /// The replication factor is invalid.
    #[error("{reason}")]
    InvalidReplicationFactor {
        /// Why.
        reason: String,
    },
    /// The manual replica assignment is invalid.
    #[error("{reason}")]
    InvalidReplicaAssignment {
        /// Why.
        reason: String,
    },
    /// The configuration cannot be changed this way. Callers have already checked the values
    /// themselves.
    #[error("{reason}")]
    InvalidConfig {
        /// Why.
        reason: String,
    },
    /// The item contradicts itself or another item of the same operation.
    #[error("{reason}")]
    InvalidRequest {
        /// Why.
        reason: String,
    },
    /// The operation exceeds a limit on what the cluster accepts at once.
    #[error("{reason}")]
    PolicyViolation {
        /// Why.
        reason: String,
    },
    /// The broker is not registered.
    #[error("Broker {node} is not registered.")]
    UnknownBroker {
        /// The broker.
        node: NodeId,
    },
    /// The broker has registered again since the sender learned its epoch.
    #[error("Broker {node} has epoch {current}, not {given}.")]
    StaleBrokerEpoch {
        /// The broker.
        node: NodeId,
        /// The epoch in the operation.
        given: i64,
        /// The epoch in the image.
        current: i64,
    },
    /// Another process that is not fenced is registered under this node id.
    #[error("Another broker is registered under node id {node} and is not fenced.")]
    DuplicateBroker {
        /// The broker.
        node: NodeId,
    },
    /// The sender does not lead the partition.
    #[error("Broker {node} does not lead the partition; {}.", leads(*.leader))]
    NotLeader {
        /// The sender.
        node: NodeId,
        /// The leader, if there is one.
        leader: Option<NodeId>,
    },
    /// The partition has a newer leader epoch.
    #[error("The leader epoch is {current}, not {given}.")]
    FencedLeaderEpoch {
        /// The epoch in the operation.
        given: i32,
        /// The epoch in the image.
        current: i32,
    },
    /// The operation has a newer leader epoch than the image.
    #[error("The leader epoch is {current}; {given} is not known yet.")]
    UnknownLeaderEpoch {
        /// The epoch in the operation.
        given: i32,
        /// The epoch in the image.
        current: i32,
    },
    /// The partition has changed since the sender read its state.
    #[error("The partition epoch is {current}, not {given}.")]
    InvalidUpdateVersion {
        /// The epoch in the operation.
        given: i32,
        /// The epoch in the image.
        current: i32,
    },
    /// A replica cannot join the ISR if it is fenced or has restarted since the leader saw it catch
    /// up.
    #[error("Replica {node} is fenced or has restarted, and is not known to be in sync.")]
    IneligibleReplica {
        /// The replica.
        node: NodeId,
    },
    /// The partition already has the leader that was asked for.
    #[error("Leader election not needed for topic partition.")]
    ElectionNotNeeded,
    /// The preferred leader is not alive or not in sync.
    #[error("The preferred leader was not available.")]
    PreferredLeaderNotAvailable,
    /// No replica is alive.
    #[error("Eligible topic partition leaders are not available.")]
    EligibleLeadersNotAvailable,
    /// The feature cannot be set to this level.
    #[error("{reason}")]
    FeatureUpdateFailed {
        /// Why.
        reason: String,
    },
    /// All producer ids have been handed out.
    #[error("No producer ids are left.")]
    ProducerIdsExhausted,
    /// There is no move to cancel.
    #[error("The partition is not moving.")]
    NotMoving,
}

fn leads(leader: Option<NodeId>) -> String {
    leader.map_or_else(
        || "it has no leader".to_owned(),
        |leader| format!("broker {leader} does"),
    )
}

impl ControllerError {
    /// Whether the operation may succeed if the sender refreshes its metadata and tries again.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            ControllerError::UnknownTopic { .. }
            | ControllerError::UnknownTopicId { .. }
            | ControllerError::UnknownPartition { .. }
            | ControllerError::UnknownLeaderEpoch { .. }
            | ControllerError::InvalidUpdateVersion { .. }
            | ControllerError::NotLeader { .. }
            | ControllerError::PreferredLeaderNotAvailable
            | ControllerError::EligibleLeadersNotAvailable => true,
            ControllerError::TopicExists { .. }
            | ControllerError::InvalidTopicName { .. }
            | ControllerError::InvalidPartitions { .. }
            | ControllerError::InvalidReplicationFactor { .. }
            | ControllerError::InvalidReplicaAssignment { .. }
            | ControllerError::InvalidConfig { .. }
            | ControllerError::InvalidRequest { .. }
            | ControllerError::PolicyViolation { .. }
            | ControllerError::UnknownBroker { .. }
            | ControllerError::StaleBrokerEpoch { .. }
            | ControllerError::DuplicateBroker { .. }
            | ControllerError::FencedLeaderEpoch { .. }
            | ControllerError::IneligibleReplica { .. }
            | ControllerError::ElectionNotNeeded
            | ControllerError::NotMoving
            | ControllerError::FeatureUpdateFailed { .. }
            | ControllerError::ProducerIdsExhausted => false,
        }
    }
}
