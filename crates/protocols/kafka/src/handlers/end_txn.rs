//! EndTxn (26), versions 0 to 5: commits or aborts the transaction of a producer.
//!
//! The reply is sent as soon as the outcome is decided and stored. Until all partitions have their marker, the next
//! transaction is refused with ConcurrentTransactions, which clients retry. From version 5 the producer gets
//! another epoch for its next transaction (KIP-890).

use std::sync::Arc;

use broker::transactions::{
    EndRequest, Producer, TransactionError, TransactionReply, TransactionRequest,
};
use records::{ProducerEpoch, ProducerId};
use wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};

use super::transaction_fields::fenced_if_supported;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The first version that gives the producer a new epoch.
const EPOCH_SINCE: i16 = 5;

/// The first version that knows `ProducerFenced`.
const FENCED_SINCE: i16 = 2;

/// Asks the coordinator to commit or abort a transaction, and answers with the producer's id and epoch after that.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: EndTxnRequest) -> Reply {
    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let end = TransactionRequest::End(EndRequest {
        transactional_id: request.transactional_id.to_string(),
        producer,
        commit: request.committed,
        version: if call.version >= EPOCH_SINCE { 2 } else { 0 },
        starts: Default::default(),
        checked: None,
        fresh: None,
    });

    let broker = shared.broker.clone();
    let id = request.transactional_id.detach();
    Reply::later(async move {
        let reply = broker.transactions().transaction(end).await;
        if let TransactionReply::End(Ok(producer)) = reply {
            call.holds_producer(&broker, &id, producer);
        }

        let response = match reply {
            TransactionReply::End(Ok(producer)) => EndTxnResponse {
                producer_id: producer.id.0,
                producer_epoch: producer.epoch.0,
                ..EndTxnResponse::default()
            },
            // Older clients abort after this error, and go on with a new epoch. For newer ones it is fatal.
            TransactionReply::End(Err(TransactionError::Abortable)) if call.version < 4 => {
                EndTxnResponse {
                    error_code: wire::ErrorCode::InvalidProducerIdMapping.number(),
                    ..EndTxnResponse::default()
                }
            }
            TransactionReply::End(Err(error)) => EndTxnResponse {
                error_code: fenced_if_supported(error.code(), call.version >= FENCED_SINCE)
                    .number(),
                ..EndTxnResponse::default()
            },
            other => unreachable!("an end was answered with {other:?}"),
        };
        call.answer(&response)
    })
}
