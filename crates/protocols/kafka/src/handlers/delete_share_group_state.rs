//! DeleteShareGroupState (86), version 0: deletes the state of share partitions.
//!
//! State that does not exist counts as deleted.

use records::delivery::QueueState;
use wire::messages::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateResult, PartitionData,
    PartitionResult,
};

super::share_state::handler!(Delete: DeleteShareGroupStateRequest => DeleteShareGroupStateResponse, DeleteStateResult);

fn asked(queue: QueueState, _: &PartitionData) -> Option<QueueState> {
    Some(queue)
}

fn result(_: &QueueState) -> PartitionResult {
    PartitionResult::default()
}
