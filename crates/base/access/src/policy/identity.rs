//! Which user a name stands for, and the deletion that ends a user.
//!
//! A user needs no entry in the policy: a certificate or a bearer token is enough. So the policy
//! stores the ends of users instead. Each deletion gives the name a new [`UserId`], and closes it
//! until an operator creates the next user with a password or an ACL.

use std::sync::Arc;

use shared_map::SharedMap;

use super::{Policy, PolicyChange, PolicyError, check_name, ensure};
use crate::acl::{Acl, WILDCARD};
use crate::limits::DELETIONS_MAX;
use crate::principal::{ANONYMOUS, DELETED_SUFFIX, deleted_principal, principal_of};
use crate::quota::{EntityName, QuotaEntity};
use crate::user_id::{Deletion, UserId};

impl Policy {
    /// Returns the id of the user that has this name now, or `None` if the user is deleted. The
    /// first user with a name has the default id, and each deletion assigns a new id to the next
    /// one.
    #[must_use]
    pub fn user_id(&self, user: &str) -> Option<UserId> {
        match self.deletions.get(user) {
            // Names with this suffix are reserved for deleted users, but an earlier release may
            // have stored a password for one.
            None if user.ends_with(DELETED_SUFFIX) && !self.users.contains_key(user) => None,
            None => Some(UserId::default()),
            Some(deletion) => deletion.has_successor.then_some(deletion.successor),
        }
    }

    /// The latest deletion for each name.
    #[must_use]
    pub fn deletions(&self) -> &SharedMap<String, Deletion> {
        &self.deletions
    }

    /// The ACLs that are removed when the user is deleted.
    pub fn acls_of(&self, user: &str) -> impl Iterator<Item = &Acl> {
        let acls = (!is_wildcard_or_anonymous(user)).then(|| self.acls.naming(&principal_of(user)));
        acls.into_iter().flatten()
    }

    /// Returns those ACLs of a user that have to survive its deletion. They are rewritten to the
    /// principal `User:NAME (deleted)`.
    ///
    /// Deny ACLs survive, because the broker may still act for the user, for example by delivering
    /// its delayed messages. With `allow.everyone.if.no.acl.found` (`allows_without_acl`), the last
    /// ACL on a resource survives too. Removing it would open that resource to everybody.
    #[must_use]
    pub fn acls_surviving_deletion(&self, user: &str, allows_without_acl: bool) -> Vec<Acl> {
        let has_other_user = |acl: &Acl| {
            self.acls
                .with_pattern_of(acl)
                .any(|other| other.principal != acl.principal)
        };
        let surviving = self
            .acls_of(user)
            .filter(|acl| !acl.allows || (allows_without_acl && !has_other_user(acl)));
        surviving
            .map(|acl| {
                // In an MQTT filter, `%u` has to keep standing for the original user name.
                let name = match acl.mqtt_filter() {
                    Some(_) => acl.name.replace("%u", user),
                    None => acl.name.clone(),
                };
                Acl {
                    principal: deleted_principal(&acl.principal),
                    name,
                    ..acl.clone()
                }
            })
            .collect()
    }

    /// The entities whose quotas are removed when the user is deleted.
    pub fn quota_entities_of(&self, user: &str) -> impl Iterator<Item = &QuotaEntity> {
        // Entities are sorted by their user first.
        let name = Some(EntityName::Named(user.into()));
        let quotas = self.quotas.iter_from(&|entity| entity.user < name);
        quotas
            .map(|(entity, _)| entity)
            .take_while(move |entity| entity.user == name)
    }

    /// Whether a password, an ACL, a quota or a delegation token names the user.
    #[must_use]
    pub fn references_user(&self, user: &str) -> bool {
        let principal = principal_of(user);
        self.users.contains_key(user)
            || self.acls_of(user).next().is_some()
            || self.quota_entities_of(user).next().is_some()
            || self
                .tokens
                .values()
                .any(|token| token.belongs_to(&principal))
    }

