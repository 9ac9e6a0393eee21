//! The users that have sessions: how many each has, and whether it still exists.
//!
//! A shard stores the [`Account`] of each user that has sessions, unless that is the default one.
//! The sessions end when the user is deleted, or when Kafka's API removes its password.

use broker::coordinator::Accounts;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use broker::access::{Incarnation, Policy, UserId};
use serde::{Deserialize, Serialize};

use super::changes::{Changes, OWNER, decode_with_trailer};

/// What the policy says about a name. The default is its first user, without a password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    id: UserId,
    password: Option<Incarnation>,
}

/// Follows the [`Incarnation`] in a record. Earlier releases stored only users with passwords.
#[derive(Default, Serialize, Deserialize)]
struct Trailer {
    id: UserId,
    lacks_password: bool,
}

impl Account {
    fn of(policy: &Policy, user: &str) -> Account {
        let id = policy.deletions().get(user).map(|deletion| deletion.successor);
        Account { id: id.unwrap_or_default(), password: policy.incarnation(user) }
    }

    fn decode(value: &[u8]) -> Option<Account> {
        let (incarnation, Trailer { id, lacks_password }) = decode_with_trailer(value)?;
        Some(Account { id, password: (!lacks_password).then_some(incarnation) })
    }

    fn to_record(self) -> (Incarnation, Trailer) {
        let trailer = Trailer { id: self.id, lacks_password: self.password.is_none() };
        (self.password.unwrap_or_default(), trailer)
    }

    /// Whether the sessions of this account end, now that its name has the account `current`.
    fn is_ended_by(self, current: Account) -> bool {
        let birth = |account: Account| account.password.map(|password| password.birth);
        self.id != current.id || (self.password.is_some() && birth(self) != birth(current))
    }
}

#[derive(Debug, Default)]
pub(super) struct Owners {
    pub accounts: Option<Arc<dyn Accounts>>,
    counts: BTreeMap<Box<str>, usize>,
    stored: BTreeMap<Box<str>, Account>,
    reviewed: Option<Arc<Policy>>,
    /// The deleted users whose sessions have not all ended yet.
    pub deleted: BTreeSet<Box<str>>,
    /// The users whose logins were ended, until their sessions have lost their wills.
    pub logged_out: BTreeSet<Box<str>>,
}

impl Owners {
    pub(super) fn replay(&mut self, principal: &str, value: Option<&[u8]>) {
        self.stored.remove(principal);
        self.stored.extend(value.and_then(Account::decode).map(|it| (principal.into(), it)));
    }

    pub(super) fn count(&self, principal: &str) -> usize {
        self.counts.get(principal).copied().unwrap_or(0)
    }

    pub(super) fn has_rights(&self, principal: &str) -> bool {
        self.accounts.as_ref().is_none_or(|it| it.has_rights(principal))
    }

    pub(super) fn add(&mut self, principal: &str) {
        match self.counts.get_mut(principal) {
            Some(count) => *count += 1,
            None => _ = self.counts.insert(principal.into(), 1),
        }
    }

    pub(super) fn remove(&mut self, principal: &str) {
        match self.counts.get_mut(principal) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.counts.remove(principal),
        }
    }

    /// Stores the account of a user that is about to get a session, if that is necessary. A first
    /// user needs no record for a session that ends with its connection.
    pub(super) fn admit(&mut self, principal: &str, expiry_seconds: u32, changes: &mut Changes) {
        let Some(current) = self.current(principal) else { return };
        if expiry_seconds == 0 && current.id == UserId::default() {
            return;
        }
        if !self.stored.contains_key(principal) && current != Account::default() {
            self.store(principal, current, changes);
        }
    }

    /// If the policy has changed, marks each user as deleted whose account has ended, and as logged
    /// out if its logins were revoked.
    pub(super) fn review(&mut self, changes: &mut Changes) {
        let Some(policy) = self.accounts.as_ref().map(|it| it.policy()) else { return };
        if self.reviewed.replace(policy.clone()).is_some_and(|last| Arc::ptr_eq(&last, &policy)) {
            return;
        }

        let unstored = self.counts.keys().filter(|user| !self.stored.contains_key(*user));
        for principal in Vec::from_iter(self.stored.keys().chain(unstored).cloned()) {
            let Some(current) = self.current(&principal) else { continue };
            let known = self.stored.get(&principal).copied().unwrap_or_default();
            if known.is_ended_by(current) {
                self.deleted.insert(principal);
            } else if known != current {
                self.store(&principal, current, changes);
                self.logged_out.extend(known.password.map(|_| principal));
            }
        }
    }

    /// The account of a user in the last reviewed policy.
    fn current(&self, principal: &str) -> Option<Account> {
        Some(Account::of(self.reviewed.as_ref()?, principal.strip_prefix("User:")?))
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
