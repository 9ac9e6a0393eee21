//! AlterUserScramCredentials (51), version 0: sets and removes credentials (KIP-554).
//!
//! Unlike in Kafka, one request may change both mechanisms of a user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use broker::Broker;
use broker::access::{Credential, PolicyChange, ScramHash, Secret};
use broker::admin::ExecutionMode;
use wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialUpsertion,
};
use wire::{ErrorCode, Str};

use super::policy_fields::{ChangeSet, apply_change_sets, validate_changes};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// An upsertion or a deletion of one credential.
struct Alteration<'a> {
    mechanism: i8,
    /// `None` for a deletion.
    upsertion: Option<&'a ScramCredentialUpsertion>,
}

/// Sets and deletes SCRAM credentials, with one result for each user. `ends_logins` is Walser's
/// extension, which also closes the existing sessions of a user whose password is set.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let ends_logins = request.ends_logins;
    let change_sets = alterations_by_user(&request)
        .iter()
        .map(|(user, alterations)| {
            parse_credential_changes(&broker, user, alterations, ends_logins)
        })
        .collect();
    let users = user_names(&request);
    Reply::later(async move {
        let results = apply_change_sets(&broker, &context, change_sets, ExecutionMode::Apply)
            .await
            .into_iter()
            .zip(users);
        let results =
            results.map(
                |((error_code, error_message), user)| AlterUserScramCredentialsResult {
                    user,
                    error_code,
                    error_message,
                },
            );
        context.encode_response(&AlterUserScramCredentialsResponse {
            results: results.collect(),
            ends_logins,
            ..Default::default()
        })
    })
}

/// The users that a request names, each once.
pub(crate) fn user_names(request: &AlterUserScramCredentialsRequest) -> Vec<Str> {
    alterations_by_user(request)
        .into_keys()
        .map(Str::from)
        .collect()
}

/// Groups the upsertions and deletions of a request by user name.
fn alterations_by_user(
    request: &AlterUserScramCredentialsRequest,
) -> BTreeMap<&str, Vec<Alteration<'_>>> {
    let mut alterations = BTreeMap::<&str, Vec<_>>::new();
    for upsertion in &request.upsertions {
        let alteration = Alteration {
            mechanism: upsertion.mechanism,
            upsertion: Some(upsertion),
        };
        alterations
            .entry(&upsertion.name)
            .or_default()
            .push(alteration);
    }

    // Deletions come last, because a user without any credential is deleted.
    for deletion in &request.deletions {
        let alteration = Alteration {
            mechanism: deletion.mechanism,
            upsertion: None,
        };
        alterations
            .entry(&deletion.name)
            .or_default()
            .push(alteration);
    }
    alterations
}

/// The hash algorithm of the credential that `alteration` is about, or `None` if the mechanism is
/// unknown. A credential that was imported from another system can only be deleted.
fn mechanism_hash(broker: &Broker, user: &str, alteration: &Alteration<'_>) -> Option<ScramHash> {
    let deletes_import = alteration.mechanism == ScramHash::Imported as i8
        && alteration.upsertion.is_none()
        && has_imported_credential(broker, user);
    ScramHash::from_number(alteration.mechanism).or(deletes_import.then_some(ScramHash::Imported))
}

fn has_imported_credential(broker: &Broker, user: &str) -> bool {
    let policy = broker.guard().policy();
    policy
        .users()
        .get(user)
        .is_some_and(|credentials| credentials.contains_key(&ScramHash::Imported))
}

/// Converts the SCRAM alterations of one user into validated changes of the access policy, or into
/// the user's error. With `ends_logins`, setting a password also ends the user's existing sessions.
fn parse_credential_changes(
    broker: &Broker,
    user: &str,
    alterations: &[Alteration<'_>],
    ends_logins: bool,
) -> ChangeSet {
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for alteration in alterations {
        let hash = mechanism_hash(broker, user, alteration).ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnsupportedSaslMechanism,
                "The SCRAM mechanism is unknown.",
            )
        })?;
        if !seen.insert(hash) {
            return Err(ApiError::new(
                ErrorCode::DuplicateResource,
                "The request changes a credential twice.",
            ));
        }

        let credential = alteration.upsertion.map(|upsertion| {
            let password = Secret::new(&upsertion.salted_password);
            Credential::new(
                hash,
                &password,
                &upsertion.salt,
                upsertion.iterations.cast_unsigned(),
            )
        });
        changes.push(PolicyChange::SetCredential {
            user: user.to_owned(),
            hash,
            credential,
        });
    }

    if ends_logins
        && alterations
            .iter()
            .any(|alteration| alteration.upsertion.is_some())
    {
        // A new random value for the user invalidates all sessions that were opened under the old
        // one.
        changes.push(PolicyChange::EndLogins(
            user.to_owned(),
            broker.env().random.next_u64(),
        ));
    }

    // This API has its own error code for an invalid credential.
    validate_changes(broker, changes).map_err(|api_error| match api_error.code {
        ErrorCode::InvalidRequest => ApiError {
            code: ErrorCode::UnacceptableCredential,
            ..api_error
        },
        _ => api_error,
    })
}
