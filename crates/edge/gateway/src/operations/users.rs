//! Deletes users, and tells whether a password is new.

use broker::access::{Action, Credential, Policy, PolicyChange, PolicyError, ScramHash, UserId};
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Error, Kind, Result, not_found};

/// A request of `walser user` that Kafka's protocol lacks.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserRequest {
    /// [`Agent::delete_user`]
    Delete(String),
    /// [`Agent::check_user_deletion`]
    CheckDeletion(String),
    /// [`Agent::password_salt`]
    Salt(String),
    /// [`Agent::has_credential`]
    HasCredential(String, ScramHash, Credential),
}

/// What a client needs to derive a user's stored credential from a password.
#[derive(Debug, Serialize, Deserialize)]
pub struct PasswordSalt {
    /// The mechanism.
    pub hash: ScramHash,
    /// The salt.
    pub salt: Vec<u8>,
    /// The iterations.
    pub iterations: u32,
}

impl Agent {
    /// Deletes a user with its logins, tokens, ACLs and quotas. It needs no stored password.
    #[env::boxed]
    pub async fn delete_user(&self, name: &str) -> Result<()> {
        self.require_cluster_permission(Action::Alter)?;
        self.require_user_exists(&*self.gateway.accounts().newest_policy().await?, name)?;
        match self
            .change_policy(vec![self.user_deletion_change(name)])
            .await
        {
            Err(error) if error.is(Kind::NotFound) => Err(not_found("user", name)),
            outcome => outcome,
        }
    }

    /// Fails as [`Agent::delete_user`] would, and changes nothing. The caller only has to be
    /// allowed to see the users.
    #[env::boxed]
    pub async fn check_user_deletion(&self, name: &str) -> Result<()> {
        self.require_cluster_permission(Action::Describe)?;
        let policy_before = self.gateway.accounts().newest_policy().await?;
        self.require_user_exists(&policy_before, name)?;

        let deletion = self.user_deletion_change(name);
        policy_before
            .check(&deletion)
            .map_err(|error| deletion_error(name, error))?;
        // Where administrators are tracked, the deletion also has to pass their check of the
        // resulting policy.
        let Some(administrators) = self.gateway.guard().administrators() else {
            return Ok(());
        };

        let mut policy_after = Policy::clone(&policy_before);
        policy_after.apply(&deletion);
        let checked =
            administrators.check_change(&policy_before, &policy_after, self.caller().login());
        checked.map_err(|error| deletion_error(name, error))
    }

    /// The salts of a user's SCRAM credentials. They are no secret, because SCRAM shows them to
    /// every client. A hash imported from another broker is not SCRAM, and is left out.
    pub fn password_salt(&self, name: &str) -> Result<Vec<PasswordSalt>> {
        self.require_cluster_permission(Action::Alter)?;
        let policy = self.gateway.guard().policy();
        let credentials = policy.users().get(name).into_iter().flatten();
        let salts = credentials
            .filter(|(hash, _)| **hash != ScramHash::Imported)
            .map(|(hash, stored)| PasswordSalt {
                hash: *hash,
                salt: stored.salt.clone(),
                iterations: stored.iterations,
            });
        Ok(salts.collect())
    }

    /// Whether a user has this credential. So a client learns whether a password is the current one
    /// without sending it.
    pub fn has_credential(
        &self,
        name: &str,
        hash: ScramHash,
        credential: &Credential,
    ) -> Result<bool> {
        self.require_cluster_permission(Action::Alter)?;
        let policy = self.gateway.guard().policy();
        Ok(policy
            .users()
            .get(name)
            .and_then(|credentials| credentials.get(&hash))
            == Some(credential))
    }

    fn user_deletion_change(&self, name: &str) -> PolicyChange {
        let env = self.gateway.env();
        let successor = UserId(env.random.next_u64());
        PolicyChange::DeleteUser {
            user: name.to_owned(),
            at_ms: env.clock.wall_ms(),
            successor,
        }
    }

    /// Fails if no user with this name can exist. A user exists if the policy mentions it, or the
    /// node's settings list it. If the broker trusts certificates or bearer tokens of an issuer,
    /// any name may be a user.
    fn require_user_exists(&self, policy: &Policy, name: &str) -> Result<()> {
        let may_log_in = self
            .gateway
            .guard()
            .administrators()
            .is_some_and(|settings| {
                settings.trusts_issuers || settings.listed_users.iter().any(|user| user == name)
            });
        if may_log_in || policy.references_user(name) {
            Ok(())
        } else {
            Err(not_found("user", name))
        }
    }
}

fn deletion_error(name: &str, invalid: PolicyError) -> Error {
    match invalid {
        PolicyError::NotFound => not_found("user", name),
        other => Kind::Invalid.error(other),
    }
}
