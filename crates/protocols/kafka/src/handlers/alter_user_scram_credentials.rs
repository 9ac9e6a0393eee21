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

/// A mechanism, and its new credential if it gets one.
type Wish<'a> = (i8, Option<&'a ScramCredentialUpsertion>);

pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AlterUserScramCredentialsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let ends_logins = request.ends_logins;
    let items = by_user(&request)
        .iter()
        .map(|(user, wishes)| item(&broker, user, wishes, ends_logins))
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

fn by_user(request: &AlterUserScramCredentialsRequest) -> BTreeMap<&str, Vec<Wish<'_>>> {
    let mut all = BTreeMap::<&str, Vec<_>>::new();
    for it in &request.upsertions {
        all.entry(&it.name).or_default().push((it.mechanism, Some(it)));
    }
    // Last, because a user without any credential is deleted.
    for it in &request.deletions {
        all.entry(&it.name).or_default().push((it.mechanism, None));
    }
    all
}

fn item(broker: &Broker, user: &str, wishes: &[Wish<'_>], ends_logins: bool) -> Item {
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for (mechanism, new) in wishes {
        let unknown =
            || Fault::new(ErrorCode::UnsupportedSaslMechanism, "The SCRAM mechanism is unknown.");
        let is_removed_import = |it: &Hash| {
            let has_it = || {
                broker.guard().policy().users().get(user).is_some_and(|all| all.contains_key(it))
            };
            *mechanism == *it as i8 && new.is_none() && has_it()
        };

        let hash = Hash::numbered(*mechanism).or(Some(Hash::Imported).filter(is_removed_import));
        let hash = hash.ok_or_else(unknown)?;
        if !seen.insert(hash) {
            return Err(Fault::new(
                ErrorCode::DuplicateResource,
                "The request changes a credential twice.",
            ));
        }

        let credential = new.map(|it| {
            Credential::new(
                hash,
                &Secret::new(&it.salted_password),
                &it.salt,
                it.iterations.cast_unsigned(),
            )
        });
        changes.push(Change::SetCredential { user: user.to_owned(), hash, credential });
    }

    if ends_logins && wishes.iter().any(|it| it.1.is_some()) {
        changes.push(Change::EndLogins(user.to_owned(), broker.env().random.next_u64()));
    }

    checked(broker, changes).map_err(|fault| match fault.code {
        ErrorCode::InvalidRequest => Fault { code: ErrorCode::UnacceptableCredential, ..fault },
        _ => fault,
    })
}
