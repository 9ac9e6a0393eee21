//! DescribeUserScramCredentials (50), version 0: users with their mechanisms, and nothing secret (KIP-554).

use std::sync::Arc;

use wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Lists the mechanisms and iteration counts of the requested users' credentials, or of all users if none is named.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DescribeUserScramCredentialsRequest,
) -> Reply {
    let policy = shared.broker.guard().policy();
    let mut users: Vec<Str> = request.users.into_iter().flatten().map(|user| user.name).collect();
    if users.is_empty() {
        users.extend(policy.users().keys().map(|name| Str::from(name.as_str())));
    }

    let results = users.into_iter().map(|user| {
        let found = policy.users().get(user.as_str());
        let infos = found.into_iter().flatten().map(|(hash, it)| CredentialInfo {
            mechanism: *hash as i8,
            iterations: it.iterations.cast_signed(),
        });
        let missing = || Fault::new(ErrorCode::ResourceNotFound, "The user has no credential.");
        let (error_code, error_message) = Fault::fields(found.map(drop).ok_or_else(missing));
        DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message,
            credential_infos: infos.collect(),
        }
    });

    Reply::Now(call.answer(&DescribeUserScramCredentialsResponse {
        results: results.collect(),
        ..Default::default()
    }))
}
