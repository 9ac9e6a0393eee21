//! Revokes the keys of certificates and delegation tokens, and lists the revoked keys.

use std::collections::BTreeMap;

use broker::access::{Action, principal_of};
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result};

/// A request of `walser cert` or `walser user` that withdraws access.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateRequest {
    /// [`Agent::revoke_key`]
    Revoke {
        /// The id of the key.
        id: String,
        /// The subject of its certificate, if the caller knows it.
        subject: String,
    },
    /// [`Agent::revoked_keys`]
    ListRevoked,
    /// [`Agent::revoke_tokens`]
    RevokeTokens {
        /// The user's name. `None` stands for all users.
        user: Option<String>,
    },
    /// [`Agent::count_tokens`]
    CountTokens {
        /// The user's name. `None` stands for all users.
        user: Option<String>,
    },
}

impl Agent {
    /// Makes all nodes reject the certificates with a key, and close the connections that have
    /// presented one. Also revokes the delegation tokens that the key's holder may know.
    pub async fn revoke_key(&self, key_id: String, subject: String) -> Result<()> {
        self.require_cluster_permission(Action::Alter)?;
        if let Some(reason) = self.gateway.guard().reason_not_to_revoke(&key_id) {
            return Err(Kind::Invalid.error(reason));
        }
        let outcome = self
            .gateway
            .accounts()
            .revoke_key(self.caller(), key_id, subject)
            .await?;
        outcome.map_err(|error| Kind::Invalid.error(error))
    }

    /// Revokes the delegation tokens that a user owns, has requested or may renew, or all tokens
    /// for `None`. The user needs no stored password. Returns how many tokens were revoked.
    pub async fn revoke_tokens(&self, user: Option<String>) -> Result<usize> {
        self.require_cluster_permission(Action::Alter)?;
        let principals = user.map(|user| vec![principal_of(&user)]);
        Ok(self
            .gateway
            .accounts()
            .revoke_tokens(self.caller(), principals)
            .await?)
    }

    /// Counts the tokens that [`Agent::revoke_tokens`] would revoke.
    pub async fn count_tokens(&self, user: Option<String>) -> Result<usize> {
        self.require_cluster_permission(Action::Alter)?;
        let principal = user.as_deref().map(principal_of);
        let policy = self.gateway.accounts().newest_policy().await?;
        let tokens = policy.tokens().values();
        Ok(tokens
            .filter(|token| {
                principal
                    .as_ref()
                    .is_none_or(|principal| token.belongs_to(principal))
            })
            .count())
    }

    /// The ids of the revoked keys, each with the subject of its certificate.
    pub fn revoked_keys(&self) -> Result<BTreeMap<String, String>> {
        self.require_cluster_permission(Action::Describe)?;
        Ok(BTreeMap::clone(
            self.gateway.guard().policy().revoked_keys(),
        ))
    }
}
