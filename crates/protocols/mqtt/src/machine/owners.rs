//! The users that have sessions: how many each has, and whether it still exists.
//!
//! A shard stores the [`Account`] of each user that has sessions, unless that is the default one.
//! The sessions end when the user is deleted, or when Kafka's API removes its password.

use broker::coordinator::Accounts;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use broker::access::{PasswordVersion, Policy, UserId, principal_of};
use serde::{Deserialize, Serialize};

use super::changes::{Changes, OWNER, decode_with_trailer};

/// What is left of a session when its connection has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remains {
    Nothing,
    /// Its state or its will, which must not outlast its user's login.
    StateOrWill,
}

/// What the policy says about a name. The default is its first user, without a password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    id: UserId,
    password: Option<PasswordVersion>,
}

/// Follows the [`PasswordVersion`] in a record. Earlier releases stored only users with passwords.
#[derive(Default, Serialize, Deserialize)]
struct Trailer {
    id: UserId,
    lacks_password: bool,
}

impl Account {
    fn of(policy: &Policy, user: &str) -> Account {
        let id = policy
            .deletions()
            .get(user)
            .map(|deletion| deletion.successor);
        Account {
            id: id.unwrap_or_default(),
            password: policy.password_version(user),
        }
    }

    fn decode(value: &[u8]) -> Option<Account> {
        let (incarnation, Trailer { id, lacks_password }) = decode_with_trailer(value)?;
        Some(Account {
            id,
            password: (!lacks_password).then_some(incarnation),
        })
    }

    fn to_record(self) -> (PasswordVersion, Trailer) {
        let trailer = Trailer {
            id: self.id,
            lacks_password: self.password.is_none(),
        };
        (self.password.unwrap_or_default(), trailer)
    }

    /// Whether the sessions of this account end, now that its name has the account `current`.
    fn is_ended_by(self, current: Account) -> bool {
        let birth = |account: Account| account.password.map(|password| password.birth);
        self.id != current.id || (self.password.is_some() && birth(self) != birth(current))
    }
}

#[derive(Debug, Default)]
pub(super) struct SessionOwners {
    pub accounts: Option<Arc<dyn Accounts>>,
    session_counts: BTreeMap<Box<str>, usize>,
    stored: BTreeMap<Box<str>, Account>,
    checked_policy: Option<Arc<Policy>>,
    /// The users whose replayed accounts differ from `checked_policy`, until the next check.
    outdated: BTreeSet<Box<str>>,
    /// The deleted users whose sessions have not all ended yet.
    pub deleted: BTreeSet<Box<str>>,
    /// The users whose logins were ended, until their sessions have lost their wills.
    pub logged_out: BTreeSet<Box<str>>,
}

impl SessionOwners {
    pub(super) fn replay(&mut self, principal: &str, value: Option<&[u8]>) {
        self.stored.remove(principal);
        self.stored.extend(
            value
                .and_then(Account::decode)
                .map(|account| (principal.into(), account)),
        );
    }

    /// Finds the users whose accounts have changed since they were stored. That visits all users, so
    /// it is part of the replay, which has a thread of its own.
    pub(super) fn finish_replay(&mut self) {
        self.checked_policy = self.accounts.as_ref().map(|accounts| accounts.policy());
        let principals = self.stored.keys().chain(self.session_counts.keys());
        self.outdated = principals
            .filter(|principal| self.is_outdated(principal))
            .cloned()
            .collect();
    }

    fn is_outdated(&self, principal: &str) -> bool {
        let stored_account = self.stored.get(principal).copied().unwrap_or_default();
        self.current(principal)
            .is_some_and(|current| current != stored_account)
    }

    pub(super) fn count(&self, principal: &str) -> usize {
        self.session_counts.get(principal).copied().unwrap_or(0)
    }

    pub(super) fn has_permissions(&self, principal: &str) -> bool {
        self.accounts
            .as_ref()
            .is_none_or(|accounts| accounts.has_permissions(principal))
    }

