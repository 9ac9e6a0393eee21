//! The values of `admin.password` that nodes have started with, and the former passwords of their user. They keep a restart from
//! bringing back a replaced password.
//!
//! A value is stored like any password, as salted SCRAM credentials. Nobody can log in with these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::{ADMIN_PASSWORDS_PER_NODE_MAX, FORMER_ADMIN_CREDENTIALS_MAX};
use crate::scram::{Credential, Hash};

/// A value of `admin.password` that a node has started with, or a former credential of its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminPassword {
    /// `None` for a former credential. A node's settings may have that password without the node having started with it.
    node: Option<i32>,
    pub(crate) user: String,
    pub(crate) credentials: BTreeMap<Hash, Credential>,
    /// Whether something other than the setting has changed or removed a credential of the user since.
    pub is_withdrawn: bool,
}

impl AdminPassword {
    /// The value that `node` has for `user`. `salt` has to be random.
    #[must_use]
    pub fn new(node: i32, user: &str, password: &[u8], salt: &[u8]) -> AdminPassword {
        let credentials =
            Hash::ALL.map(|hash| (hash, Credential::of_password(hash, password, salt))).into();
        AdminPassword { node: Some(node), user: user.to_owned(), credentials, is_withdrawn: false }
    }

    pub(crate) fn node(&self) -> Option<i32> {
        self.node
    }

    fn matches(&self, user: &str, password: &[u8]) -> bool {
        let first = self.credentials.first_key_value();
        self.user == user && first.is_some_and(|(hash, it)| it.accepts(*hash, password))
    }
}

/// The recorded values of all nodes and the former credentials, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminPasswords(Vec<AdminPassword>);

impl AdminPasswords {
    /// Whether `password` is the newest recorded value of `node`.
    #[must_use]
    pub fn is_newest_of(&self, node: i32, user: &str, password: &[u8]) -> bool {
        let newest = self.0.iter().rfind(|it| it.node == Some(node));
        newest.is_some_and(|it| it.matches(user, password))
    }

    /// Whether `user` or any node had `password` before a command changed or removed a credential of `user`.
    #[must_use]
    pub fn is_withdrawn(&self, user: &str, password: &[u8]) -> bool {
        self.0.iter().any(|it| it.is_withdrawn && it.matches(user, password))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &AdminPassword> {
        self.0.iter()
    }

    /// Adds a value. A node that is at its limit loses its oldest one. The former credentials have a limit of their own.
    pub(crate) fn record(&mut self, value: AdminPassword) {
        let count_max = if value.node.is_some() {
            ADMIN_PASSWORDS_PER_NODE_MAX
        } else {
            FORMER_ADMIN_CREDENTIALS_MAX
        };
        let count = self.0.iter().filter(|it| it.node == value.node).count();
        let oldest = self.0.iter().position(|it| it.node == value.node);
        if let Some(oldest) = oldest.filter(|_| count >= count_max) {
            self.0.remove(oldest);
        }
        self.0.push(value);
    }

    /// Records the credentials that `user` has lost. Then withdraws all values for `user`, unless `new` comes from a node's setting.
    ///
    /// Does nothing for a user without recorded values.
    pub(crate) fn credential_changed(
        &mut self,
        user: &str,
        hash: Hash,
        new: Option<&Credential>,
        lost: BTreeMap<Hash, Credential>,
    ) {
        if !self.0.iter().any(|it| it.user == user) {
            return;
        }

        // Each hash gets its own entry, because a change covers one hash, and the hashes can have different passwords.
        for (lost_hash, credential) in lost {
            if !self.is_from_setting(lost_hash, &credential) {
                self.record(AdminPassword {
                    node: None,
                    user: user.to_owned(),
                    credentials: BTreeMap::from([(lost_hash, credential)]),
                    is_withdrawn: false,
                });
            }
        }

        if new.is_some_and(|it| self.is_from_setting(hash, it)) {
            return;
        }
        for value in self.0.iter_mut().filter(|it| it.user == user) {
            value.is_withdrawn = true;
        }
    }

    /// Whether a node's recorded value has this credential. Salts are random, so only `Change::admin_password` sets such a one.
    fn is_from_setting(&self, hash: Hash, credential: &Credential) -> bool {
        self.0.iter().any(|it| it.node.is_some() && it.credentials.get(&hash) == Some(credential))
    }
}

#[cfg(test)]
mod tests;
