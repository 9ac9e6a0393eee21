//! RenewDelegationToken (39), versions 1 and 2: extends a token's expiry time, up to its maximum lifetime.

use std::sync::Arc;

use wire::messages::renew_delegation_token::{
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Renews the token with the given secret for the requested period. The broker's token lifetime is the default and the maximum.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: RenewDelegationTokenRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let period_ms_max = broker.config().security.token_lifetime_ms;
    let period_ms = Some(match request.renew_period_ms {
        ..=0 => period_ms_max,
        asked => asked.min(period_ms_max),
    });
    Reply::later(async move {
        let expiry =
            broker.accounts().expire_token(&call.caller(&broker), &request.hmac, period_ms).await;
        call.answer(&RenewDelegationTokenResponse {
            error_code: expiry.code().number(),
            expiry_timestamp_ms: expiry.unwrap_or(-1),
            ..Default::default()
        })
    })
}
