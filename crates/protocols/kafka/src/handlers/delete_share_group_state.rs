//! DeleteShareGroupState (86), version 0: deletes the state of share partitions.
//!
//! State that does not exist counts as deleted.

use records::delivery::QueueState;
use wire::messages::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateResult, PartitionData,
    PartitionResult,
};

super::share_state::handler!(Delete: DeleteShareGroupStateRequest => DeleteShareGroupStateResponse, DeleteStateResult);

/// Copies what this API sets from a partition of the request into the blank `state`. `None` if it
/// is invalid.
fn parse_partition(state: QueueState, _: &PartitionData) -> Option<QueueState> {
    Some(state)
}

/// The fields of the response that come from the stored state of a share partition.
fn to_partition_result(_: &QueueState) -> PartitionResult {
    PartitionResult::default()
}
