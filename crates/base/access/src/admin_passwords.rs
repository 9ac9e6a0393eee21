//! The values of `admin.password` that nodes have started with. They keep a restart from bringing back a replaced password.
//!
//! A value is stored like any password, as salted SCRAM credentials. Nobody can log in with these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::ADMIN_PASSWORDS_PER_NODE_MAX;
use crate::policy::Change;
use crate::scram::{Credential, Hash};

/// A value of `admin.password` that a node has started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminPassword {
    node: i32,
    user: String,
    credentials: BTreeMap<Hash, Credential>,
    /// Whether something other than the setting has changed or removed a credential of the user since.
    pub is_withdrawn: bool,
}

impl AdminPassword {
    /// The value that `node` has for `user`. `salt` has to be random.
    #[must_use]
    pub fn new(node: i32, user: &str, password: &[u8], salt: &[u8]) -> AdminPassword {
        let credentials =
            Hash::ALL.map(|hash| (hash, Credential::of_password(hash, password, salt))).into();
        AdminPassword { node, user: user.to_owned(), credentials, is_withdrawn: false }
    }

    /// The changes that record this value, and then make it the user's password.
    #[must_use]
    pub fn to_changes(&self) -> Vec<Change> {
        let credentials = self.credentials.iter().map(|(hash, credential)| Change::SetCredential {
            user: self.user.clone(),
            hash: *hash,
            credential: Some(credential.clone()),
        });
        [Change::RecordAdminPassword(self.clone())].into_iter().chain(credentials).collect()
    }

    pub(crate) fn node(&self) -> i32 {
        self.node
    }

    fn matches(&self, user: &str, password: &[u8]) -> bool {
        let first = self.credentials.first_key_value();
        self.user == user && first.is_some_and(|(hash, it)| it.accepts(*hash, password))
    }
}

/// The recorded values of all nodes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminPasswords(Vec<AdminPassword>);

impl AdminPasswords {
    /// Whether `password` is the newest recorded value of `node`.
    #[must_use]
    pub fn is_newest_of(&self, node: i32, user: &str, password: &[u8]) -> bool {
        self.0.iter().rfind(|it| it.node == node).is_some_and(|it| it.matches(user, password))
    }

    /// Whether any node had `password` before a command changed or removed a credential of `user`.
    #[must_use]
    pub fn is_withdrawn(&self, user: &str, password: &[u8]) -> bool {
        self.0.iter().any(|it| it.is_withdrawn && it.matches(user, password))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &AdminPassword> {
        self.0.iter()
    }

    /// Adds a value. A node that is at its limit loses its oldest one.
    pub(crate) fn record(&mut self, value: AdminPassword) {
        let count = self.0.iter().filter(|it| it.node == value.node).count();
        let oldest = self.0.iter().position(|it| it.node == value.node);
        if let Some(oldest) = oldest.filter(|_| count >= ADMIN_PASSWORDS_PER_NODE_MAX) {
            self.0.remove(oldest);
        }
        self.0.push(value);
    }

    /// Withdraws all values for `user`, unless the user's new credential is that of a recorded value. Salts are random, so only
    /// [`AdminPassword::to_changes`] sets such a credential.
    pub(crate) fn credential_changed(&mut self, user: &str, hash: Hash, new: Option<&Credential>) {
        let is_from_setting =
            new.is_some() && self.0.iter().any(|it| it.credentials.get(&hash) == new);
        if is_from_setting {
            return;
        }

        for value in self.0.iter_mut().filter(|it| it.user == user) {
            value.is_withdrawn = true;
        }
    }
}

#[cfg(test)]
mod tests;
