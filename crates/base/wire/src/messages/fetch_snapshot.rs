//! FetchSnapshot (59), versions 0 to 1: reads part of a snapshot of the metadata log (KIP-630).
//! Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | directory id of the follower, leader addresses (KIP-853) |

use uuid::Uuid;
use wire_derive::Message;

use crate::payload::Records;
use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = FetchSnapshot, versions = "0-1", flexible = "0+")]
pub struct FetchSnapshotRequest {
    #[field(tag = 0)]
    pub cluster_id: Option<Str>,
    /// -1 if the sender is not a broker.
    #[field(default = -1)]
    pub replica_id: i32,
    /// Soft limit for the response in bytes.
    #[field(default = i32::MAX)]
    pub max_bytes: i32,
    pub topics: Vec<RequestTopicSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct RequestTopicSnapshot {
    pub name: Str,
    pub partitions: Vec<RequestPartitionSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct RequestPartitionSnapshot {
    pub partition: i32,
    /// The leader epoch known to the follower; -1 if unknown.
    pub current_leader_epoch: i32,
    pub snapshot_id: SnapshotId,
    /// The position of the first requested byte.
    pub position: i64,
    #[field(versions = "1+", ignorable, tag = 0)]
    pub replica_directory_id: Uuid,
}

/// Identifies a snapshot by its exclusive end offset and the epoch of its last record.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct SnapshotId {
    pub end_offset: i64,
    pub epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = FetchSnapshot, versions = "0-1", flexible = "0+")]
pub struct FetchSnapshotResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub topics: Vec<ResponseTopicSnapshot>,
    /// The addresses of the leaders in this response.
    #[field(versions = "1+", tag = 0)]
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ResponseTopicSnapshot {
    pub name: Str,
    pub partitions: Vec<ResponsePartitionSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ResponsePartitionSnapshot {
    pub index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub snapshot_id: SnapshotId,
    #[field(tag = 0)]
    pub current_leader: LeaderIdAndEpoch,
    /// The size of the whole snapshot in bytes.
    pub size: i64,
    /// The position of the first returned byte.
    pub position: i64,
    /// Part of the snapshot. It may start and end in the middle of a batch.
    pub unaligned_records: Records,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct LeaderIdAndEpoch {
    /// -1 if there is none or it is unknown.
    pub leader_id: i32,
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct NodeEndpoint {
    pub node_id: i32,
    pub host: Str,
    pub port: u16,
}
