//! The values of `admin.password` that nodes have started with, and the former passwords of their
//! user. They keep a restart from bringing back a replaced password.
//!
//! A value is stored like any password, as salted SCRAM credentials. Nobody can log in with these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::{ADMIN_PASSWORDS_PER_NODE_MAX, FORMER_ADMIN_CREDENTIALS_MAX};
use crate::scram::{Credential, Credentials, ScramHash};

/// A value of `admin.password` that a node has started with, or a former credential of its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminPassword {
    /// `None` for a former credential. A node's settings may have that password without the node
    /// having started with it.
    node: Option<i32>,
    pub(crate) user: String,
    pub(crate) credentials: BTreeMap<ScramHash, Credential>,
    /// Whether something other than the setting has changed or removed a credential of the user
    /// since.
    pub is_withdrawn: bool,
}

impl AdminPassword {
    /// The value that `node` has for `user`. `salt` has to be random.
    #[must_use]
    pub fn new(node: i32, user: &str, password: &[u8], salt: &[u8]) -> AdminPassword {
        let credentials = ScramHash::ALL
            .map(|hash| (hash, Credential::from_password(hash, password, salt)))
            .into();
        AdminPassword {
            node: Some(node),
            user: user.to_owned(),
            credentials,
            is_withdrawn: false,
        }
    }

    pub(crate) fn node(&self) -> Option<i32> {
        self.node
    }

    fn matches(&self, user: &str, password: &[u8]) -> bool {
        let first = self.credentials.first_key_value();
        self.user == user
            && first.is_some_and(|(hash, credential)| credential.verify_password(*hash, password))
    }
}

/// The recorded values of all nodes and the former credentials, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminPasswords(Vec<AdminPassword>);

impl AdminPasswords {
    /// Whether `password` is the newest recorded value of `node`.
    #[must_use]
    pub fn is_newest_of(&self, node: i32, user: &str, password: &[u8]) -> bool {
        let newest = self.0.iter().rfind(|entry| entry.node == Some(node));
        newest.is_some_and(|entry| entry.matches(user, password))
    }

    /// Whether `user` or any node had `password` before a command changed or removed a credential
    /// of `user`.
    #[must_use]
    pub fn is_withdrawn(&self, user: &str, password: &[u8]) -> bool {
        self.0
            .iter()
            .any(|entry| entry.is_withdrawn && entry.matches(user, password))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &AdminPassword> {
        self.0.iter()
    }

    /// Adds an entry to the history of the `admin.password` setting. An entry is either a value
    /// that a node has started with, or a replaced credential of the admin user, which has no node.
    ///
    /// Each node has a limit of entries, and so have the replaced credentials together. At the
    /// limit, the oldest one is dropped.
    pub(crate) fn record(&mut self, new_entry: AdminPassword) {
        let count_max = if new_entry.node.is_some() {
            ADMIN_PASSWORDS_PER_NODE_MAX
        } else {
            FORMER_ADMIN_CREDENTIALS_MAX
        };
        let count = self
            .0
            .iter()
            .filter(|entry| entry.node == new_entry.node)
            .count();
        let oldest = self.0.iter().position(|entry| entry.node == new_entry.node);
        if let Some(oldest) = oldest.filter(|_| count >= count_max) {
            self.0.remove(oldest);
        }
        self.0.push(new_entry);
    }

    /// Updates the history of the `admin.password` setting after the credential of `user` for
    /// `hash` was changed or removed. The history keeps a restarting node from bringing back an old
    /// password from its settings.
    ///
    /// Adds the `replaced` credentials to the history. Then marks all passwords of `user` there as
    /// withdrawn (never to be applied again), unless the new credential itself comes from the
    /// setting.
    pub(crate) fn record_credential_change(
        &mut self,
        user: &str,
        hash: ScramHash,
        new_credential: Option<&Credential>,
        replaced: &Credentials,
    ) {
        // Without any entry, this user is not the one that the setting manages.
        if !self.0.iter().any(|entry| entry.user == user) {
            return;
        }

        // Each hash gets its own entry, because a change covers one hash, and the hashes can have
        // different passwords.
        for (&replaced_hash, credential) in replaced {
            if !self.is_from_setting(replaced_hash, credential) {
                self.record(AdminPassword {
                    node: None,
                    user: user.to_owned(),
                    credentials: BTreeMap::from([(replaced_hash, credential.clone())]),
                    is_withdrawn: false,
                });
            }
        }

        if new_credential.is_some_and(|credential| self.is_from_setting(hash, credential)) {
            return;
        }
        for entry in self.0.iter_mut().filter(|entry| entry.user == user) {
            entry.is_withdrawn = true;
        }
    }

    /// Whether a node's recorded value has this credential. Salts are random, so only
    /// `PolicyChange::set_admin_password` sets such a one.
    fn is_from_setting(&self, hash: ScramHash, credential: &Credential) -> bool {
        self.0
            .iter()
            .any(|entry| entry.node.is_some() && entry.credentials.get(&hash) == Some(credential))
    }
}

#[cfg(test)]
mod tests;
