//! AddOffsetsToTxn (25), versions 0 to 4: makes the offsets of a group part of a transaction.
//!
//! Clients of transaction version 2 leave it out: TxnOffsetCommit does the same for them.

use std::sync::Arc;

use broker::groups::OFFSETS_TOPIC;
use broker::transactions::{AddPartitionsRequest, Producer, TransactionReply, TransactionRequest};
use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::find_coordinator::ensure_internal_topic;
use super::transaction_fields::{TRANSACTION_V0, downgrade_producer_fenced};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that knows `ProducerFenced`.
const PRODUCER_FENCED_SINCE: i16 = 2;

/// Adds the group's partition of the offsets topic to a transaction, so that the producer can
/// commit offsets in it.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AddOffsetsToTxnRequest,
) -> Reply {
    let broker = server.broker.clone();
    let transactional_id = request.transactional_id.to_string();
    let group = request.group_id.to_string();
    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    Reply::later(async move {
        ensure_internal_topic(&broker, OFFSETS_TOPIC).await;
        let error = match broker.groups().partition_of(&group) {
            None => ErrorCode::CoordinatorNotAvailable,
            Some(partition) => {
                let add_request = TransactionRequest::AddPartitions(AddPartitionsRequest {
                    transactional_id,
                    producer,
                    partitions: vec![(OFFSETS_TOPIC.into(), partition)],
                    version: TRANSACTION_V0,
                    verify_only: false,
                    // The coordinator fills this in.
                    unclean_elections: Vec::new(),
                });
                match broker
                    .transactions()
                    .handle_client_request(add_request)
                    .await
                {
                    TransactionReply::AddPartitions(outcome) => outcome.error_code(),
                    other => unreachable!("a request to add was answered with {other:?}"),
                }
            }
        };
        // Older clients do not know `ProducerFenced`.
        let error_code =
            downgrade_producer_fenced(error, context.version, PRODUCER_FENCED_SINCE).number();
        context.encode_response(&AddOffsetsToTxnResponse {
            error_code,
            ..AddOffsetsToTxnResponse::default()
        })
    })
}
