//! SaslAuthenticate (36), versions 0 to 2: one step of a login. A later login has to be by the same
//! user.

use std::sync::Arc;

use broker::security::SaslStep;
use broker::security::limits::LOGIN_REQUEST_BYTES_MAX;
use wire::ErrorCode;
use wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;
use crate::session::{AuthState, PeerState};

/// Runs one step of the SASL exchange, and responds with the broker's next message and the lifetime
/// of the session.
pub(crate) fn handle(
    _: &Arc<ServerState>,
    context: RequestContext,
    request: SaslAuthenticateRequest,
) -> Reply {
    // A longer message fails as a malformed one.
    let message = if request.auth_bytes.len() <= LOGIN_REQUEST_BYTES_MAX {
        request.auth_bytes.to_vec()
    } else {
        Vec::new()
    };
    Reply::later(async move {
        let result = match &context.authorizer {
            Some(authorizer) => process_sasl_message(&authorizer.peer, &message).await,
            None => Err(no_handshake_error()),
        };
        let (challenge, session_lifetime_ms) = result.clone().unwrap_or_default();
        let (error_code, error_message) = ApiError::response_fields(result.map(drop));
        context.encode_response(&SaslAuthenticateResponse {
            error_code,
            error_message,
            auth_bytes: challenge.into(),
            session_lifetime_ms,
        })
    })
}

/// Passes one SASL message of the client to the running exchange, and updates the connection's
/// authentication state. Returns the broker's next message, and the session's lifetime in
/// milliseconds once the exchange is complete; 0 means no limit.
pub(crate) async fn process_sasl_message(
    peer: &PeerState,
    message: &[u8],
) -> Result<(String, i64), ApiError> {
    let exchange = peer
        .sasl_exchange
        .lock()
        .take()
        .ok_or_else(no_handshake_error)?;
    let result = exchange.step(message).await;
    let mut auth_state = peer.auth_state.lock();
    let reason = match (result, &*auth_state) {
        (Ok((challenge, SaslStep::More(exchange))), _) => {
            *peer.sasl_exchange.lock() = Some(exchange);
            return Ok((challenge, 0));
        }
        (Ok((_, SaslStep::Done(caller))), AuthState::Authenticated(previous))
            if caller.principal() != previous.principal() =>
        {
            "A connection cannot change its user.".to_owned()
        }
        (Ok((challenge, SaslStep::Done(caller))), _) => {
            let now_ms = peer.broker.env().clock.wall_ms();
            let lifetime_ms = caller.expires_ms().map_or(0, |expires_ms| {
                expires_ms.saturating_sub(now_ms).clamp(1, LIFETIME_MS_MAX)
            });
            *auth_state = AuthState::Authenticated(caller);
            return Ok((challenge, lifetime_ms));
        }
        (Err(error), _) => error.to_string(),
    };
    *auth_state = AuthState::Failed;
    Err(ApiError::new(ErrorCode::SaslAuthenticationFailed, reason))
}

/// Timers of some clients overflow above this.
const LIFETIME_MS_MAX: i64 = i32::MAX as i64;

fn no_handshake_error() -> ApiError {
    ApiError::new(
        ErrorCode::IllegalSaslState,
        "No authentication is under way; SaslHandshake begins one.",
    )
}
