//! Changes users, ACLs, quotas and delegation tokens, and creates the first user.

use std::net::Ipv4Addr;
use std::sync::Arc;

use access::scram::Mechanism;
use access::{AdminPassword, Policy, PolicyChange, PolicyError, Secret};
use metadata::{Operation, Outcome};
use security::{Caller, SecurityGuard};

use replicas::Node;
use replicas::error::QuorumUnavailable;

/// Changes users, ACLs, quotas and delegation tokens.
#[derive(Clone, Debug)]
pub struct Accounts {
    pub(crate) node: Arc<Node>,
    pub(crate) guard: Arc<SecurityGuard>,
}

impl Accounts {
    /// Changes users, ACLs, quotas or tokens for a caller whose permission has been checked, and
    /// writes each change to the audit log. Returns a result for each change, once all live nodes
    /// have it.
    #[env::boxed]
    pub async fn change_policy(
        &self,
        caller: &Caller,
        changes: Vec<PolicyChange>,
    ) -> Result<Vec<Result<(), PolicyError>>, QuorumUnavailable> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }

        let old_policy = self.guard.policy();
        let operation = self.policy_operation(caller, changes.clone());
        let quorum = self.node.quorum.clone();
        let guard = self.guard.clone();
        let caller = caller.clone();

        // In a task of its own, so that a client cannot escape the audit log by leaving.
        let submit_and_audit = env::spawn(async move {
            let outcome = match quorum.submit(operation).await {
                Ok(Outcome::PolicyChanged(results)) => Ok(results),
                Ok(other) => Err(QuorumUnavailable(format!("answered {other:?}"))),
                Err(error) => Err(QuorumUnavailable(error.to_string())),
            };
            for (index, change) in changes.iter().enumerate() {
                let audit_result = match outcome.as_ref().map(|results| results.get(index)) {
                    Ok(Some(Ok(()))) => "done".to_owned(),
                    Ok(Some(Err(error))) => error.to_string(),
                    Ok(None) | Err(_) => "unknown".to_owned(),
                };
                let audit_fields = ["ChangePolicy", &change.to_string(), &audit_result];
                guard.audit_change_with_values(
                    &caller,
                    audit_fields,
                    &revoked_tokens(&old_policy, change),
                );
            }
            outcome
        });
        let results = submit_and_audit
            .await
            .map_err(|error| QuorumUnavailable(error.to_string()))??;
        self.node.wait_until_applied().await;
        self.node.wait_for_metadata_on_all_nodes().await;
        Ok(results)
    }

    /// Builds the metadata operation that makes `changes` to users, ACLs, quotas or tokens. The
    /// controller rejects it if the caller's credentials have ended before it arrives, or if it
    /// would leave no administrator.
    ///
    /// Revocations are exempt. They take several operations, and an early one may end the caller's
    /// own credentials.
    fn policy_operation(&self, caller: &Caller, changes: Vec<PolicyChange>) -> Operation {
        if changes.iter().all(PolicyChange::is_revocation) {
            return Operation::ChangePolicy(changes);
        }
        let login = caller.login().cloned();
        Operation::ChangePolicyAs {
            login,
            administrators: self.guard.administrators(),
            changes,
        }
    }

    /// The users, ACLs, quotas and tokens with every change that the cluster has made so far.
    #[env::boxed]
    pub async fn newest_policy(&self) -> Result<Arc<Policy>, QuorumUnavailable> {
        // An empty change goes through the controller, so this node is up to date when it returns.
        self.node
            .submit(Operation::ChangePolicy(Vec::new()))
            .await?;
        Ok(self.guard.policy())
    }

    /// Makes sure at startup that somebody can log in as a super user.
    ///
    /// If `admin.password` is set and new, the first super user gets that password. Otherwise, if
    /// nobody could log in, the node that founds the cluster generates a password.
    ///
    /// Returns the generated password, and `None` in all other cases.
    #[env::boxed]
    pub async fn ensure_admin_password(&self) -> Result<Option<Secret>, QuorumUnavailable> {
        let config = self.node.config();
        let policy = self.guard.policy();
        let listeners = &config.security.listeners;
        let uses_passwords = listeners
            .iter()
            .flat_map(|listener| &listener.mechanisms)
            .any(|mechanism| *mechanism != Mechanism::OauthBearer);
        if !uses_passwords {
            return Ok(None);
        }
        let Some(admin) = config.security.admin_user() else {
            return Ok(None);
        };

        if let Some(configured_password) = &config.security.admin_password {
            return self
                .apply_admin_password(admin, configured_password)
                .await
                .map(|()| None);
        }

        let is_stored_user = |principal: &String| {
            principal
                .strip_prefix("User:")
                .is_some_and(|name| policy.users().contains_key(name))
        };
        // An operator has deleted the first super user and made another user an administrator, so
        // the first must not come back.
        let is_replaced = policy.user_id(admin).is_none()
            && self
                .guard
                .administrators()
                .is_some_and(|administrators| administrators.has_admin_with_password(&policy));
        let has_other_logins = config.security.super_users.iter().any(is_stored_user)
            || is_replaced
            || listeners
                .iter()
                .any(|listener| !listener.plain_users.is_empty());
        // A node that joins a cluster gets the users from there.
        if has_other_logins || !config.cluster_join.is_empty() {
            return Ok(None);
        }

        let password = Secret::new(security::random_text(&self.node.env));
        let changes =
            PolicyChange::set_password(admin, password.expose_text(), self.node.env.random.id());
        self.change_at_start(changes).await?;
        Ok(Some(password))
    }

    /// Applies the setting `admin.password` at startup: gives the user `admin` that password, and
    /// ends the user's existing sessions.
    ///
    /// The metadata remembers the values that each node has started with. So a restart does not
    /// bring back a password that a command or another node has replaced since.
    async fn apply_admin_password(
        &self,
        admin: &str,
        password: &Secret,
    ) -> Result<(), QuorumUnavailable> {
        let image = self.node.image();
        let is_current_password = image.policy().has_password(admin, password.expose());

        let password_history = image.policy().admin_passwords();
        let is_same_as_last_start =
            password_history.is_newest_of(self.node.id.0, admin, password.expose());
        if is_current_password {
            // The password needs no change. Only remember that this node has started with it.
            if !is_same_as_last_start {
                let record =
                    PolicyChange::RecordAdminPassword(self.admin_password_record(admin, password));
                self.change_at_start(vec![record]).await?;
            }
        } else if password_history.is_withdrawn(admin, password.expose()) {
            tracing::warn!(
                user = admin,
                "admin.password is ignored, because a command has changed or deleted the user since this value was in use; \
                 remove the setting, set it to the current password, or reset the password with a value that you have not used before"
            );
        } else if is_same_as_last_start {
            tracing::warn!(
                user = admin,
                "admin.password is ignored, because another node has started with a newer value; give all nodes the same value"
            );
        } else {
            let mut changes =
                PolicyChange::set_admin_password(&self.admin_password_record(admin, password));
            if image.policy().users().contains_key(admin) {
                // Sessions that have logged in before this new random version number become
                // invalid.
                changes.push(PolicyChange::EndLogins(
                    admin.to_owned(),
                    self.node.env.random.next_u64(),
                ));
            }
            self.change_at_start(changes).await?;
            tracing::info!(user = admin, "applied a new value of admin.password");
        }
        Ok(())
    }

    fn admin_password_record(&self, admin: &str, password: &Secret) -> AdminPassword {
        AdminPassword::new(
            self.node.id.0,
            admin,
            password.expose(),
            &self.node.env.random.id(),
        )
    }

    /// Makes changes to users that the node's settings call for, and no client. Fails if any of
    /// them is invalid.
    async fn change_at_start(&self, changes: Vec<PolicyChange>) -> Result<(), QuorumUnavailable> {
        let caller = self.guard.anonymous(Ipv4Addr::UNSPECIFIED.into());
        let results = self.change_policy(&caller, changes).await?;
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|error| QuorumUnavailable(error.to_string()))
    }
}

/// The delegation tokens that a change would revoke, with their owners, for the audit log.
fn revoked_tokens(old_policy: &Policy, change: &PolicyChange) -> Vec<security::ValueChange> {
    if old_policy.tokens().is_empty()
        || !matches!(
            change,
            PolicyChange::DeleteUser { .. } | PolicyChange::RevokeKey { .. }
        )
    {
        return Vec::new();
    }
    let mut new_policy = old_policy.clone();
    new_policy.apply(change);
    let revoked = old_policy
        .tokens()
        .iter()
        .filter(|(id, _)| !new_policy.tokens().contains_key(*id));
    let changes = revoked.map(|(id, token)| security::ValueChange {
        name: format!("token {id}"),
        old: Some(token.owner.to_string()),
        new: None,
    });
    changes.collect()
}
