//! Resolves every kind of credential to a user, and decides when an authenticated session has
//! ended.

use serde::{Deserialize, Serialize};

use crate::policy::{PasswordVersion, Policy, PolicyError};
use crate::user_id::UserId;

/// An authenticated user, with its kind of credential. Only [`Login::new`] resolves a name to a
/// user.
///
/// Tokens of notifications carry it, so the order of fields and variants has to stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    user: String,
    id: UserId,
    method: AuthMethod,
}

/// The credential of a login, which the node has verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMethod {
    /// A password that the cluster stores, with its incarnation at the time of the login.
    Password(PasswordVersion),
    /// The delegation token that has this id.
    Token(String),
    /// A client certificate.
    Certificate {
        /// The id of its key.
        key_id: String,
        /// When it was issued.
        issued_ms: i64,
    },
    /// A bearer token.
    Bearer {
        /// When it was issued, if it says so.
        issued_ms: Option<i64>,
    },
    /// A password in a node's `sasl.jaas.config`.
    Jaas,
}

/// Why a correct credential does not log in, or no longer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginEnded {
    /// The user is deleted.
    #[error("the user is deleted")]
    Deleted,
    /// The credential may belong to an earlier user with this name.
    #[error("the credential is not newer than the deletion of a user with this name")]
    Inherited,
    /// The password was replaced or removed, or the token or the key was revoked.
    #[error("the credential is revoked")]
    Revoked,
}

impl From<LoginEnded> for PolicyError {
    fn from(_: LoginEnded) -> PolicyError {
        PolicyError::Value("The caller's login has ended.".to_owned())
    }
}

impl Login {
    /// Creates the session of a client whose credential for the name `user` is verified. Fails if
    /// the user is deleted, if the credential is revoked, or if it may belong to an earlier,
    /// deleted user with the same name.
    pub fn new(policy: &Policy, user: &str, method: AuthMethod) -> Result<Login, LoginEnded> {
        let id = policy.user_id(user).ok_or(LoginEnded::Deleted)?;
        if let Some(deletion) = policy.deletions().get(user)
            && !method.is_newer_than(deletion.at_ms)
        {
            return Err(LoginEnded::Inherited);
        }

        let login = Login {
            user: user.to_owned(),
            id,
            method,
        };
        login.check(policy)?;
        Ok(login)
    }

    /// Checks that this authenticated session is still valid under the current users and
    /// credentials. Fails if the user was deleted, or the password, token or certificate key was
    /// revoked.
    pub fn check(&self, policy: &Policy) -> Result<(), LoginEnded> {
        if policy.user_id(&self.user) != Some(self.id) {
            return Err(LoginEnded::Deleted);
        }

        let is_valid = match &self.method {
            AuthMethod::Password(password_version) => {
                policy.password_version(&self.user) == Some(*password_version)
            }
            AuthMethod::Token(id) => policy.tokens().contains_key(id),
            AuthMethod::Certificate { key_id, .. } => !policy.revoked_keys().contains_key(key_id),
            // The cluster does not store these credentials, so it cannot revoke them.
            AuthMethod::Bearer { .. } | AuthMethod::Jaas => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err(LoginEnded::Revoked)
        }
    }

    /// The user's name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The user's id.
    #[must_use]
    pub fn id(&self) -> UserId {
        self.id
    }

    /// The credential.
    #[must_use]
    pub fn method(&self) -> &AuthMethod {
        &self.method
    }
}

impl AuthMethod {
    /// Whether the credential is known to have been issued after an earlier user with the same name
    /// was deleted at `deleted_ms`.
    fn is_newer_than(&self, deleted_ms: i64) -> bool {
        match *self {
            // The deletion has removed the user's stored passwords and tokens, so any that exists
            // now is newer.
            AuthMethod::Password(_) | AuthMethod::Token(_) => true,
            AuthMethod::Certificate { issued_ms, .. }
            | AuthMethod::Bearer {
                issued_ms: Some(issued_ms),
            } => issued_ms > deleted_ms,
            // Without an issue time, it may be the earlier user's.
            AuthMethod::Bearer { issued_ms: None } | AuthMethod::Jaas => false,
        }
    }
}
