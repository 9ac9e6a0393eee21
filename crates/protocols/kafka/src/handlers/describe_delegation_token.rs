//! DescribeDelegationToken (41), versions 1 to 3: the tokens that the caller may see.

use std::collections::HashSet;
use std::sync::Arc;

use broker::access::{Secret, Token};
use wire::messages::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};

use super::create_delegation_token::REQUESTER_SINCE;
use super::policy_fields::split;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Lists the delegation tokens that the caller may see. If the request names owners, only the tokens of those principals are listed.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DescribeDelegationTokenRequest,
) -> Reply {
    let found = shared.broker.accounts().tokens(&call.caller(&shared.broker));
    let owners: HashSet<String> = request
        .owners
        .iter()
        .flatten()
        .map(|it| format!("{}:{}", it.principal_type, it.principal_name))
        .collect();

    let is_asked = |token: &Token| {
        request.owners.is_none() || token.principals().any(|it| owners.contains(it))
    };
    let asked = found.iter().flatten().filter(|(token, _)| is_asked(token));
    Reply::Now(call.answer(&DescribeDelegationTokenResponse {
        error_code: found.code().number(),
        tokens: asked.map(|(token, secret)| show(token, secret, call.version)).collect(),
        ..Default::default()
    }))
}

/// Converts a token and its secret for a response of this version.
fn show(token: &Token, secret: &Secret, version: i16) -> DescribedDelegationToken {
    let (principal_type, principal_name) = split(&token.owner);
    let requester = split(if version >= REQUESTER_SINCE { &token.requester } else { "" });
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
        renewers: token.renewers.iter().map(|it| renewer(split(it))).collect(),
    }
}
