//! InitializeShareGroupState (83), version 0: creates the state of share-partitions (KIP-932).
//! Always flexible.
//!
//! A share-partition is a partition as seen by one share group. The share coordinator stores its
//! state.

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = InitializeShareGroupState, versions = "0", flexible = "0+")]
pub struct InitializeShareGroupStateRequest {
    pub group_id: Str,
    pub topics: Vec<InitializeStateData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct InitializeStateData {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition: i32,
    /// Increases with every initialization, which fences earlier writers.
    pub state_epoch: i32,
    /// -1 if there is no offset yet.
    pub start_offset: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = InitializeShareGroupState, versions = "0", flexible = "0+")]
pub struct InitializeShareGroupStateResponse {
    pub results: Vec<InitializeStateResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct InitializeStateResult {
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
}
