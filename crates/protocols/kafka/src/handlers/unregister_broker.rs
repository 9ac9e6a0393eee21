//! UnregisterBroker (64), version 0: removes a broker that will not come back (KIP-631).

use std::sync::Arc;

use broker::NodeId;
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::{HasErrorCode, text};
use crate::shared::Shared;

/// Asks the controller to remove a broker's registration.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: UnregisterBrokerRequest) -> Reply {
    let broker = shared.broker.clone();
    Reply::later(async move {
        let (error_code, error_message) =
            match broker.cluster().unregister(NodeId(request.broker_id)).await {
                Ok(outcome) => (outcome.code(), outcome.as_ref().err().and_then(text)),
                Err(error) => (error.code(), text(&error)),
            };
        call.answer(&UnregisterBrokerResponse {
            error_code: error_code.number(),
            error_message,
            ..UnregisterBrokerResponse::default()
        })
    })
}
