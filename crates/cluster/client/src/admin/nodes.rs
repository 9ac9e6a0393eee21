//! The nodes of a cluster and its metadata quorum.

use wire::messages::describe_cluster::DescribeClusterRequest;
use wire::messages::describe_quorum::{
    DescribeQuorumRequest, RequestPartitionData, RequestTopicData,
};
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::{Admin, TargetNode, check_error_code, missing_in_response};
use crate::error::ClientError;
use crate::metadata::Broker;

/// Kafka's name for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first version of DescribeCluster that lists brokers that are not alive.
const FENCED_BROKERS_MIN_VERSION: i16 = 2;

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
    /// Lists the cluster's brokers with DescribeCluster, each with whether it is alive (not
    /// fenced).
    pub async fn describe_nodes(&self) -> Result<ClusterNodes, ClientError> {
        let build_request = |version| DescribeClusterRequest {
            include_fenced_brokers: version >= FENCED_BROKERS_MIN_VERSION,
            ..DescribeClusterRequest::default()
        };
        let parse_response =
            |response: wire::messages::describe_cluster::DescribeClusterResponse| {
                let code = response.error_code;
                let message = response.error_message.as_deref();
                check_error_code::<DescribeClusterRequest>(code, message, || {
                    "the cluster".to_owned()
                })?;
                let mut brokers: Vec<_> = response
                    .brokers
                    .iter()
                    .map(|broker| {
                        let address = Broker {
                            id: broker.broker_id,
                            host: broker.host.to_string(),
                            port: broker.port,
                            rack: broker.rack.as_ref().map(ToString::to_string),
                        };
                        (address, !broker.is_fenced)
                    })
                    .collect();
                brokers.sort_by_key(|(broker, _)| broker.id);
                Ok(ClusterNodes {
                    cluster_id: response.cluster_id.to_string(),
                    brokers,
                })
            };
        self.send_with_retries(TargetNode::Any, build_request, parse_response)
            .await
    }

    /// Removes a node from the cluster.
    pub async fn unregister_broker(&self, node: i32) -> Result<(), ClientError> {
        let parse_response = |response: UnregisterBrokerResponse| {
            let code = response.error_code;
            let message = response.error_message.as_deref();
            check_error_code::<UnregisterBrokerRequest>(code, message, || format!("node {node}"))
        };
        self.send_with_retries(
            TargetNode::Any,
            |_| UnregisterBrokerRequest { broker_id: node },
            parse_response,
        )
        .await
    }

    /// Reads the leader, voters and observers of the metadata quorum with DescribeQuorum.
    pub async fn describe_quorum(&self) -> Result<QuorumMembers, ClientError> {
        let build_request = |_| DescribeQuorumRequest {
            topics: vec![RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![RequestPartitionData { partition_index: 0 }],
            }],
        };
        let parse_response = |response: wire::messages::describe_quorum::DescribeQuorumResponse| {
            let subject = || METADATA_TOPIC.to_owned();
            let code = response.error_code;
            let message = response.error_message.as_deref();
            check_error_code::<DescribeQuorumRequest>(code, message, subject)?;

            let partition = response
                .topics
                .first()
                .and_then(|topic| topic.partitions.first());
            let partition = partition
                .ok_or_else(|| missing_in_response::<DescribeQuorumRequest>(METADATA_TOPIC))?;
            let code = partition.error_code;
            let message = partition.error_message.as_deref();
            check_error_code::<DescribeQuorumRequest>(code, message, subject)?;
            Ok(QuorumMembers {
                leader: Some(partition.leader_id).filter(|id| *id >= 0),
                voters: partition
                    .current_voters
                    .iter()
                    .map(|voter| voter.replica_id)
                    .collect(),
                observers: partition
                    .observers
                    .iter()
                    .map(|node| node.replica_id)
                    .collect(),
            })
        };
        self.send_with_retries(TargetNode::Any, build_request, parse_response)
            .await
    }
}
