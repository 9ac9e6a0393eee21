//! InitializeShareGroupState (83), version 0: sets the start of share partitions and forgets their progress.
//!
//! With the state epoch -1, the coordinator chooses the next one.

use records::delivery::QueueState;
use wire::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeShareGroupStateResponse, InitializeStateResult,
    PartitionData, PartitionResult,
};

super::share_state::handler!(Reset: InitializeShareGroupStateRequest => InitializeShareGroupStateResponse, InitializeStateResult);

fn asked(queue: QueueState, data: &PartitionData) -> Option<QueueState> {
    Some(QueueState { state_epoch: data.state_epoch, ..queue.starting_at(data.start_offset) })
}

fn result(_: &QueueState) -> PartitionResult {
    PartitionResult::default()
}
