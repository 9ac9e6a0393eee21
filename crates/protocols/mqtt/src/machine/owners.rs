//! The users that have sessions: how many each has, and whether it still exists.
//!
//! A user with a certificate or a token is not in the policy. So a shard stores the `birth`, which marks an account's creation, of
//! each user that it has found there. Only such a user can count as deleted.

use broker::coordinator::Accounts;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use broker::access::Policy;

use super::changes::{Changes, OWNER, decode};

#[derive(Debug, Default)]
pub(super) struct Owners {
    pub accounts: Option<Arc<dyn Accounts>>,
    counts: BTreeMap<Box<str>, usize>,
    /// For each user, its `birth`, and the number that changes when its logins are revoked.
    births: BTreeMap<Box<str>, (u64, u64)>,
    reviewed: Option<Arc<Policy>>,
    /// The deleted users whose sessions have not all ended yet.
    pub deleted: BTreeSet<Box<str>>,
    /// The users whose logins were ended, until their sessions have lost their wills.
    pub logged_out: BTreeSet<Box<str>>,
}

impl Owners {
    pub(super) fn replay(&mut self, principal: &str, value: Option<&[u8]>) {
        self.births.remove(principal);
        self.births.extend(value.and_then(decode).map(|it| (principal.into(), it)));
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

    /// Compares a user with the last reviewed policy. Marks it as deleted if its account is gone or was created anew, and as logged out
    /// if its logins were revoked. Stores the account's numbers if they are new.
    pub(super) fn review_one(&mut self, principal: &str, changes: &mut Changes) {
        let user = self.reviewed.as_ref().zip(principal.strip_prefix("User:"));
        match (
            self.births.get(principal),
            user.and_then(|(policy, it)| policy.incarnation(it)).map(|it| (it.birth, it.logins)),
        ) {
            (Some(known), now) if now.is_none_or(|it| it.0 != known.0) => {
                _ = self.deleted.insert(principal.into());
            }
            (known, Some(now)) if known != Some(&now) => {
                let before = self.births.insert(principal.into(), now);
                self.logged_out.extend(before.map(|_| principal.into()));
                changes.put(OWNER, principal, &now);
            }
            _ => {}
        }
    }

    /// Reviews every known user with [`Owners::review_one`], if the policy has changed.
    pub(super) fn review(&mut self, changes: &mut Changes) {
        let Some(policy) = self.accounts.as_ref().map(|it| it.policy()) else { return };
        if self.reviewed.replace(policy.clone()).is_none_or(|it| !Arc::ptr_eq(&it, &policy)) {
            let unborn = self.counts.keys().filter(|it| !self.births.contains_key(*it));
            for principal in Vec::from_iter(self.births.keys().chain(unborn).cloned()) {
                self.review_one(&principal, changes);
            }
        }
    }

    /// Deletes what is stored about a user that has no live session left.
    pub(super) fn forget(&mut self, principal: &str, changes: &mut Changes) {
        self.deleted.remove(principal);
        if self.births.remove(principal).is_some() {
            changes.delete(OWNER, principal);
        }
    }
}
