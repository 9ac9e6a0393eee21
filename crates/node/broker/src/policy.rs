//! Changes users, ACLs, quotas and delegation tokens, and creates the first user.

use std::net::Ipv4Addr;
use std::sync::Arc;

use access::scram::Mechanism;
use access::{AdminPassword, Change, Invalid, Policy, Secret};
use metadata::{Operation, Outcome};
use security::{Caller, Guard};

use replicas::Node;
use replicas::error::QuorumUnavailable;

/// Changes users, ACLs, quotas and delegation tokens.
#[derive(Clone, Debug)]
pub struct Accounts {
    pub(crate) node: Arc<Node>,
    pub(crate) guard: Arc<Guard>,
}

impl Accounts {
    /// Makes changes for a caller whose permission has been checked, and writes each to the audit log.
    #[env::boxed]
    pub async fn change_policy(
        &self,
        caller: &Caller,
        changes: Vec<Change>,
    ) -> Result<Vec<Result<(), Invalid>>, QuorumUnavailable> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }

        let policy = self.guard.policy();
        let operation = self.operation_for(caller, changes.clone());
        let quorum = self.node.quorum.clone();
        let guard = self.guard.clone();
        let caller = caller.clone();

        // In a task of its own, so that a client cannot escape the audit log by leaving.
        let audited = env::spawn(async move {
            let outcome = match quorum.submit(operation).await {
                Ok(Outcome::PolicyChanged(results)) => Ok(results),
                Ok(other) => Err(QuorumUnavailable(format!("answered {other:?}"))),
                Err(error) => Err(QuorumUnavailable(error.to_string())),
            };
            for (at, change) in changes.iter().enumerate() {
                let result = match outcome.as_ref().map(|results| results.get(at)) {
                    Ok(Some(Ok(()))) => "done".to_owned(),
                    Ok(Some(Err(invalid))) => invalid.to_string(),
                    Ok(None) | Err(_) => "unknown".to_owned(),
                };
                let texts = ["ChangePolicy", &change.to_string(), &result];
                guard.changed_values(&caller, texts, &revoked_tokens(&policy, change));
            }
            outcome
        });
        let results = audited.await.map_err(|error| QuorumUnavailable(error.to_string()))??;
        self.node.catch_up().await;
        self.node.spread_metadata().await;
        Ok(results)
    }

    /// The operation that makes `changes`, unless the caller's login has ended before they reach
    /// the controller, or they would leave no administrator.
    ///
    /// Revocations are exempt. They take several operations, and an early one may end the caller's
    /// own login.
    fn operation_for(&self, caller: &Caller, changes: Vec<Change>) -> Operation {
        if changes.iter().all(Change::is_revocation) {
            return Operation::ChangePolicy(changes);
        }
        let login = caller.login().cloned();
        Operation::ChangePolicyAs { login, administrators: self.guard.administrators(), changes }
    }

    /// The policy with every change that the cluster has made so far.
    #[env::boxed]
    pub async fn newest_policy(&self) -> Result<Arc<Policy>, QuorumUnavailable> {
        self.node.submit(Operation::ChangePolicy(Vec::new())).await?;
        Ok(self.guard.policy())
    }

    /// Gives the first super user the password in `admin.password`, if that value is new. Without that setting, the founder of a
    /// cluster in which nobody could log in makes up a password, and returns it.
    #[env::boxed]
    pub async fn ensure_admin(&self) -> Result<Option<Secret>, QuorumUnavailable> {
        let config = self.node.config();
        let policy = self.guard.policy();
        let listeners = &config.security.listeners;
        let has_passwords =
            listeners.iter().flat_map(|it| &it.mechanisms).any(|it| *it != Mechanism::OauthBearer);
        if !has_passwords {
            return Ok(None);
        }
        let Some(admin) = config.security.admin() else {
            return Ok(None);
        };

        if let Some(given) = &config.security.admin_password {
            return self.apply_admin_password(admin, given).await.map(|()| None);
        }

        let is_stored = |it: &String| {
            it.strip_prefix("User:").is_some_and(|name| policy.users().contains_key(name))
        };
        let is_replaced = policy.user_id(admin).is_none()
            && self.guard.administrators().is_some_and(|all| all.has_one_with_password(&policy));
        let has_others = config.security.super_users.iter().any(is_stored)
            || is_replaced
            || listeners.iter().any(|it| !it.plain_users.is_empty());
        if has_others || !config.cluster_join.is_empty() {
            return Ok(None);
        }

        let password = Secret::new(security::random_text(&self.node.env));
        let changes = Change::password(admin, password.expose_text(), self.node.env.random.id());
        self.change_at_start(changes).await?;
        Ok(Some(password))
    }

    /// Makes `given` the password of `admin`, unless that would bring back a replaced password.
    async fn apply_admin_password(
        &self,
        admin: &str,
        given: &Secret,
    ) -> Result<(), QuorumUnavailable> {
        let image = self.node.image();
        let is_in_force = image.policy().has_password(admin, given.expose());

        let recorded = image.policy().admin_passwords();
        let is_unchanged = recorded.is_newest_of(self.node.id.0, admin, given.expose());
        if is_in_force {
            if !is_unchanged {
                let record = Change::RecordAdminPassword(self.value_of(admin, given));
                self.change_at_start(vec![record]).await?;
            }
        } else if recorded.is_withdrawn(admin, given.expose()) {
            tracing::warn!(
                user = admin,
                "admin.password is ignored, because a command has changed or deleted the user since this value was in use; \
                 remove the setting, set it to the current password, or reset the password with a value that you have not used before"
            );
        } else if is_unchanged {
            tracing::warn!(
                user = admin,
                "admin.password is ignored, because another node has started with a newer value; give all nodes the same value"
            );
        } else {
            let mut changes = Change::admin_password(&self.value_of(admin, given));
            if image.policy().users().contains_key(admin) {
                changes.push(Change::EndLogins(admin.to_owned(), self.node.env.random.next_u64()));
            }
            self.change_at_start(changes).await?;
            tracing::info!(user = admin, "applied a new value of admin.password");
        }
        Ok(())
    }

    fn value_of(&self, admin: &str, given: &Secret) -> AdminPassword {
        AdminPassword::new(self.node.id.0, admin, given.expose(), &self.node.env.random.id())
    }

    /// Makes changes that the node's settings call for, and no client.
    async fn change_at_start(&self, changes: Vec<Change>) -> Result<(), QuorumUnavailable> {
        let caller = self.guard.anonymous(Ipv4Addr::UNSPECIFIED.into());
        let results = self.change_policy(&caller, changes).await?;
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|invalid| QuorumUnavailable(invalid.to_string()))
    }
}

/// The delegation tokens that a change would revoke, with their owners.
fn revoked_tokens(before: &Policy, change: &Change) -> Vec<security::ValueChange> {
    if before.tokens().is_empty()
        || !matches!(change, Change::DeleteUser { .. } | Change::RevokeKey { .. })
    {
        return Vec::new();
    }
    let mut after = before.clone();
    after.apply(change);
    let revoked = before.tokens().iter().filter(|(id, _)| !after.tokens().contains_key(*id));
    let changes = revoked.map(|(id, token)| security::ValueChange {
        name: format!("token {id}"),
        old: Some(token.owner.to_string()),
        new: None,
    });
    changes.collect()
}