    pub(super) fn add(&mut self, principal: &str) {
        match self.session_counts.get_mut(principal) {
            Some(count) => *count += 1,
            None => _ = self.session_counts.insert(principal.into(), 1),
        }
    }

    pub(super) fn remove(&mut self, principal: &str) {
        match self.session_counts.get_mut(principal) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.session_counts.remove(principal),
        }
    }

    /// Stores the account (the user id and the password version) of a user that is about to get a
    /// session. Comparing it with the security policy later shows whether the user was deleted.
    ///
    /// Two cases need no record. One is the default account, which a missing record stands for. The
    /// other is a session that leaves nothing behind its connection, if the user's name was never
    /// deleted before (the default id).
    pub(super) fn register(&mut self, principal: &str, remains: Remains, changes: &mut Changes) {
        let Some(current) = self.current(principal) else {
            return;
        };
        if remains == Remains::Nothing && current.id == UserId::default() {
            return;
        }
        if !self.stored.contains_key(principal) && current != Account::default() {
            self.store(principal, current, changes);
        }
    }

    /// Compares the users that have sessions with the security policy, if that has changed. It
    /// marks a user as deleted if its account has ended, and as logged out if its credentials were
    /// revoked.
    pub(super) fn check_policy(&mut self, changes: &mut Changes) {
        let Some(policy) = self.accounts.as_ref().map(|accounts| accounts.policy()) else {
            return;
        };
        let mut principals = std::mem::take(&mut self.outdated);
        // A shard without a replay has no users before its first check.
        let previous = self.checked_policy.replace(policy.clone());
        if let Some(previous) = previous.filter(|previous| !Arc::ptr_eq(previous, &policy)) {
            let changed = policy
                .users_changed_since(&previous)
                .map(|user| principal_of(user).into_boxed_str())
                .filter(|principal| {
                    self.stored.contains_key(principal) || self.count(principal) > 0
                });
            principals.extend(changed);
        }

        for principal in principals {
            let Some(current) = self.current(&principal) else {
                continue;
            };
            // A user without a stored record has the default account.
            let stored_account = self.stored.get(&principal).copied().unwrap_or_default();
            if stored_account.is_ended_by(current) {
                self.deleted.insert(principal);
            } else if stored_account != current {
                self.store(&principal, current, changes);
                if stored_account.password.is_some() {
                    self.logged_out.insert(principal);
                }
            }
        }
    }

    /// The account of a user in the last reviewed policy.
    fn current(&self, principal: &str) -> Option<Account> {
        Some(Account::of(
            self.checked_policy.as_ref()?,
            principal.strip_prefix("User:")?,
        ))
    }

    fn store(&mut self, principal: &str, account: Account, changes: &mut Changes) {
        self.stored.insert(principal.into(), account);
        changes.put(OWNER, principal, &account.to_record());
    }

    /// Deletes what is stored about a user that has no live session left.
    pub(super) fn forget(&mut self, principal: &str, changes: &mut Changes) {
        self.deleted.remove(principal);
        if self.stored.remove(principal).is_some() {
            changes.delete(OWNER, principal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct NoUsers(Arc<Policy>);

    impl Accounts for NoUsers {
        fn policy(&self) -> Arc<Policy> {
            self.0.clone()
        }

        fn has_permissions(&self, _: &str) -> bool {
            true
        }
    }

    #[test]
    fn the_replay_leaves_only_the_changed_users_to_the_first_check() {
        let mut owners = SessionOwners {
            accounts: Some(Arc::new(NoUsers(Arc::default()))),
            ..SessionOwners::default()
        };
        for device in 0..100 {
            owners.add(&format!("User:d{device}"));
        }
        let with_password = Account {
            password: Some(PasswordVersion::default()),
            ..Account::default()
        };
        owners.stored.insert("User:d7".into(), with_password);

        let changed = BTreeSet::from([Box::<str>::from("User:d7")]);
        owners.finish_replay();
        assert_eq!(owners.outdated, changed);
        owners.check_policy(&mut Changes::default());
        assert_eq!(owners.deleted, changed);
    }
}