    /// Returns the update that the tombstones of deleted users need before `change` is applied, if
    /// any. A tombstone blocks logins under the deleted name.
    ///
    /// Setting a password or an allow ACL for such a name creates a new user, so the tombstone is
    /// marked as reused. Deleting a user while the tombstones are at their limit evicts the oldest
    /// one that was not reused.
    #[must_use]
    pub fn tombstone_update_for(&self, change: &PolicyChange) -> Option<PolicyChange> {
        let user = match change {
            PolicyChange::SetCredential {
                user,
                credential: Some(_),
                ..
            } => user,
            PolicyChange::AddAcl(acl) if acl.allows => acl.principal.strip_prefix("User:")?,
            PolicyChange::DeleteUser { user, .. } => {
                if self.deletions.len() < DELETIONS_MAX || self.deletions.contains_key(user) {
                    return None;
                }
                let not_reused = self
                    .deletions
                    .iter()
                    .filter(|(_, deletion)| !deletion.has_successor);
                let (oldest, _) = not_reused.min_by_key(|(_, deletion)| deletion.at_ms)?;
                return Some(PolicyChange::SetDeletion(oldest.clone(), None));
            }
            _ => return None,
        };

        let tombstone = self
            .deletions
            .get(user)
            .filter(|deletion| !deletion.has_successor)?;
        let reused = Deletion {
            has_successor: true,
            ..*tombstone
        };
        Some(PolicyChange::SetDeletion(user.to_owned(), Some(reused)))
    }

    /// Checks that a user can be deleted. Fails for `*` and `ANONYMOUS` unless they have a
    /// password, and for a user who is already deleted and no longer referenced.
    pub(super) fn check_deletion(&self, user: &str) -> Result<(), PolicyError> {
        check_name("A user's name", user.as_bytes())?;
        ensure(
            !is_wildcard_or_anonymous(user) || self.users.contains_key(user),
            &format!("'{user}' is no user, so it cannot be deleted. Remove its ACLs instead."),
        )?;
        if self.user_id(user).is_none() && !self.references_user(user) {
            return Err(PolicyError::NotFound);
        }
        Ok(())
    }

    /// Removes a user's credentials, ACLs, quotas and delegation tokens, and stores a tombstone.
    /// `successor` is the id for the next user with the same name.
    pub(super) fn delete_user(&mut self, user: &str, at_ms: i64, successor: UserId) {
        let credentials = self.users.get(user).cloned().unwrap_or_default();
        for hash in credentials.keys() {
            self.set_credential(user, *hash, None);
        }
        // `*` and `ANONYMOUS` stand for many clients, so they lose only their password.
        if is_wildcard_or_anonymous(user) {
            return;
        }

        for acl in Vec::from_iter(self.acls_of(user).cloned()) {
            Arc::make_mut(&mut self.acls).remove(&acl);
        }
        for entity in Vec::from_iter(self.quota_entities_of(user).cloned()) {
            self.quotas.remove(&entity);
        }

        // Tokens that the user may only renew go too, because a renewer could read a token's
        // secret.
        let principal = principal_of(user);
        self.tokens.retain(|_, token| !token.belongs_to(&principal));

        // The clock of the deleting node may be behind that of an earlier deletion.
        let at_ms = self
            .deletions
            .get(user)
            .map_or(at_ms, |earlier| earlier.at_ms.max(at_ms));
        self.set_deletion(
            user,
            Some(Deletion {
                at_ms,
                successor,
                has_successor: false,
            }),
        );
    }

    /// Stores the tombstone of a deleted user, or removes it for `None`.
    pub(super) fn set_deletion(&mut self, user: &str, deletion: Option<Deletion>) {
        match deletion {
            Some(deletion) => self.deletions.insert(user.to_owned(), deletion),
            None => self.deletions.remove(user),
        };
    }
}

/// Whether ACLs use this name for many clients. Kafka's API can still give it a password.
fn is_wildcard_or_anonymous(user: &str) -> bool {
    user == WILDCARD || principal_of(user) == ANONYMOUS
}
