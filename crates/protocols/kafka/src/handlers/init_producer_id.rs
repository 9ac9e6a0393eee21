//! InitProducerId (22), versions 0 to 5: gives a producer its id and epoch.
//!
//! An idempotent producer always gets a new id with epoch 0, even if it names its current one. A
//! transactional producer keeps its id and gets a higher epoch (KIP-360). That fences an earlier
//! producer with the same transactional id, and ends its transaction first.

use std::sync::Arc;

use broker::transactions::{InitRequest, Producer, TransactionReply, TransactionRequest};
use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

use super::transaction_fields::downgrade_producer_fenced;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// "None" for producer id and epoch.
const NONE: i16 = -1;

/// The first version that knows `ProducerFenced`.
const PRODUCER_FENCED_SINCE: i16 = 4;

/// Gives a producer its id and epoch: from the transaction coordinator if it has a transactional
/// id, and otherwise a new id.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: InitProducerIdRequest,
) -> Reply {
    if let Err(error) = validate_request(&request) {
        return Reply::Now(context.encode_response(&error_response(error)));
    }

    let broker = server.broker.clone();
    if let Some(init) = to_coordinator_request(&request) {
        return Reply::later(async move {
            let id = init.transactional_id.clone();
            let reply = broker
                .transactions()
                .handle_client_request(TransactionRequest::Init(init))
                .await;
            if let TransactionReply::Init(Ok(producer)) = reply {
                context.abort_transaction_on_logout(&broker, &id, producer);
            }

            let response = match reply {
                TransactionReply::Init(Ok(producer)) => InitProducerIdResponse {
                    producer_id: producer.id.0,
                    producer_epoch: producer.epoch.0,
                    ..InitProducerIdResponse::default()
                },
                TransactionReply::Init(Err(error)) => error_response(downgrade_producer_fenced(
                    error.error_code(),
                    context.version,
                    PRODUCER_FENCED_SINCE,
                )),
                other => unreachable!("an init was answered with {other:?}"),
            };
            context.encode_response(&response)
        });
    }

    Reply::later(async move {
        let response = match broker.local_node().next_producer_id().await {
            Ok(id) => InitProducerIdResponse {
                producer_id: id.0,
                producer_epoch: 0,
                ..InitProducerIdResponse::default()
            },
            Err(error) => {
                tracing::warn!(%error, "cannot allocate a producer id");
                // Kafka's error while it waits for the next block of ids. The producer retries.
                error_response(ErrorCode::CoordinatorLoadInProgress)
            }
        };
        context.encode_response(&response)
    })
}

/// The request for the transaction coordinator. `None` if the producer has no transactional id.
fn to_coordinator_request(request: &InitProducerIdRequest) -> Option<InitRequest> {
    let transactional_id = request.transactional_id.as_deref()?.to_owned();
    let id = ProducerId(request.producer_id);
    let epoch = ProducerEpoch(request.producer_epoch);
    Some(InitRequest {
        transactional_id,
        timeout_ms: request.transaction_timeout_ms,
        current_producer: (epoch != ProducerEpoch::NONE).then_some(Producer { id, epoch }),
        // The coordinator allocates one if it needs a new producer id.
        unused_producer_id: None,
    })
}

/// Rejects an empty transactional id, and a producer id without an epoch or the reverse.
fn validate_request(request: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    if request.transactional_id.as_deref() == Some("") {
        return Err(ErrorCode::InvalidRequest);
    }
    let has_id = request.producer_id != i64::from(NONE);
    let has_epoch = request.producer_epoch != NONE;
    if has_id == has_epoch {
        Ok(())
    } else {
        Err(ErrorCode::InvalidRequest)
    }
}

fn error_response(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse {
        error_code: error.number(),
        producer_id: i64::from(NONE),
        producer_epoch: NONE,
        ..InitProducerIdResponse::default()
    }
}
