//! WriteShareGroupState (85), versions 0 to 1: a partition leader stores the state of
//! share-partitions (KIP-932). Always flexible.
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
#[message(api = WriteShareGroupState, versions = "0-1", flexible = "0+")]
pub struct WriteShareGroupStateRequest {
    pub group_id: Str,
    pub topics: Vec<WriteStateData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct WriteStateData {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition: i32,
    /// Increases with every initialization, which fences earlier writers.
    pub state_epoch: i32,
    /// The partition's leader epoch, which fences earlier leaders.
    pub leader_epoch: i32,
    /// -1 leaves the start offset unchanged.
    pub start_offset: i64,
    /// The number of processed records from the start offset on; -1 if unknown.
    #[field(versions = "1+", default = -1, ignorable)]
    pub delivery_complete_count: i32,
    pub state_batches: Vec<StateBatch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct StateBatch {
    pub first_offset: i64,
    /// Inclusive.
    pub last_offset: i64,
    /// 0 available, 2 acknowledged, 4 archived.
    pub delivery_state: i8,
    pub delivery_count: i16,
    /// Walser's own: the lease of available records.
    #[field(tag = 100)]
    pub hold_token: i64,
    /// Walser's own: available records are not delivered before this time.
    #[field(tag = 101)]
    pub hold_until_ms: i64,
}

/// The fields of a [`StateBatch`], in order.
pub type StateFields = (i64, i64, i8, i16, (i64, i64));

impl StateBatch {
    pub fn from_fields(
        (first_offset, last_offset, delivery_state, delivery_count, hold): StateFields,
    ) -> StateBatch {
        let (hold_token, hold_until_ms) = hold;
        StateBatch {
            first_offset,
            last_offset,
            delivery_state,
            delivery_count,
            hold_token,
            hold_until_ms,
        }
    }

    pub fn fields(&self) -> StateFields {
        let hold = (self.hold_token, self.hold_until_ms);
        (self.first_offset, self.last_offset, self.delivery_state, self.delivery_count, hold)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = WriteShareGroupState, versions = "0-1", flexible = "0+")]
pub struct WriteShareGroupStateResponse {
    pub results: Vec<WriteStateResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct WriteStateResult {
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
