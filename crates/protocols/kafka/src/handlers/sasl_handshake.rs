//! SaslHandshake (17), versions 0 and 1: chooses the mechanism of a login, or of a later one on the
//! same connection (KIP-368).

use std::sync::Arc;

use wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use wire::{ErrorCode, Str};

use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Begins a SASL exchange with the requested mechanism, and responds with the mechanisms that the
/// listener offers.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: SaslHandshakeRequest,
) -> Reply {
    let guard = server.broker.guard();
    let exchange = guard.begin_sasl(
        &server.listener_name,
        &request.mechanism,
        context.peer_address.ip(),
    );
    let error = if exchange.is_some() {
        ErrorCode::None
    } else {
        ErrorCode::UnsupportedSaslMechanism
    };
    // A broker without authentication has no authorizer, and keeps no exchange.
    if let Some(authorizer) = &context.authorizer {
        *authorizer.peer.sasl_exchange.lock() = exchange;
    }
    let mechanisms = guard
        .mechanisms(&server.listener_name)
        .iter()
        .map(|mechanism| Str::from_static(mechanism.name()))
        .collect();
    Reply::Now(context.encode_response(&SaslHandshakeResponse {
        error_code: error.number(),
        mechanisms,
    }))
}
