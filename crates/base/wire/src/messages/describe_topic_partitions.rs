//! DescribeTopicPartitions (75), version 0: topics and partitions in pages, with eligible leader
//! replicas (KIP-966). Always flexible.

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeTopicPartitions, versions = "0", flexible = "0+")]
pub struct DescribeTopicPartitionsRequest {
    /// An empty list selects all.
    pub topics: Vec<TopicRequest>,
    #[field(default = 2000)]
    pub response_partition_limit: i32,
    /// The position returned with the previous page; `None` for the first page.
    pub cursor: Option<Cursor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicRequest {
    pub name: Str,
}

/// The first partition of the next page.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Cursor {
    pub topic_name: Str,
    pub partition_index: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeTopicPartitions, versions = "0", flexible = "0+")]
pub struct DescribeTopicPartitionsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub topics: Vec<DescribeTopicPartitionsResponseTopic>,
    /// `None` after the last page.
    pub next_cursor: Option<Cursor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribeTopicPartitionsResponseTopic {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub name: Option<Str>,
    pub topic_id: Uuid,
    pub is_internal: bool,
    pub partitions: Vec<DescribeTopicPartitionsResponsePartition>,
    /// Bit set of the operations the client is authorized for; `i32::MIN` if unknown.
    #[field(default = i32::MIN)]
    pub topic_authorized_operations: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribeTopicPartitionsResponsePartition {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub partition_index: i32,
    /// -1 if there is none or it is unknown.
    pub leader_id: i32,
    #[field(default = -1)]
    pub leader_epoch: i32,
    pub replica_nodes: Vec<i32>,
    pub isr_nodes: Vec<i32>,
    /// Replicas outside the ISR that have all committed records.
    pub eligible_leader_replicas: Option<Vec<i32>>,
    /// The last known eligible replicas.
    pub last_known_elr: Option<Vec<i32>>,
    pub offline_replicas: Vec<i32>,
}
