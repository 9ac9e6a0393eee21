//! ReadShareGroupState (84), version 0: a partition leader loads the state of share-partitions
//! (KIP-932). Always flexible.
//!
//! A share-partition is a partition as seen by one share group. The share coordinator stores its
//! state.

use uuid::Uuid;
use wire_derive::Message;

pub use super::write_share_group_state::StateBatch;
use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ReadShareGroupState, versions = "0", flexible = "0+")]
pub struct ReadShareGroupStateRequest {
    pub group_id: Str,
    pub topics: Vec<ReadStateData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ReadStateData {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition: i32,
    /// The partition's leader epoch, which fences earlier leaders.
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ReadShareGroupState, versions = "0", flexible = "0+")]
pub struct ReadShareGroupStateResponse {
    pub results: Vec<ReadStateResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ReadStateResult {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionResult {
    pub partition: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// Increases with every initialization, which fences earlier writers.
    pub state_epoch: i32,
    /// -1 if there is no offset yet.
    pub start_offset: i64,
    pub state_batches: Vec<StateBatch>,
}
