//! Changes users, ACLs, quotas and delegation tokens, and creates the first user.

use std::net::Ipv4Addr;
use std::sync::Arc;

use access::scram::Mechanism;
use access::{Change, Invalid, Policy, Secret};
use metadata::{Operation, Outcome};
use security::{Caller, Guard};

use replicas::Node;
use replicas::error::QuorumUnavailable;

/// Changes users, ACLs, quotas and delegation tokens.
#[derive(Debug)]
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

        if changes.iter().any(|it| matches!(it, Change::EndLogins(..)))
            && !self.node.image().knows(metadata::Level::CONTRACT)
        {
            let why = "Authenticated connections can be ended once all nodes of the cluster are upgraded.";
            return Ok(vec![Err(Invalid::Value(why.to_owned())); changes.len()]);
        }

        let is_import =
            |it: &Change| matches!(it, Change::SetCredential { hash: access::Hash::Imported, .. });
        if changes.iter().any(is_import) && !self.node.image().knows(metadata::Level::FRAMES) {
            let why = "Hashes can be imported once all nodes of the cluster are upgraded.";
            return Ok(vec![Err(Invalid::Value(why.to_owned())); changes.len()]);
        }

        if changes.iter().any(|it| matches!(it, Change::RevokeKey { .. }))
            && !self.node.image().knows(metadata::Level::STREAMS)
        {
            let why = "Keys can be revoked once all nodes of the cluster are upgraded.";
            return Ok(vec![Err(Invalid::Value(why.to_owned())); changes.len()]);
        }

        let quorum = self.node.quorum.clone();
        let guard = self.guard.clone();
        let caller = caller.clone();

        // In a task of its own, so that a client cannot escape the audit log by leaving.
        let audited = env::spawn(async move {
            let outcome = match quorum.submit(Operation::ChangePolicy(changes.clone())).await {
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
                guard.changed(&caller, "ChangePolicy", &change.to_string(), &result);
            }
            outcome
        });
        let results = audited.await.map_err(|error| QuorumUnavailable(error.to_string()))??;
        self.node.catch_up().await;
        Ok(results)
    }

    /// The policy with every change that the cluster has made so far.
    #[env::boxed]
    pub async fn newest_policy(&self) -> Result<Arc<Policy>, QuorumUnavailable> {
        self.node.submit(Operation::ChangePolicy(Vec::new())).await?;
        Ok(self.guard.policy())
    }

    /// Gives the first super user the password in `admin.password`. Without that setting, the founder of a cluster
    /// in which nobody could log in makes up a password, and returns it.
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

        let known = policy.users().get(admin);
        let is_stored = |it: &String| {
            it.strip_prefix("User:").is_some_and(|name| policy.users().contains_key(name))
        };
        let has_others = config.security.super_users.iter().any(is_stored)
            || listeners.iter().any(|it| !it.plain_users.is_empty());
        let password = match &config.security.admin_password {
            Some(given)
                if known.is_some_and(|all| {
                    all.iter().all(|(hash, it)| it.accepts(*hash, given.expose()))
                }) =>
            {
                return Ok(None);
            }
            Some(given) => given.clone(),
            None if has_others || !config.cluster_join.is_empty() => return Ok(None),
            None => Secret::new(security::random_text(&self.node.env)),
        };

        let changes = Change::password(admin, password.expose_text(), self.node.env.random.id());
        let results = self
            .change_policy(&self.guard.anonymous(Ipv4Addr::UNSPECIFIED.into()), changes)
            .await?;
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|invalid| QuorumUnavailable(invalid.to_string()))?;
        Ok(config.security.admin_password.is_none().then_some(password))
    }
}
