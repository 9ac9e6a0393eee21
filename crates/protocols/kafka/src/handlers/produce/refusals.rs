//! The answer for a partition whose batches are not stored.

use broker::AppendRefusal;
use wire::messages::produce::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::{HasErrorCode, blamed, text};

/// The response for batches that the partition has refused, with a message and the records at fault.
pub(super) fn refused(
    part: &PartitionProduceData,
    refusal: &AppendRefusal,
) -> PartitionProduceResponse {
    tracing::debug!(partition = part.index, error = %refusal, "records refused");
    PartitionProduceResponse {
        index: part.index,
        error_code: refusal.code().number(),
        base_offset: -1,
        record_errors: blamed(refusal)
            .iter()
            .map(|fault| BatchIndexAndErrorMessage {
                batch_index: fault.index,
                batch_index_error_message: Some(Str::from(fault.message.clone())),
            })
            .collect(),
        error_message: text(refusal),
        ..PartitionProduceResponse::default()
    }
}

/// The response for batches that were not stored, with only an error code.
pub(super) fn failed(part: &PartitionProduceData, error: ErrorCode) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: part.index,
        error_code: error.number(),
        base_offset: -1,
        ..PartitionProduceResponse::default()
    }
}
