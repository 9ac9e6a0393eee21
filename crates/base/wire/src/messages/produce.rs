//! Produce (0), versions 3 to 13: appends record batches.
//!
//! Kafka advertises versions from 0, because librdkafka otherwise stops compressing, but refuses 0
//! to 2. The structs start at version 3, the first with record format v2.
//!
//! | version | changes |
//! |---|---|
//! | 3 | transactional id |
//! | 4 | allows `KafkaStorageError` in the response |
//! | 5 | the response contains the log start offset |
//! | 7 | allows zstd batches |
//! | 8 | the response contains record errors and an error message (KIP-467) |
//! | 9 | flexible |
//! | 10 | errors include the current leader and its address (KIP-951) |
//! | 11, 12 | `TransactionAbortable`; 12 also adds partitions to a transaction by itself (KIP-890) |
//! | 13 | topic ids instead of names (KIP-516) |

use bytes::Bytes;
use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Produce, versions = "3-13", flexible = "9+")]
pub struct ProduceRequest {
    pub transactional_id: Option<Str>,
    /// 0 no response, 1 respond when the leader has the records, -1 when all in-sync replicas have
    /// them.
    pub acks: i16,
    /// How long to wait for the replicas, in milliseconds.
    pub timeout_ms: i32,
    pub topic_data: Vec<TopicProduceData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicProduceData {
    #[field(versions = "0-12", ignorable)]
    pub name: Str,
    #[field(versions = "13+", ignorable)]
    pub topic_id: Uuid,
    pub partition_data: Vec<PartitionProduceData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionProduceData {
    pub index: i32,
    /// A single record batch.
    pub records: Option<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Produce, versions = "3-13", flexible = "9+")]
pub struct ProduceResponse {
    pub responses: Vec<TopicProduceResponse>,
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The addresses of the leaders in this response.
    #[field(versions = "10+", tag = 0)]
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicProduceResponse {
    #[field(versions = "0-12", ignorable)]
    pub name: Str,
    #[field(versions = "13+", ignorable)]
    pub topic_id: Uuid,
    pub partition_responses: Vec<PartitionProduceResponse>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionProduceResponse {
    pub index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// The offset of the first record.
    pub base_offset: i64,
    /// The append time if the topic uses log append time, otherwise -1.
    #[field(default = -1)]
    pub log_append_time_ms: i64,
    #[field(versions = "5+", default = -1, ignorable)]
    pub log_start_offset: i64,
    /// The records that caused the whole batch to be refused.
    #[field(versions = "8+", ignorable)]
    pub record_errors: Vec<BatchIndexAndErrorMessage>,
    /// A message for people.
    #[field(versions = "8+", ignorable)]
    pub error_message: Option<Str>,
    /// The current leader, if it is not this broker.
    #[field(versions = "10+", tag = 0)]
    pub current_leader: LeaderIdAndEpoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct BatchIndexAndErrorMessage {
    pub batch_index: i32,
    pub batch_index_error_message: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct LeaderIdAndEpoch {
    /// -1 if there is none or it is unknown.
    #[field(default = -1)]
    pub leader_id: i32,
    #[field(default = -1)]
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct NodeEndpoint {
    pub node_id: i32,
    pub host: Str,
    pub port: i32,
    pub rack: Option<Str>,
}
