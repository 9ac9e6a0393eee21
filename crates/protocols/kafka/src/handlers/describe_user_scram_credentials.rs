//! DescribeUserScramCredentials (50), version 0: users with their mechanisms, and nothing secret
//! (KIP-554).

use std::sync::Arc;

use wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use wire::{ErrorCode, Str};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Lists the mechanisms and iteration counts of the requested users' credentials, or of all users
/// if none is named.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> Reply {
    let policy = server.broker.guard().policy();
    let mut users: Vec<Str> = request
        .users
        .into_iter()
        .flatten()
        .map(|user| user.name)
        .collect();
    if users.is_empty() {
        users.extend(policy.users().keys().map(|name| Str::from(name.as_str())));
    }

    let results = users.into_iter().map(|user| {
        let credentials = policy.users().get(user.as_str());
        let infos = credentials
            .into_iter()
            .flatten()
            .map(|(hash, credential)| CredentialInfo {
                mechanism: *hash as i8,
                iterations: credential.iterations.cast_signed(),
            });
        let not_found_error =
            || ApiError::new(ErrorCode::ResourceNotFound, "The user has no credential.");
        let (error_code, error_message) =
            ApiError::response_fields(credentials.map(drop).ok_or_else(not_found_error));
        DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message,
            credential_infos: infos.collect(),
        }
    });

    Reply::Now(
        context.encode_response(&DescribeUserScramCredentialsResponse {
            results: results.collect(),
            ..Default::default()
        }),
    )
}
