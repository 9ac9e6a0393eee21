//! The broker's own changes of users and delegation tokens, such as the first user.

use std::net::Ipv4Addr;
use std::sync::Arc;

use access::scram::Mechanism;
use access::{AdminPassword, Policy, PolicyChange, PolicyError, Secret};
use metadata::Operation;
use security::{Caller, SecurityGuard};

use replicas::Node;
use replicas::error::QuorumUnavailable;

use crate::admin::{
    AdminError, Administration, Authorized, ExecutionMode, PolicyChangeError, Requester,
};

/// Changes users, ACLs, quotas and delegation tokens.
#[derive(Clone, Debug)]
pub struct Accounts {
    pub(crate) node: Arc<Node>,
    pub(crate) guard: Arc<SecurityGuard>,
    pub(crate) administration: Arc<Administration>,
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

        let requester = Requester::without_quota(caller.clone());
        let changes = changes.into_iter().map(Authorized).collect();
        let outcomes = self
            .administration
            .execute(requester, changes, ExecutionMode::Apply)
            .await;
        let results = outcomes.into_iter().map(|outcome| match outcome {
            Ok(()) => Ok(Ok(())),
            Err(AdminError::Rejected(PolicyChangeError::Rejected(error))) => Ok(Err(error)),
            Err(AdminError::Rejected(PolicyChangeError::Unavailable(error))) => Err(error),
            Err(error) => unreachable!("a change that needs no permission has failed: {error}"),
        });
        results.collect()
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
