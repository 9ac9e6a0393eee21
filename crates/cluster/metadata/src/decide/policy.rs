//! Changes of users, ACLs, quotas and tokens, with everything that follows from them.

use access::{
    AdministratorSettings, Login, PolicyChange, PolicyError, deleted_principal, principal_of,
};
use env::Random;

use super::pending_changes::PendingChanges;
use crate::image::Image;
use crate::record::MetadataRecord;
use crate::topology::{self, Author, Limit, Parameter};

/// Decides changes of users, ACLs, quotas and tokens, each by itself and without checks on their
/// author.
pub(super) fn change_policy(
    draft: &mut PendingChanges,
    changes: &[PolicyChange],
    random: &dyn Random,
) -> Vec<Result<(), PolicyError>> {
    change_policy_as(draft, None, None, changes, random)
}

/// Decides changes of users, ACLs, quotas and tokens. Rejects all of them if their author's
/// authentication is no longer valid, or if no administrator would remain.
///
/// Only the result of all changes counts. So one request can replace an administrator's ACLs, and a
/// rejected one leaves no user with half of its credentials.
pub(super) fn change_policy_as(
    draft: &mut PendingChanges,
    author: Option<&Login>,
    administrators: Option<&AdministratorSettings>,
    changes: &[PolicyChange],
    random: &dyn Random,
) -> Vec<Result<(), PolicyError>> {
    let before = draft.image().clone();
    if let Some(Err(error)) = author.map(|login| login.check(&before.policy)) {
        return vec![Err(error.into()); changes.len()];
    }

    // Whether a resource without any ACL is open to all users, as with Kafka's
    // `allow.everyone.if.no.acl.found`.
    let allows_without_acl = administrators.is_some_and(|admins| admins.allows_without_acl);
    let results = draft.decide_each(changes, |image, change| {
        Ok((
            policy_change_records(image, change, allows_without_acl, random)?,
            (),
        ))
    });
    if let Some(administrators) = administrators
        && let Err(lockout) =
            administrators.check_change(&before.policy, &draft.image().policy, author)
    {
        // Roll back all changes.
        *draft = PendingChanges {
            image: before,
            defaults: draft.defaults,
            records: Vec::new(),
            replayed_count: 0,
        };
        return vec![Err(lockout); changes.len()];
    }
    results
}

/// The records for one change of a user, ACL, quota or token, with the cleanup that follows from
/// it.
///
/// A user's first password comes with a random incarnation number (`SetBirth`), which tells the
/// user from deleted ones of that name. Deleting a user also removes its AMQP limits and hands over
/// its routes.
fn policy_change_records(
    image: &Image,
    change: &PolicyChange,
    allows_without_acl: bool,
    random: &dyn Random,
) -> Result<Vec<MetadataRecord>, PolicyError> {
    image.policy.check(change)?;
    let new_incarnation = match change {
        PolicyChange::SetCredential { user, .. }
            if image.policy.password_version(user).is_none() =>
        {
            Some(PolicyChange::SetBirth(user.clone(), random.next_u64()))
        }
        _ => None,
    };

    let changes = (image.policy.tombstone_update_for(change).into_iter())
        .chain(new_incarnation)
        .chain([change.clone()])
        .chain(renewable_token_removals(image, change));
    let mut records = Vec::from_iter(changes.map(policy_record));
    if let PolicyChange::DeleteUser { user, .. } = change {
        records.extend(parameter_removals(image, user));
        records.extend(reassign_routes_of_deleted_user(image, user));
        let retained_acls = image
            .policy
            .acls_surviving_deletion(user, allows_without_acl);
        records.extend(
            retained_acls
                .into_iter()
                .map(PolicyChange::AddAcl)
                .map(policy_record),
        );
    }
    Ok(records)
}

/// The changes that remove the delegation tokens that a user may renew, if `change` removes the
/// user's last password or ends its sessions. Whoever had the password could have read the secrets
/// of those tokens.
///
/// These are separate records, because earlier releases keep such tokens when they apply `change`.
fn renewable_token_removals(image: &Image, change: &PolicyChange) -> Vec<PolicyChange> {
    let is_last_credential = |user: &str, hash: &access::ScramHash| {
        image
            .policy
            .users()
            .get(user)
            .is_some_and(|credentials| credentials.keys().eq([hash]))
    };
    let user = match change {
        PolicyChange::EndLogins(user, _) => user,
        PolicyChange::SetCredential {
            user,
            hash,
            credential: None,
        } if is_last_credential(user, hash) => user,
        _ => return Vec::new(),
    };

    let principal = principal_of(user);
    let tokens = image.policy.tokens().values();
    let renewable_tokens = tokens.filter(|token| token.renewers.contains(&principal));
    renewable_tokens
        // An expiry of `None` removes the token.
        .map(|token| PolicyChange::SetTokenExpiry {
            id: token.id.clone(),
            expires_ms: None,
        })
        .collect()
}

/// Removes a deleted user's AMQP limits and topic permissions.
fn parameter_removals(image: &Image, user: &str) -> Vec<MetadataRecord> {
    let parameters = image.topology().parameters();
    let limits = [
        Limit::UserConnections(user.into()),
        Limit::UserChannels(user.into()),
    ]
    .into_iter()
    .filter(|limit| parameters.limit(limit).is_some())
    .map(|limit| Parameter::Limit(limit, None));
    let permissions = parameters
        .topic_permissions()
        .filter(|(subject, _)| *subject.user == *user)
        .map(|(subject, _)| Parameter::TopicPermission(subject.clone(), None));

    let removals = limits
        .chain(permissions)
        .map(topology::Change::SetParameter);
    removals.map(topology_record).collect()
}

/// The records that give a deleted user's AMQP routes (bindings, dead-letter and alternate
/// exchanges) to a placeholder principal that keeps the user's deny ACLs.
///
/// Other users rely on the routes, so they stay. They must neither pass to the next user with the
/// name, nor begin to carry the messages that their author was denied.
fn reassign_routes_of_deleted_user(image: &Image, user: &str) -> Vec<MetadataRecord> {
    let principal = principal_of(user);
    let placeholder = deleted_principal(&principal);
    let mut records = Vec::new();
    for (route, author) in image.topology().authors() {
        if *author.principal == *principal {
            let mut author: Author = author.clone();
            author.principal = placeholder.as_str().into();
            records.push(topology_record(topology::Change::SetAuthor(
                route.clone(),
                Some(author),
            )));
        }
    }
    records
}

fn policy_record(change: PolicyChange) -> MetadataRecord {
    MetadataRecord::Policy(Box::new(change))
}

fn topology_record(change: topology::Change) -> MetadataRecord {
    MetadataRecord::Topology(Box::new(change))
}
