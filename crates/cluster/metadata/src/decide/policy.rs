//! Changes of users, ACLs, quotas and tokens, with everything that follows from them.

use access::{Administrators, Change, Invalid, Login, deleted_principal, principal_of};
use env::Random;

use super::draft::Draft;
use crate::image::Image;
use crate::record::MetadataRecord;
use crate::topology::{self, Author, Limit, Parameter};

/// Decides each change by itself.
pub(super) fn change_each(
    draft: &mut Draft,
    changes: &[Change],
    random: &dyn Random,
) -> Vec<Result<(), Invalid>> {
    change_as(draft, None, None, changes, random)
}

/// Like [`change_each`], but refuses all changes if their author's login has ended, or if no
/// administrator would remain.
///
/// Only the result of all changes counts. So one request can replace an administrator's ACLs, and
/// a refused one leaves no user with half of its credentials.
pub(super) fn change_as(
    draft: &mut Draft,
    author: Option<&Login>,
    administrators: Option<&Administrators>,
    changes: &[Change],
    random: &dyn Random,
) -> Vec<Result<(), Invalid>> {
    let before = draft.image().clone();
    if let Some(Err(ended)) = author.map(|login| login.check(&before.policy)) {
        return vec![Err(ended.into()); changes.len()];
    }

    let allows_without_acl = administrators.is_some_and(|it| it.allows_without_acl);
    let results = draft.each(changes, |image, change| {
        Ok((records_for(image, change, allows_without_acl, random)?, ()))
    });
    if let Some(administrators) = administrators
        && let Err(lockout) =
            administrators.check_change(&before.policy, &draft.image().policy, author)
    {
        *draft =
            Draft { image: before, defaults: draft.defaults, records: Vec::new(), replayed: 0 };
        return vec![Err(lockout); changes.len()];
    }
    results
}

/// The records for one change. A user's first password also gets a random number that tells it
/// from earlier passwords for that name.
fn records_for(
    image: &Image,
    change: &Change,
    allows_without_acl: bool,
    random: &dyn Random,
) -> Result<Vec<MetadataRecord>, Invalid> {
    image.policy.check(change)?;
    let birth = match change {
        Change::SetCredential { user, .. } if image.policy.incarnation(user).is_none() => {
            Some(Change::SetBirth(user.clone(), random.next_u64()))
        }
        _ => None,
    };

    let changes = (image.policy.deletion_update_for(change).into_iter())
        .chain(birth)
        .chain([change.clone()])
        .chain(renewer_removals(image, change));
    let mut records = Vec::from_iter(changes.map(policy_record));
    if let Change::DeleteUser { user, .. } = change {
        records.extend(parameter_removals(image, user));
        records.extend(orphan_routes(image, user));
        let kept = image.policy.acls_outlasting(user, allows_without_acl);
        records.extend(kept.into_iter().map(Change::AddAcl).map(policy_record));
    }
    Ok(records)
}

/// Removes the tokens that a user may renew, if `change` removes the user's password or ends its
/// logins. A holder of the password could read their secrets.
///
/// These are records of their own, because earlier releases keep such tokens when they apply
/// `change`.
fn renewer_removals(image: &Image, change: &Change) -> Vec<Change> {
    let is_last_credential = |user: &str, hash: &access::Hash| {
        image.policy.users().get(user).is_some_and(|credentials| credentials.keys().eq([hash]))
    };
    let user = match change {
        Change::EndLogins(user, _) => user,
        Change::SetCredential { user, hash, credential: None }
            if is_last_credential(user, hash) =>
        {
            user
        }
        _ => return Vec::new(),
    };

    let principal = principal_of(user);
    let tokens = image.policy.tokens().values();
    let renewed = tokens.filter(|token| token.renewers.contains(&principal));
    renewed.map(|token| Change::SetTokenExpiry { id: token.id.clone(), expires_ms: None }).collect()
}

/// Removes a deleted user's AMQP limits and topic permissions.
fn parameter_removals(image: &Image, user: &str) -> Vec<MetadataRecord> {
    let parameters = image.topology().parameters();
    let limits = [Limit::UserConnections(user.into()), Limit::UserChannels(user.into())]
        .into_iter()
        .filter(|limit| parameters.limit(limit).is_some())
        .map(|limit| Parameter::Limit(limit, None));
    let permissions = parameters
        .topic_permissions()
        .filter(|(subject, _)| *subject.user == *user)
        .map(|(subject, _)| Parameter::TopicPermission(subject.clone(), None));

    let removals = limits.chain(permissions).map(topology::Change::SetParameter);
    removals.map(topology_record).collect()
}

/// Gives a deleted user's routes to the principal that keeps its denials.
///
/// Other users rely on the routes, so they stay. They must neither pass to the next user with the
/// name, nor begin to carry the messages that their author was denied.
fn orphan_routes(image: &Image, user: &str) -> Vec<MetadataRecord> {
    let principal = principal_of(user);
    let former = deleted_principal(&principal);
    let mut records = Vec::new();
    for (route, author) in image.topology().authors() {
        if *author.principal == *principal {
            let mut author: Author = author.clone();
            author.principal = former.as_str().into();
            records.push(topology_record(topology::Change::SetAuthor(route.clone(), Some(author))));
        }
    }
    records
}

fn policy_record(change: Change) -> MetadataRecord {
    MetadataRecord::Policy(Box::new(change))
}

fn topology_record(change: topology::Change) -> MetadataRecord {
    MetadataRecord::Topology(Box::new(change))
}
