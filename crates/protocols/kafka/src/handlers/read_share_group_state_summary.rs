//! ReadShareGroupStateSummary (87), versions 0 and 1: the start offsets of share partitions.
//!
//! A share partition without state has the start offset -1.

use records::delivery::QueueState;
use wire::messages::read_share_group_state_summary::{
    PartitionData, PartitionResult, ReadShareGroupStateSummaryRequest,
    ReadShareGroupStateSummaryResponse, ReadStateSummaryResult,
};

super::share_state::handler!(Summarize: ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse, ReadStateSummaryResult);

/// Copies what this API sets from a partition of the request into the blank `state`. `None` if it
/// is invalid.
fn parse_partition(state: QueueState, _: &PartitionData) -> Option<QueueState> {
    Some(state)
}

/// The fields of the response that come from the stored state of a share partition.
fn to_partition_result(state: &QueueState) -> PartitionResult {
    PartitionResult {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch.0,
        start_offset: state.encoded_start_offset(),
        // -1 until a leader has chosen the start offset.
        delivery_complete_count: state.start.map_or(-1, |_| state.done),
        ..PartitionResult::default()
    }
}
