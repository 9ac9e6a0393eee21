//! The nodes of a cluster and its metadata quorum.

use wire::messages::describe_cluster::DescribeClusterRequest;
use wire::messages::describe_quorum::{
    DescribeQuorumRequest, RequestPartitionData, RequestTopicData,
};
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::{Admin, TargetNode, check, missing};
use crate::error::ClientError;
use crate::metadata::Broker;

/// Kafka's name for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first version of DescribeCluster that lists brokers that are not alive.
const FENCED_SINCE: i16 = 2;

/// All nodes of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterNodes {
    /// Cluster id.
    pub cluster_id: String,
    /// The brokers, sorted by id, each with whether it is alive.
    pub brokers: Vec<(Broker, bool)>,
}

/// The members of the metadata quorum.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumMembers {
    /// The node that leads the quorum, if there is one.
    pub leader: Option<i32>,
    /// The nodes that vote.
    pub voters: Vec<i32>,
    /// The nodes that follow without a vote.
    pub observers: Vec<i32>,
}

impl Admin {
    /// All brokers of the cluster, alive or not.
    pub async fn nodes(&self) -> Result<ClusterNodes, ClientError> {
        let make = |version| DescribeClusterRequest {
            include_fenced_brokers: version >= FENCED_SINCE,
            ..DescribeClusterRequest::default()
        };
        let read = |response: wire::messages::describe_cluster::DescribeClusterResponse| {
            let code = response.error_code;
            let message = response.error_message.as_deref();
            check::<DescribeClusterRequest>(code, message, || "the cluster".to_owned())?;
            let mut brokers: Vec<_> = response
                .brokers
                .iter()
                .map(|broker| {
                    let shown = Broker {
                        id: broker.broker_id,
                        host: broker.host.to_string(),
                        port: broker.port,
                        rack: broker.rack.as_ref().map(ToString::to_string),
                    };
                    (shown, !broker.is_fenced)
                })
                .collect();
            brokers.sort_by_key(|(broker, _)| broker.id);
            Ok(ClusterNodes { cluster_id: response.cluster_id.to_string(), brokers })
        };
        self.ask(TargetNode::Any, make, read).await
    }

    /// Removes a node from the cluster.
    pub async fn unregister(&self, node: i32) -> Result<(), ClientError> {
        let read = |response: UnregisterBrokerResponse| {
            let code = response.error_code;
            let message = response.error_message.as_deref();
            check::<UnregisterBrokerRequest>(code, message, || format!("node {node}"))
        };
        self.ask(TargetNode::Any, |_| UnregisterBrokerRequest { broker_id: node }, read).await
    }

    /// The members of the metadata quorum.
    pub async fn quorum(&self) -> Result<QuorumMembers, ClientError> {
        let make = |_| DescribeQuorumRequest {
            topics: vec![RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![RequestPartitionData { partition_index: 0 }],
            }],
        };
        let read = |response: wire::messages::describe_quorum::DescribeQuorumResponse| {
            let subject = || METADATA_TOPIC.to_owned();
            let code = response.error_code;
            let message = response.error_message.as_deref();
            check::<DescribeQuorumRequest>(code, message, subject)?;

            let partition = response.topics.first().and_then(|topic| topic.partitions.first());
            let partition =
                partition.ok_or_else(|| missing::<DescribeQuorumRequest>(METADATA_TOPIC))?;
            let code = partition.error_code;
            let message = partition.error_message.as_deref();
            check::<DescribeQuorumRequest>(code, message, subject)?;
            Ok(QuorumMembers {
                leader: Some(partition.leader_id).filter(|id| *id >= 0),
                voters: partition.current_voters.iter().map(|voter| voter.replica_id).collect(),
                observers: partition.observers.iter().map(|node| node.replica_id).collect(),
            })
        };
        self.ask(TargetNode::Any, make, read).await
    }
}
