//! CreateDelegationToken (38), versions 1 to 3: a token for the caller, or for another user
//! (KIP-48, KIP-373).

use std::sync::Arc;

use broker::security::Caller;
use wire::messages::create_delegation_token::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};

use super::policy_fields::split_principal;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that tells the requester from the owner.
pub(super) const REQUESTER_SINCE: i16 = 3;

/// Creates a delegation token, and responds with its id, its timestamps and its HMAC.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: CreateDelegationTokenRequest,
) -> Reply {
    let broker = server.broker.clone();
    let caller = context.caller(&server.broker);
    let owner = token_owner(&request, &caller);
    let renewers = request
        .renewers
        .iter()
        .map(|renewer| format!("{}:{}", renewer.principal_type, renewer.principal_name))
        .collect();
    let lifetime_ms = Some(request.max_lifetime_ms).filter(|ms| *ms > 0);
    Reply::later(async move {
        let created = broker
            .accounts()
            .create_token(&caller, owner, renewers, lifetime_ms)
            .await;
        let mut response = CreateDelegationTokenResponse {
            error_code: created.error_code().number(),
            ..Default::default()
        };

        if let Ok((token, secret)) = created {
            (response.principal_type, response.principal_name) = split_principal(&token.owner);
            if context.version >= REQUESTER_SINCE {
                (
                    response.token_requester_principal_type,
                    response.token_requester_principal_name,
                ) = split_principal(&token.requester);
            }
            response.issue_timestamp_ms = token.issued_ms;
            response.expiry_timestamp_ms = token.expires_ms;
            response.max_timestamp_ms = token.expires_ms_max;
            response.token_id = token.id.into();
            response.hmac = secret.expose().to_vec().into();
        }
        context.encode_response(&response)
    })
}

/// The principal that the token is for: the one that the request names, or else the caller.
pub(crate) fn token_owner(request: &CreateDelegationTokenRequest, caller: &Caller) -> String {
    match request.owner_principal_name.as_deref() {
        None | Some("") => caller.principal().to_owned(),
        Some(name) => {
            format!(
                "{}:{name}",
                request.owner_principal_type.as_deref().unwrap_or("User")
            )
        }
    }
}
