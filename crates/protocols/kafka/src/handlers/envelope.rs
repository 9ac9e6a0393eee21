//! Envelope (58), version 0: opens a link or a replication stream between nodes.
//!
//! Kafka forwards clients' requests in it. Here it carries messages that only nodes understand, so
//! it is served only on the listener for nodes, and is not advertised to clients. The exception is
//! the command line: on any listener, it uses this API to ask about recovery
//! ([`broker::questions`]) and to send its administrative requests.

use std::sync::Arc;

use broker::link::Hello;
use wire::ErrorCode;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};

use crate::reply::{NodeProtocol, Reply, Upgrade};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Handles Envelope, in which Walser carries its internal protocols.
///
/// Any listener serves the command line's admin requests, and its queries about recovering a
/// cluster. Only the inter-node listener serves messages between nodes, and requests to switch the
/// connection to a replication stream or to a link for RPCs.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: EnvelopeRequest,
) -> Reply {
    if let Some(request) = request
        .request_data
        .strip_prefix(broker::ADMIN_REQUEST_PREFIX)
        && let Some(payload) = server
            .broker
            .admin_dispatcher()
            .dispatch(context.caller(&server.broker), request)
    {
        return Reply::later(async move {
            context.encode_response(&envelope_response(Some(payload.await)))
        });
    }

    let is_recovery_query = broker::questions::is_operator_request(&request.request_data);
    if !is_recovery_query && *server.listener_name != *server.broker.config().node_listener {
        let response = EnvelopeResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed.number(),
            ..EnvelopeResponse::default()
        };
        return Reply::Now(context.encode_response(&response));
    }

    if let Some(hello) = request.request_data.strip_prefix(broker::OPEN_STREAM) {
        return open_replication_stream(server, &context, hello);
    }

    if let Some(hello) = Hello::decode(&request.request_data) {
        return upgrade_connection(&context, NodeProtocol::Link(hello));
    }

    let messages = broker::NodeMessageHandler::Running(server.broker.clone());
    Reply::later(async move {
        let payload = messages.handle_message(&request.request_data).await;
        context.encode_response(&envelope_response(payload))
    })
}

/// Turns the connection into a replication stream to the follower that sent the handshake `hello`.
/// Responds with `StaleBrokerEpoch` if the replicator rejects it.
fn open_replication_stream(server: &ServerState, context: &RequestContext, hello: &[u8]) -> Reply {
    let Some(follower) = server.broker.replicas().replicator.accept_stream(hello) else {
        let error_code = ErrorCode::StaleBrokerEpoch.number();
        return Reply::Now(context.encode_response(&EnvelopeResponse {
            error_code,
            ..Default::default()
        }));
    };
    upgrade_connection(context, NodeProtocol::Replication(follower))
}

fn upgrade_connection(context: &RequestContext, protocol: NodeProtocol) -> Reply {
    let response = context.encode_response(&EnvelopeResponse::default());
    Reply::Upgrade(Box::new(Upgrade { response, protocol }))
}

/// Wraps the payload of a response. `None` means that this node does not know the message.
pub(crate) fn envelope_response(payload: Option<Vec<u8>>) -> EnvelopeResponse {
    // `InvalidRequest` would make this node look like one of release 1.0.0.
    let error = if payload.is_some() {
        ErrorCode::None
    } else {
        ErrorCode::UnsupportedVersion
    };
    EnvelopeResponse {
        error_code: error.number(),
        response_data: payload.map(Into::into),
    }
}
