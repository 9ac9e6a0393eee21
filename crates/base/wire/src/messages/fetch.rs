//! Fetch (1), versions 4 to 18: reads record batches. Used by clients and followers.
//!
//! | version | changes |
//! |---|---|
//! | 4 | isolation level, last stable offset, aborted transactions (record format 2) |
//! | 5 | log start offset |
//! | 6, 8 | no format change |
//! | 7 | incremental sessions (KIP-227) |
//! | 9 | current leader epoch (KIP-320) |
//! | 10 | allows zstd batches (KIP-110) |
//! | 11 | rack and preferred read replica (KIP-392) |
//! | 12 | flexible; last fetched epoch, diverging epoch, current leader, snapshot id (KIP-595) |
//! | 13 | topic ids instead of names (KIP-516) |
//! | 14 | `OffsetMovedToTieredStorage` (KIP-405) |
//! | 15 | replica state instead of replica id (KIP-903) |
//! | 16 | leader addresses (KIP-951) |
//! | 17 | directory id of the follower (KIP-853) |
//! | 18 | high watermark of the follower (KIP-1166) |

use uuid::Uuid;
use wire_derive::Message;

use crate::payload::Records;
use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Fetch, versions = "4-18", flexible = "12+")]
pub struct FetchRequest {
    #[field(versions = "12+", ignorable, tag = 0)]
    pub cluster_id: Option<Str>,
    /// The broker id of a follower; -1 for a client.
    #[field(versions = "0-14", default = -1)]
    pub replica_id: i32,
    /// Replaces `replica_id` and adds the broker epoch.
    #[field(versions = "15+", tag = 1)]
    pub replica_state: ReplicaState,
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    /// Soft limit for the response in bytes. The first batch is returned even if it is larger.
    #[field(default = i32::MAX)]
    pub max_bytes: i32,
    /// 0 read uncommitted, 1 read committed.
    pub isolation_level: i8,
    /// 0 to start a new session.
    #[field(versions = "7+", ignorable)]
    pub session_id: i32,
    /// -1 without a session, 0 for a full request that starts a session, otherwise the next epoch.
    #[field(versions = "7+", default = -1, ignorable)]
    pub session_epoch: i32,
    pub topics: Vec<FetchTopic>,
    /// Partitions to remove from the session.
    #[field(versions = "7+")]
    pub forgotten_topics_data: Vec<ForgottenTopic>,
    #[field(versions = "11+", ignorable)]
    pub rack_id: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ReplicaState {
    #[field(default = -1)]
    pub replica_id: i32,
    #[field(default = -1)]
    pub replica_epoch: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FetchTopic {
    #[field(versions = "0-12", ignorable)]
    pub topic: Str,
    #[field(versions = "13+", ignorable)]
    pub topic_id: Uuid,
    pub partitions: Vec<FetchPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FetchPartition {
    pub partition: i32,
    /// The leader epoch known to the client, so that the broker can detect an outdated one; -1 if
    /// unknown.
    #[field(versions = "9+", default = -1, ignorable)]
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    /// The leader epoch of the last record the client has, to detect a diverging log; -1 if there
    /// is none.
    #[field(versions = "12+", default = -1)]
    pub last_fetched_epoch: i32,
    /// The follower's log start offset; -1 for a client.
    #[field(versions = "5+", default = -1, ignorable)]
    pub log_start_offset: i64,
    /// Soft limit for this partition in bytes.
    pub partition_max_bytes: i32,
    #[field(versions = "17+", ignorable, tag = 0)]
    pub replica_directory_id: Uuid,
    /// The high watermark known to the follower; `i64::MAX` if it does not support this.
    #[field(versions = "18+", default = i64::MAX, ignorable, tag = 1)]
    pub high_watermark: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ForgottenTopic {
    #[field(versions = "7-12", ignorable)]
    pub topic: Str,
    #[field(versions = "13+", ignorable)]
    pub topic_id: Uuid,
    pub partitions: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Fetch, versions = "4-18", flexible = "12+")]
pub struct FetchResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    #[field(versions = "7+", ignorable)]
    pub error_code: i16,
    /// 0 without a session.
    #[field(versions = "7+")]
    pub session_id: i32,
    pub responses: Vec<FetchableTopicResponse>,
    /// The addresses of the leaders in this response.
    #[field(versions = "16+", tag = 0)]
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FetchableTopicResponse {
    #[field(versions = "0-12", ignorable)]
    pub topic: Str,
    #[field(versions = "13+", ignorable)]
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition_index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub high_watermark: i64,
    /// The first offset that belongs to an open transaction, or the high watermark if there is
    /// none.
    #[field(default = -1)]
    pub last_stable_offset: i64,
    #[field(versions = "5+", default = -1, ignorable)]
    pub log_start_offset: i64,
    /// Set if the client's log diverges from the leader's: the largest common epoch and its end
    /// offset.
    #[field(versions = "12+", tag = 0)]
    pub diverging_epoch: EpochEndOffset,
    #[field(versions = "12+", tag = 1)]
    pub current_leader: LeaderIdAndEpoch,
    /// The snapshot to fetch instead (metadata log only).
    #[field(versions = "12+", tag = 2)]
    pub snapshot_id: SnapshotId,
    /// Aborted transactions, whose records a read-committed consumer skips.
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    /// The replica that the client should fetch from instead; -1 if there is none.
    #[field(versions = "11+", default = -1)]
    pub preferred_read_replica: i32,
    pub records: Option<Records>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct EpochEndOffset {
    #[field(default = -1)]
    pub epoch: i32,
    /// The end offset of the epoch, exclusive; -1 if unknown.
    #[field(default = -1)]
    pub end_offset: i64,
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
pub struct SnapshotId {
    #[field(default = -1)]
    pub end_offset: i64,
    #[field(default = -1)]
    pub epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct NodeEndpoint {
    pub node_id: i32,
    pub host: Str,
    pub port: i32,
    pub rack: Option<Str>,
}
