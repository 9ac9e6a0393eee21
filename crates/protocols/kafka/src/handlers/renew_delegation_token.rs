//! RenewDelegationToken (39), versions 1 and 2: extends a token's expiry time, up to its maximum
//! lifetime.

use std::sync::Arc;

use wire::messages::renew_delegation_token::{
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Renews the token with the given HMAC for the requested period. The broker's token lifetime is
/// the default and the maximum.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: RenewDelegationTokenRequest,
) -> Reply {
    let broker = server.broker.clone();
    let period_ms_max = broker.config().security.token_lifetime_ms;
    let period_ms = Some(match request.renew_period_ms {
        ..=0 => period_ms_max,
        requested_ms => requested_ms.min(period_ms_max),
    });
    Reply::later(async move {
        // Renewing and expiring are the same operation: both set the expiry to `period_ms` from
        // now.
        let expiry = broker
            .accounts()
            .expire_token(&context.caller(&broker), &request.hmac, period_ms)
            .await;
        context.encode_response(&RenewDelegationTokenResponse {
            error_code: expiry.error_code().number(),
            expiry_timestamp_ms: expiry.unwrap_or(-1),
            ..Default::default()
        })
    })
}
