//! ReadShareGroupStateSummary (87), versions 0 to 1: reads the start offsets of share-partitions
//! without the state of records in flight (KIP-932). Always flexible.
//!
//! A share-partition is a partition as seen by one share group. The share coordinator stores its
//! state.
//!
//! | version | changes |
//! |---|---|
//! | 1 | number of processed records (KIP-1226) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ReadShareGroupStateSummary, versions = "0-1", flexible = "0+")]
pub struct ReadShareGroupStateSummaryRequest {
    pub group_id: Str,
    pub topics: Vec<ReadStateSummaryData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ReadStateSummaryData {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition: i32,
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ReadShareGroupStateSummary, versions = "0-1", flexible = "0+")]
pub struct ReadShareGroupStateSummaryResponse {
    pub results: Vec<ReadStateSummaryResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ReadStateSummaryResult {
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
    pub leader_epoch: i32,
    /// -1 if there is no offset yet.
    pub start_offset: i64,
    /// The number of processed records from the start offset on; -1 if unknown.
    #[field(versions = "1+", default = -1, ignorable)]
    pub delivery_complete_count: i32,
}
