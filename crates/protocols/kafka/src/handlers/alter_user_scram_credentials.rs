//! AlterUserScramCredentials (51), version 0: sets and removes credentials (KIP-554).
//!
//! Unlike in Kafka, one request may change both mechanisms of a user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use broker::Broker;
use broker::access::{Change, Credential, Hash, Secret};
use wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialUpsertion,
};
use wire::{ErrorCode, Str};

use super::policy_fields::{Item, change, checked};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// An upsertion or a deletion of one credential.
struct Alteration<'a> {
    mechanism: i8,
    /// `None` for a deletion.
    upsertion: Option<&'a ScramCredentialUpsertion>,
}

/// Sets and deletes SCRAM credentials, with one result for each user.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AlterUserScramCredentialsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let ends_logins = request.ends_logins;
    let items = by_user(&request)
        .iter()
        .map(|(user, alterations)| item(&broker, user, alterations, ends_logins))
        .collect();
    let users = users(&request);
    Reply::later(async move {
        let results = change(&broker, &call, items).await.into_iter().zip(users);
        let results = results.map(|((error_code, error_message), user)| {
            AlterUserScramCredentialsResult { user, error_code, error_message }
        });
        call.answer(&AlterUserScramCredentialsResponse {
            results: results.collect(),
            ends_logins,
            ..Default::default()
        })
    })
}

/// The users that a request names, each once.
pub(crate) fn users(request: &AlterUserScramCredentialsRequest) -> Vec<Str> {
    by_user(request).into_keys().map(Str::from).collect()
}

/// Groups the upsertions and deletions of a request by user name.
fn by_user(request: &AlterUserScramCredentialsRequest) -> BTreeMap<&str, Vec<Alteration<'_>>> {
    let mut all = BTreeMap::<&str, Vec<_>>::new();
    for upsertion in &request.upsertions {
        let alteration = Alteration { mechanism: upsertion.mechanism, upsertion: Some(upsertion) };
        all.entry(&upsertion.name).or_default().push(alteration);
    }

    // Deletions come last, because a user without any credential is deleted.
    for deletion in &request.deletions {
        let alteration = Alteration { mechanism: deletion.mechanism, upsertion: None };
        all.entry(&deletion.name).or_default().push(alteration);
    }
    all
}

/// The hash of the credential that `alteration` is about. An imported credential can only be deleted.
fn hash_of(broker: &Broker, user: &str, alteration: &Alteration<'_>) -> Option<Hash> {
    let deletes_import = alteration.mechanism == Hash::Imported as i8
        && alteration.upsertion.is_none()
        && has_imported_credential(broker, user);
    Hash::numbered(alteration.mechanism).or(deletes_import.then_some(Hash::Imported))
}

fn has_imported_credential(broker: &Broker, user: &str) -> bool {
    let policy = broker.guard().policy();
    policy.users().get(user).is_some_and(|credentials| credentials.contains_key(&Hash::Imported))
}

/// Turns the alterations of one user into changes of the policy, or into the user's error.
fn item(broker: &Broker, user: &str, alterations: &[Alteration<'_>], ends_logins: bool) -> Item {
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for alteration in alterations {
        let hash = hash_of(broker, user, alteration).ok_or_else(|| {
            Fault::new(ErrorCode::UnsupportedSaslMechanism, "The SCRAM mechanism is unknown.")
        })?;
        if !seen.insert(hash) {
            return Err(Fault::new(
                ErrorCode::DuplicateResource,
                "The request changes a credential twice.",
            ));
        }

        let credential = alteration.upsertion.map(|upsertion| {
            let password = Secret::new(&upsertion.salted_password);
            Credential::new(hash, &password, &upsertion.salt, upsertion.iterations.cast_unsigned())
        });
        changes.push(Change::SetCredential { user: user.to_owned(), hash, credential });
    }

    if ends_logins && alterations.iter().any(|it| it.upsertion.is_some()) {
        changes.push(Change::EndLogins(user.to_owned(), broker.env().random.next_u64()));
    }

    checked(broker, changes).map_err(|fault| match fault.code {
        ErrorCode::InvalidRequest => Fault { code: ErrorCode::UnacceptableCredential, ..fault },
        _ => fault,
    })
}
