//! DescribeDelegationToken (41), versions 1 to 3: the tokens that the caller may see.

use std::collections::HashSet;
use std::sync::Arc;

use broker::access::{DelegationToken, Secret};
use wire::messages::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};

use super::create_delegation_token::REQUESTER_SINCE;
use super::policy_fields::split_principal;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Lists the delegation tokens that the caller may see. If the request names owners, only the
/// tokens of those principals are listed.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeDelegationTokenRequest,
) -> Reply {
    let visible_tokens = server
        .broker
        .accounts()
        .describe_tokens(&context.caller(&server.broker));
    let owners: HashSet<String> = request
        .owners
        .iter()
        .flatten()
        .map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name))
        .collect();

    let is_requested = |token: &DelegationToken| {
        request.owners.is_none()
            || token
                .principals()
                .any(|principal| owners.contains(principal))
    };
    let selected = visible_tokens
        .iter()
        .flatten()
        .filter(|(token, _)| is_requested(token));
    Reply::Now(
        context.encode_response(&DescribeDelegationTokenResponse {
            error_code: visible_tokens.error_code().number(),
            tokens: selected
                .map(|(token, secret)| to_response_token(token, secret, context.version))
                .collect(),
            ..Default::default()
        }),
    )
}

/// Converts a token and its secret for a response of this version.
fn to_response_token(
    token: &DelegationToken,
    secret: &Secret,
    version: i16,
) -> DescribedDelegationToken {
    let (principal_type, principal_name) = split_principal(&token.owner);
    let requester = split_principal(if version >= REQUESTER_SINCE {
        &token.requester
    } else {
        ""
    });
    let renewer = |(principal_type, principal_name)| DescribedDelegationTokenRenewer {
        principal_type,
        principal_name,
    };
    DescribedDelegationToken {
        principal_type,
        principal_name,
        token_requester_principal_type: requester.0,
        token_requester_principal_name: requester.1,
        issue_timestamp: token.issued_ms,
        expiry_timestamp: token.expires_ms,
        max_timestamp: token.expires_ms_max,
        token_id: token.id.as_str().into(),
        hmac: secret.expose().to_vec().into(),
        renewers: token
            .renewers
            .iter()
            .map(|principal| renewer(split_principal(principal)))
            .collect(),
    }
}
