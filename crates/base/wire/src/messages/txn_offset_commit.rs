//! TxnOffsetCommit (28), versions 0 to 6: commits a group's offsets as part of a transaction.
//!
//! | version | changes |
//! |---|---|
//! | 1 | if a quota is exceeded, the response is sent before the client is throttled |
//! | 2 | leader epoch of the offset (KIP-320) |
//! | 3 | flexible; generation, member and instance id, which fence outdated members (KIP-447) |
//! | 4 | `TransactionAbortable` (KIP-890) |
//! | 5 | also replaces AddOffsetsToTxn (KIP-890) |
//! | 6 | topics by id; `GroupIdNotFound` and `StaleMemberEpoch` (KIP-1319) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = TxnOffsetCommit, versions = "0-6", flexible = "3+")]
pub struct TxnOffsetCommitRequest {
    pub transactional_id: Str,
    pub group_id: Str,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// -1 if the producer is not a member.
    #[field(versions = "3+", default = -1)]
    pub generation_id_or_member_epoch: i32,
    #[field(versions = "3+")]
    pub member_id: Str,
    /// Identifies a static member across restarts.
    #[field(versions = "3+")]
    pub group_instance_id: Option<Str>,
    pub topics: Vec<TxnOffsetCommitRequestTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TxnOffsetCommitRequestTopic {
    #[field(versions = "0-5", ignorable)]
    pub name: Str,
    #[field(versions = "6+", ignorable)]
    pub topic_id: Uuid,
    pub partitions: Vec<TxnOffsetCommitRequestPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TxnOffsetCommitRequestPartition {
    pub partition_index: i32,
    pub committed_offset: i64,
    /// The leader epoch of the last processed record; -1 if unknown.
    #[field(versions = "2+", default = -1, ignorable)]
    pub committed_leader_epoch: i32,
    /// Free text of the client.
    pub committed_metadata: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = TxnOffsetCommit, versions = "0-6", flexible = "3+")]
pub struct TxnOffsetCommitResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub topics: Vec<TxnOffsetCommitResponseTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TxnOffsetCommitResponseTopic {
    #[field(versions = "0-5", ignorable)]
    pub name: Str,
    #[field(versions = "6+", ignorable)]
    pub topic_id: Uuid,
    pub partitions: Vec<TxnOffsetCommitResponsePartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TxnOffsetCommitResponsePartition {
    pub partition_index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
}
