//! ExpireDelegationToken (40), versions 1 and 2: ends a token after a period, or at once if that is negative.

use std::sync::Arc;

use wire::messages::expire_delegation_token::{
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Sets when the token with the given secret expires, and answers with that time.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ExpireDelegationTokenRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let period_ms = Some(request.expiry_time_period_ms).filter(|ms| *ms >= 0);
    Reply::later(async move {
        let expiry =
            broker.accounts().expire_token(&call.caller(&broker), &request.hmac, period_ms).await;
        call.answer(&ExpireDelegationTokenResponse {
            error_code: expiry.code().number(),
            expiry_timestamp_ms: expiry.unwrap_or(-1),
            ..Default::default()
        })
    })
}
