//! ReadShareGroupState (84), version 0: gives a leader the state of share partitions, and fences earlier leaders.
//!
//! It creates state that is missing, which Kafka refuses. Archived records are reported as acknowledged.

use records::delivery::QueueState;
use wire::messages::read_share_group_state::{
    PartitionData, PartitionResult, ReadShareGroupStateRequest, ReadShareGroupStateResponse,
    ReadStateResult, StateBatch,
};

super::share_state::handler!(Open: ReadShareGroupStateRequest => ReadShareGroupStateResponse, ReadStateResult);

fn asked(queue: QueueState, data: &PartitionData) -> Option<QueueState> {
    Some(QueueState { leader_epoch: data.leader_epoch.into(), ..queue })
}

fn result(state: &QueueState) -> PartitionResult {
    PartitionResult {
        state_epoch: state.state_epoch,
        start_offset: state.start_field(),
        state_batches: state.ranges.iter().map(|it| StateBatch::from_fields(it.fields())).collect(),
        ..PartitionResult::default()
    }
}
