//! DescribeQuorum (55), versions 0 to 2: the metadata quorum, with its leader, voters and observers (KIP-595,
//! KIP-836).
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
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::text;
use crate::shared::Shared;

/// Kafka's name for the metadata log, as a topic with one partition.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first version that names the addresses of the nodes.
const NODES_SINCE: i16 = 2;

/// Describes the metadata quorum as this node sees it. Any partition other than that of the metadata gets an error.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DescribeQuorumRequest) -> Reply {
    let status = shared.broker.member().quorum_status();
    let now = shared.broker.env().clock.wall_ms();
    let topics = request.topics.into_iter().map(|topic| {
        let is_metadata_topic = *topic.topic_name == *METADATA_TOPIC;
        let describe = |asked: RequestPartitionData| match asked.partition_index {
            0 if is_metadata_topic => partition(&status, now),
            partition_index => ResponsePartitionData {
                partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition.number(),
                error_message: text(&"Only the partition 0 of __cluster_metadata has a quorum."),
                leader_id: brokers::NOBODY,
                ..ResponsePartitionData::default()
            },
        };
        let partitions = topic.partitions.into_iter().map(describe).collect();
        ResponseTopicData { topic_name: topic.topic_name, partitions }
    });

    let topics = topics.collect();
    let nodes = if call.version >= NODES_SINCE { nodes(shared) } else { Vec::new() };
    Reply::Now(call.answer(&DescribeQuorumResponse { topics, nodes, ..Default::default() }))
}

/// Describes the quorum as partition 0 of the metadata topic. `now` is the wall-clock time in milliseconds.
fn partition(status: &QuorumStatus, now: i64) -> ResponsePartitionData {
    let member = |member: &MemberStatus| {
        let ago = member.heard_ms_ago.and_then(|ago| i64::try_from(ago).ok());
        let heard = ago.map_or(-1, |ago| now - ago);
        let is_leader = status.leader == Some(member.node);
        let stored = if is_leader { Some(status.committed) } else { member.stored };
        ReplicaState {
            replica_id: member.node.0,
            replica_directory_id: Uuid::nil(),
            log_end_offset: stored.map_or(-1, offset),
            last_fetch_timestamp: heard,
            last_caught_up_timestamp: if is_leader { now } else { heard },
        }
    };
    ResponsePartitionData {
        leader_id: status.leader.map_or(brokers::NOBODY, |leader| leader.0),
        leader_epoch: i32::try_from(status.term).unwrap_or(i32::MAX),
        high_watermark: offset(status.committed),
        current_voters: status.voters.iter().map(member).collect(),
        observers: status.observers.iter().map(member).collect(),
        ..ResponsePartitionData::default()
    }
}

/// The offset after an entry of the log.
fn offset(index: u64) -> i64 {
    i64::try_from(index).map_or(i64::MAX, |index| index.saturating_add(1))
}

/// The addresses of all registered nodes on the listener that the client uses.
fn nodes(shared: &Shared) -> Vec<Node> {
    let registered = brokers::registered(&shared.broker.image(), &shared.listener).into_iter();
    let nodes = registered.map(|node| Node {
        node_id: node.id,
        listeners: vec![Listener {
            name: Str::from(&*shared.listener),
            host: node.host,
            port: u16::try_from(node.port).unwrap_or_default(),
        }],
    });
    nodes.collect()
}
