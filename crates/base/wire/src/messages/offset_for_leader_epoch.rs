//! OffsetForLeaderEpoch (23), versions 2 to 4: returns the end offset of a leader epoch, to detect
//! truncation.
//!
//! | version | changes |
//! |---|---|
//! | 2 | current leader epoch (KIP-320), throttle time |
//! | 3 | replica id (KIP-392) |
//! | 4 | flexible |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = OffsetForLeaderEpoch, versions = "2-4", flexible = "4+")]
pub struct OffsetForLeaderEpochRequest {
    /// -1 client, -2 debugging client, which may read beyond the high watermark.
    #[field(versions = "3+", default = -2, ignorable)]
    pub replica_id: i32,
    pub topics: Vec<OffsetForLeaderTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct OffsetForLeaderTopic {
    pub topic: Str,
    pub partitions: Vec<OffsetForLeaderPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct OffsetForLeaderPartition {
    pub partition: i32,
    /// The leader epoch known to the client, so that the broker can detect an outdated one; -1 if
    /// unknown.
    #[field(default = -1)]
    pub current_leader_epoch: i32,
    /// The epoch whose end offset is requested.
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = OffsetForLeaderEpoch, versions = "2-4", flexible = "4+")]
pub struct OffsetForLeaderEpochResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub topics: Vec<OffsetForLeaderTopicResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct OffsetForLeaderTopicResult {
    pub topic: Str,
    pub partitions: Vec<EpochEndOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct EpochEndOffset {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub partition: i32,
    #[field(default = -1)]
    pub leader_epoch: i32,
    /// The end offset of the epoch, exclusive; -1 if unknown.
    #[field(default = -1)]
    pub end_offset: i64,
}
