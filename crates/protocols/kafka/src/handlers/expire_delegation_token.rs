//! ExpireDelegationToken (40), versions 1 and 2: ends a token after a period, or at once if that is
//! negative.

use std::sync::Arc;

use wire::messages::expire_delegation_token::{
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Sets when the token with the given HMAC expires, and responds with that time. A negative period
/// expires it at once.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ExpireDelegationTokenRequest,
) -> Reply {
    let broker = server.broker.clone();
    let period_ms = Some(request.expiry_time_period_ms).filter(|ms| *ms >= 0);
    Reply::later(async move {
        let expiry = broker
            .accounts()
            .expire_token(&context.caller(&broker), &request.hmac, period_ms)
            .await;
        context.encode_response(&ExpireDelegationTokenResponse {
            error_code: expiry.error_code().number(),
            expiry_timestamp_ms: expiry.unwrap_or(-1),
            ..Default::default()
        })
    })
}
