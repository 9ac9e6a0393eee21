//! CreateDelegationToken (38), versions 1 to 3: a token for the caller, or for another user (KIP-48, KIP-373).

use std::sync::Arc;

use broker::security::Caller;
use wire::messages::create_delegation_token::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};

use super::policy_fields::split;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The first version that tells the requester from the owner.
pub(super) const REQUESTER_SINCE: i16 = 3;

/// Creates a delegation token, and answers with its id, its times and its secret.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: CreateDelegationTokenRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let caller = call.caller(&shared.broker);
    let owner = owner(&request, &caller);
    let renewers = request
        .renewers
        .iter()
        .map(|it| format!("{}:{}", it.principal_type, it.principal_name))
        .collect();
    let lifetime_ms = Some(request.max_lifetime_ms).filter(|ms| *ms > 0);
    Reply::later(async move {
        let created = broker.accounts().create_token(&caller, owner, renewers, lifetime_ms).await;
        let mut response = CreateDelegationTokenResponse {
            error_code: created.code().number(),
            ..Default::default()
        };

        if let Ok((token, secret)) = created {
            (response.principal_type, response.principal_name) = split(&token.owner);
            if call.version >= REQUESTER_SINCE {
                (
                    response.token_requester_principal_type,
                    response.token_requester_principal_name,
                ) = split(&token.requester);
            }
            response.issue_timestamp_ms = token.issued_ms;
            response.expiry_timestamp_ms = token.expires_ms;
            response.max_timestamp_ms = token.expires_ms_max;
            response.token_id = token.id.into();
            response.hmac = secret.expose().to_vec().into();
        }
        call.answer(&response)
    })
}

/// The principal that the token is for.
pub(crate) fn owner(request: &CreateDelegationTokenRequest, caller: &Caller) -> String {
    match request.owner_principal_name.as_deref() {
        None | Some("") => caller.principal().to_owned(),
        Some(name) => {
            format!("{}:{name}", request.owner_principal_type.as_deref().unwrap_or("User"))
        }
    }
}
