//! EndTxn (26), versions 0 to 5: commits or aborts the transaction of a producer.
//!
//! The reply is sent as soon as the outcome is decided and stored. Until all partitions have their
//! marker, the next transaction is rejected with ConcurrentTransactions, which clients retry. From
//! version 5 the producer gets another epoch for its next transaction (KIP-890).

use std::sync::Arc;

use broker::transactions::{
    EndRequest, Producer, TransactionError, TransactionReply, TransactionRequest,
};
use records::{ProducerEpoch, ProducerId};
use wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};

use super::transaction_fields::{TRANSACTION_V0, TRANSACTION_V2, downgrade_producer_fenced};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that gives the producer a new epoch.
const EPOCH_BUMP_SINCE: i16 = 5;

/// The first version that knows `ProducerFenced`.
const PRODUCER_FENCED_SINCE: i16 = 2;

/// Asks the coordinator to commit or abort a transaction, and responds with the producer's id and
/// epoch after that.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: EndTxnRequest,
) -> Reply {
    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let end_request = TransactionRequest::End(EndRequest {
        transactional_id: request.transactional_id.to_string(),
        producer,
        commit: request.committed,
        version: if context.version >= EPOCH_BUMP_SINCE {
            TRANSACTION_V2
        } else {
            TRANSACTION_V0
        },
        // The coordinator fills in these three fields itself.
        starts: Default::default(),
        checked_transaction: None,
        unused_producer_id: None,
    });

    let broker = server.broker.clone();
    let transactional_id = request.transactional_id.deep_copy();
    Reply::later(async move {
        let reply = broker
            .transactions()
            .handle_client_request(end_request)
            .await;
        if let TransactionReply::End(Ok(producer)) = reply {
            context.abort_transaction_on_logout(&broker, &transactional_id, producer);
        }

        let response = match reply {
            TransactionReply::End(Ok(producer)) => EndTxnResponse {
                producer_id: producer.id.0,
                producer_epoch: producer.epoch.0,
                ..EndTxnResponse::default()
            },
            // Older clients abort after this error, and go on with a new epoch. For newer ones it
            // is fatal.
            TransactionReply::End(Err(TransactionError::Abortable)) if context.version < 4 => {
                EndTxnResponse {
                    error_code: wire::ErrorCode::InvalidProducerIdMapping.number(),
                    ..EndTxnResponse::default()
                }
            }
            TransactionReply::End(Err(error)) => EndTxnResponse {
                error_code: downgrade_producer_fenced(
                    error.error_code(),
                    context.version,
                    PRODUCER_FENCED_SINCE,
                )
                .number(),
                ..EndTxnResponse::default()
            },
            other => unreachable!("an end was answered with {other:?}"),
        };
        context.encode_response(&response)
    })
}
