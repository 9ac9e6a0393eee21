//! The logins that a change of the policy can end.

use serde::{Deserialize, Serialize};

use crate::policy::{Incarnation, Invalid, Policy};

/// How the author of a change has logged in.
///
/// A node checks a caller's permission with its own copy of the policy, and the end of the login can overtake the change. So the
/// controller checks the login again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Login {
    /// With a password that the cluster stores.
    Password {
        /// The user's name.
        user: String,
        /// The user's incarnation at the time of the login.
        incarnation: Incarnation,
    },
    /// With the delegation token that has this id.
    Token(String),
    /// With a certificate whose key has this id.
    Certificate(String),
}

impl Login {
    /// Fails if `policy` has ended this login.
    pub fn check(&self, policy: &Policy) -> Result<(), Invalid> {
        let is_valid = match self {
            Login::Password { user, incarnation } => policy.incarnation(user) == Some(*incarnation),
            Login::Token(id) => policy.tokens().contains_key(id),
            Login::Certificate(key_id) => !policy.revoked_keys().contains_key(key_id),
        };
        if is_valid {
            Ok(())
        } else {
            Err(Invalid::Value("The caller's login has ended.".to_owned()))
        }
    }
}
