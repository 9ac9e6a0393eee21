//! WriteShareGroupState (85), versions 0 and 1: stores the progress of share partitions.
//!
//! The coordinator counts completed records itself, and ignores the number in the request.

use records::delivery::{QueueState, StateRange};
use wire::messages::write_share_group_state::{
    PartitionData, PartitionResult, StateBatch, WriteShareGroupStateRequest,
    WriteShareGroupStateResponse, WriteStateResult,
};

super::share_state::handler!(Write: WriteShareGroupStateRequest => WriteShareGroupStateResponse, WriteStateResult);

/// Copies what this API sets from a partition of the request into the blank `state`. `None` if it
/// is invalid.
fn parse_partition(state: QueueState, data: &PartitionData) -> Option<QueueState> {
    let ranges = data
        .state_batches
        .iter()
        .map(StateBatch::fields)
        .map(StateRange::from_fields);
    Some(QueueState {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch.into(),
        ranges: ranges.collect::<Option<_>>()?,
        ..state.with_encoded_start_offset(data.start_offset)
    })
}

/// The fields of the response that come from the stored state of a share partition.
fn to_partition_result(_: &QueueState) -> PartitionResult {
    PartitionResult::default()
}
