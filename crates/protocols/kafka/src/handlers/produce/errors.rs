//! The response for a partition whose batches are not stored.

use broker::PartitionAppendError;
use wire::messages::produce::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::{HasErrorCode, invalid_records, to_error_message};

/// The response for batches that the log has rejected, with a message and the invalid records
/// (KIP-467).
pub(super) fn append_error_response(
    data: &PartitionProduceData,
    error: &PartitionAppendError,
) -> PartitionProduceResponse {
    tracing::debug!(partition = data.index, error = %error, "records refused");
    PartitionProduceResponse {
        index: data.index,
        error_code: error.error_code().number(),
        base_offset: -1,
        record_errors: invalid_records(error)
            .iter()
            .map(|record_error| BatchIndexAndErrorMessage {
                batch_index: record_error.index,
                batch_index_error_message: Some(Str::from(record_error.message.clone())),
            })
            .collect(),
        error_message: to_error_message(error),
        ..PartitionProduceResponse::default()
    }
}

/// The response for batches that were not stored, with only an error code.
pub(super) fn error_code_response(
    data: &PartitionProduceData,
    error: ErrorCode,
) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: data.index,
        error_code: error.number(),
        base_offset: -1,
        ..PartitionProduceResponse::default()
    }
}
