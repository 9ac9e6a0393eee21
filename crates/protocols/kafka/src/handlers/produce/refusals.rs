//! The answer for a partition whose batches are not stored.

use crate::errors::Coded;
use broker::AppendRefusal;
use wire::messages::produce::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::{blamed, text};

/// First version that names topics by id.
pub(super) const IDS_SINCE: i16 = 13;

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

pub(super) fn failed(part: &PartitionProduceData, error: ErrorCode) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: part.index,
        error_code: error.number(),
        base_offset: -1,
        ..PartitionProduceResponse::default()
    }
}
