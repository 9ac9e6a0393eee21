//! Revokes the keys of certificates, and lists the revoked ones.

use std::collections::BTreeMap;

use broker::access::{Action, Change};
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result};

/// A request of `walser cert`.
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
}

impl Agent {
    /// Makes all nodes refuse the certificates with a key, and close the connections that have shown one.
    pub async fn revoke_key(&self, id: String, subject: String) -> Result<()> {
        self.require_for_cluster(Action::Alter)?;
        if let Some(objection) = self.gateway.guard().objection_to_revoking(&id) {
            return Err(Kind::Invalid.because(objection));
        }
        self.change_policy(vec![Change::RevokeKey { id, subject }]).await
    }

    /// The ids of the revoked keys, each with the subject of its certificate.
    pub fn revoked_keys(&self) -> Result<BTreeMap<String, String>> {
        self.require_for_cluster(Action::Describe)?;
        Ok(BTreeMap::clone(self.gateway.guard().policy().revoked_keys()))
    }
}
