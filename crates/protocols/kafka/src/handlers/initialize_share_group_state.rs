//! InitializeShareGroupState (83), version 0: sets the start of share partitions and forgets their
//! progress.
//!
//! With the state epoch -1, the coordinator chooses the next one.

use records::delivery::QueueState;
use wire::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeShareGroupStateResponse, InitializeStateResult,
    PartitionData, PartitionResult,
};

super::share_state::handler!(Reset: InitializeShareGroupStateRequest => InitializeShareGroupStateResponse, InitializeStateResult);

/// Copies what this API sets from a partition of the request into the blank `state`. `None` if it
/// is invalid.
fn parse_partition(state: QueueState, data: &PartitionData) -> Option<QueueState> {
    Some(QueueState {
        state_epoch: data.state_epoch,
        ..state.with_encoded_start_offset(data.start_offset)
    })
}

/// The fields of the response that come from the stored state of a share partition.
fn to_partition_result(_: &QueueState) -> PartitionResult {
    PartitionResult::default()
}
