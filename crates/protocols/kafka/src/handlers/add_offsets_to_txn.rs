//! AddOffsetsToTxn (25), versions 0 to 4: makes the offsets of a group part of a transaction.
//!
//! Clients of transaction version 2 leave it out: TxnOffsetCommit does the same for them.

use std::sync::Arc;

use broker::groups::OFFSETS_TOPIC;
use broker::transactions::{AddPartitionsRequest, Producer, TransactionReply, TransactionRequest};
use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::find_coordinator::ensure_topic;
use super::transaction_fields::fenced_if_supported;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The first version that knows `ProducerFenced`.
const FENCED_SINCE: i16 = 2;

/// Adds the group's partition of the offsets topic to a transaction, so that the producer can commit offsets in it.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: AddOffsetsToTxnRequest) -> Reply {
    let broker = shared.broker.clone();
    let transactional_id = request.transactional_id.to_string();
    let group = request.group_id.to_string();
    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    Reply::later(async move {
        ensure_topic(&broker, OFFSETS_TOPIC).await;
        let error = match broker.groups().partition_of(&group) {
            None => ErrorCode::CoordinatorNotAvailable,
            Some(partition) => {
                let add = TransactionRequest::AddPartitions(AddPartitionsRequest {
                    transactional_id,
                    producer,
                    partitions: vec![(OFFSETS_TOPIC.into(), partition)],
                    version: 0,
                    verify_only: false,
                    losses: Vec::new(),
                });
                match broker.transactions().transaction(add).await {
                    TransactionReply::AddPartitions(outcome) => outcome.code(),
                    other => unreachable!("a request to add was answered with {other:?}"),
                }
            }
        };
        let error_code = fenced_if_supported(error, call.version >= FENCED_SINCE).number();
        call.answer(&AddOffsetsToTxnResponse { error_code, ..AddOffsetsToTxnResponse::default() })
    })
}
