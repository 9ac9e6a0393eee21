//! ReadShareGroupState (84), version 0: gives a leader the state of share partitions, and fences
//! earlier leaders.
//!
//! It creates state that is missing, which Kafka rejects. Archived records are reported as
//! acknowledged.

use records::delivery::QueueState;
use wire::messages::read_share_group_state::{
    PartitionData, PartitionResult, ReadShareGroupStateRequest, ReadShareGroupStateResponse,
    ReadStateResult, StateBatch,
};

super::share_state::handler!(Open: ReadShareGroupStateRequest => ReadShareGroupStateResponse, ReadStateResult);

/// Copies what this API sets from a partition of the request into the blank `state`. `None` if it
/// is invalid.
fn parse_partition(state: QueueState, data: &PartitionData) -> Option<QueueState> {
    Some(QueueState {
        leader_epoch: data.leader_epoch.into(),
        ..state
    })
}

/// The fields of the response that come from the stored state of a share partition.
fn to_partition_result(state: &QueueState) -> PartitionResult {
    PartitionResult {
        state_epoch: state.state_epoch,
        start_offset: state.encoded_start_offset(),
        state_batches: state
            .ranges
            .iter()
            .map(|range| StateBatch::from_fields(range.to_fields()))
            .collect(),
        ..PartitionResult::default()
    }
}
