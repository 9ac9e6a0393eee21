//! DescribeQuorum (55), versions 0 to 2: the metadata quorum, with its leader, voters and observers
//! (KIP-595, KIP-836).
//!
//! Any node answers, but only the leader knows how far the others have replicated the log.

use std::sync::Arc;

use broker::{MemberStatus, QuorumStatus};
use uuid::Uuid;
use wire::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, ReplicaState,
    RequestPartitionData, ResponsePartitionData, ResponseTopicData,
};
use wire::{ErrorCode, Str};

use super::brokers;
use crate::errors::to_error_message;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Kafka's name for the metadata log, as a topic with one partition.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first version that names the addresses of the nodes.
const NODES_SINCE: i16 = 2;

/// Describes the metadata quorum as this node sees it. Any partition other than that of the
/// metadata gets an error.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeQuorumRequest,
) -> Reply {
    let status = server.broker.local_node().quorum_status();
    let now = server.broker.env().clock.wall_ms();
    let topics = request.topics.into_iter().map(|topic| {
        let is_metadata_topic = *topic.topic_name == *METADATA_TOPIC;
        let describe = |requested: RequestPartitionData| match requested.partition_index {
            0 if is_metadata_topic => describe_metadata_partition(&status, now),
            partition_index => ResponsePartitionData {
                partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition.number(),
                error_message: to_error_message(
                    &"Only the partition 0 of __cluster_metadata has a quorum.",
                ),
                leader_id: brokers::NO_BROKER_ID,
                ..ResponsePartitionData::default()
            },
        };
        let partitions = topic.partitions.into_iter().map(describe).collect();
        ResponseTopicData {
            topic_name: topic.topic_name,
            partitions,
        }
    });

    let topics = topics.collect();
    let nodes = if context.version >= NODES_SINCE {
        registered_nodes(server)
    } else {
        Vec::new()
    };
    Reply::Now(context.encode_response(&DescribeQuorumResponse {
        topics,
        nodes,
        ..Default::default()
    }))
}

/// Describes the Raft quorum as partition 0 of the metadata topic. `now` is the wall-clock time in
/// milliseconds. -1 stands for an unknown time or offset.
fn describe_metadata_partition(status: &QuorumStatus, now: i64) -> ResponsePartitionData {
    let to_replica_state = |to_replica_state: &MemberStatus| {
        let ago = to_replica_state
            .heard_ms_ago
            .and_then(|ago| i64::try_from(ago).ok());
        let last_heard_at = ago.map_or(-1, |ago| now - ago);
        let is_leader = status.leader == Some(to_replica_state.node);
        let last_stored_index = if is_leader {
            Some(status.committed)
        } else {
            to_replica_state.stored
        };
        ReplicaState {
            replica_id: to_replica_state.node.0,
            replica_directory_id: Uuid::nil(),
            log_end_offset: last_stored_index.map_or(-1, end_offset_of),
            last_fetch_timestamp: last_heard_at,
            last_caught_up_timestamp: if is_leader { now } else { last_heard_at },
        }
    };
    ResponsePartitionData {
        leader_id: status
            .leader
            .map_or(brokers::NO_BROKER_ID, |leader| leader.0),
        leader_epoch: i32::try_from(status.term).unwrap_or(i32::MAX),
        high_watermark: end_offset_of(status.committed),
        current_voters: status.voters.iter().map(to_replica_state).collect(),
        observers: status.observers.iter().map(to_replica_state).collect(),
        ..ResponsePartitionData::default()
    }
}

/// Converts the index of a Raft log entry to the offset after that entry.
fn end_offset_of(index: u64) -> i64 {
    i64::try_from(index).map_or(i64::MAX, |index| index.saturating_add(1))
}

/// The addresses of all registered nodes on the listener that the client uses.
fn registered_nodes(server: &ServerState) -> Vec<Node> {
    let registered = brokers::registered(&server.broker.image(), &server.listener_name).into_iter();
    let nodes = registered.map(|node| Node {
        node_id: node.id,
        listeners: vec![Listener {
            name: Str::from(&*server.listener_name),
            host: node.host,
            port: u16::try_from(node.port).unwrap_or_default(),
        }],
    });
    nodes.collect()
}
