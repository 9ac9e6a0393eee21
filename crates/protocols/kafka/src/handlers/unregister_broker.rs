//! UnregisterBroker (64), version 0: removes a broker that will not come back (KIP-631).

use std::sync::Arc;

use broker::NodeId;
use broker::admin::{ExecutionMode, UnregisterBroker};
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::errors::{HasErrorCode, to_error_message};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Asks the controller to remove a broker's registration.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: UnregisterBrokerRequest,
) -> Reply {
    let broker = server.broker.clone();
    Reply::later(async move {
        let removal = UnregisterBroker(NodeId(request.broker_id));
        let outcome = context
            .execute_one_admin(&broker, removal, ExecutionMode::Apply)
            .await;
        context.encode_response(&UnregisterBrokerResponse {
            error_code: outcome.error_code().number(),
            error_message: outcome.as_ref().err().and_then(to_error_message),
            ..UnregisterBrokerResponse::default()
        })
    })
}
