//! The operation that changes a user, an ACL, a quota or a delegation token.

use access::{Action, Policy, PolicyChange, PolicyError, Rate, Resource};
use metadata::{Operation, Outcome};
use replicas::SubmitMode;
use replicas::error::QuorumUnavailable;
use security::ValueChange;

use super::operation::{AdminOperation, Administration, ChangePlan, HIDDEN, value_change};

/// Why a change of a user, an ACL, a quota or a token has failed.
#[derive(Debug, thiserror::Error)]
pub enum PolicyChangeError {
    /// The controller has rejected it.
    #[error(transparent)]
    Rejected(#[from] PolicyError),
    /// The controller does not respond. The change may have happened.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

impl AdminOperation for PolicyChange {
    const AUDITS_NODES: bool = true;
    type Output = ();
    type Error = PolicyChangeError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        let action = match self {
            PolicyChange::SetQuota { .. } => Action::AlterConfigs,
            _ => Action::Alter,
        };
        vec![(action, Resource::CLUSTER)]
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let changes = changed_values(&admin.guard.policy(), self);
        ChangePlan::new("ChangePolicy", self, changes)
    }

    /// Submits all changes in one step, and returns once all live nodes have them.
    async fn apply_all(
        changes: Vec<PolicyChange>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), PolicyChangeError>> {
        let node = &admin.replicas.node;
        let count = changes.len();
        let unavailable = match node.submit(to_operation(changes, admin, mode)).await {
            Ok(Outcome::PolicyChanged(results)) => {
                node.wait_for_metadata_on_all_nodes().await;
                let results = results.into_iter();
                return results.map(|result| Ok(result?)).collect();
            }
            Ok(other) => QuorumUnavailable(format!("answered {other:?}")),
            Err(error) => error,
        };
        let errors = std::iter::repeat_n(unavailable, count);
        errors.map(|error| Err(error.into())).collect()
    }
}

/// A change that needs no permission of its own: the broker makes it for itself, for the holder of
/// a token, or as one step of a revocation.
pub(crate) struct Authorized(pub(crate) PolicyChange);

impl AdminOperation for Authorized {
    const AUDITS_NODES: bool = true;
    type Output = ();
    type Error = PolicyChangeError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        Vec::new()
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        self.0.plan(admin).await
    }

    async fn apply_all(
        changes: Vec<Authorized>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), PolicyChangeError>> {
        let changes = changes.into_iter().map(|change| change.0).collect();
        PolicyChange::apply_all(changes, admin, mode).await
    }
}

/// Builds the metadata operation that makes `changes`. The controller rejects it if the caller's
/// credentials have ended before it arrives, or if it would leave no administrator.
///
/// Revocations are exempt. They take several operations, and an early one may end the caller's own
/// credentials.
fn to_operation(
    changes: Vec<PolicyChange>,
    admin: &Administration,
    mode: &SubmitMode,
) -> Operation {
    let login = match mode {
        SubmitMode::ApplyAs(login) => Some(login.clone()),
        SubmitMode::Apply | SubmitMode::ValidateOnly => None,
    };
    let operation = if changes.iter().all(PolicyChange::is_revocation) {
        Operation::ChangePolicy(changes)
    } else {
        Operation::ChangePolicyAs {
            login,
            administrators: admin.guard.administrators(),
            changes,
        }
    };
    match mode {
        SubmitMode::ValidateOnly => mode.wrap(operation),
        SubmitMode::Apply | SubmitMode::ApplyAs(_) => operation,
    }
}

/// The old and new values of a change, for the audit log. Of a credential, it only tells whether
/// there is one.
fn changed_values(policy: &Policy, change: &PolicyChange) -> Vec<ValueChange> {
    match change {
        PolicyChange::AddAcl(acl) | PolicyChange::RemoveAcl(acl) => {
            let old = policy.acls().contains(acl).then_some(acl);
            let new = matches!(change, PolicyChange::AddAcl(_)).then_some(acl);
            vec![value_change("acl", old, new)]
        }
        PolicyChange::SetCredential {
            user,
            hash,
            credential,
        } => {
            let old = policy.users().get(user).and_then(|stored| stored.get(hash));
            let [old, new] = [old, credential.as_ref()].map(|secret| secret.map(|_| HIDDEN));
            vec![value_change(hash.mechanism(), old, new)]
        }
        PolicyChange::SetQuota { entity, kind, rate } => {
            let old = policy
                .quotas()
                .get(entity)
                .and_then(|rates| rates.get(kind));
            let [old, new] = [old.copied(), *rate].map(|rate| rate.map(Rate::get));
            vec![value_change(kind.name(), old, new)]
        }
        PolicyChange::AddToken(token) => {
            vec![value_change("expires_ms", None, Some(token.expires_ms))]
        }
        PolicyChange::SetTokenExpiry { id, expires_ms } => {
            let old = policy.tokens().get(id).map(|token| token.expires_ms);
            vec![value_change("expires_ms", old, *expires_ms)]
        }
        // The tokens come first, because an entry has a limited number of values.
        PolicyChange::DeleteUser { user, .. } => {
            [revoked_tokens(policy, change), values_of_user(policy, user)].concat()
        }
        PolicyChange::RevokeKey { .. } | PolicyChange::EndLogins(..) => {
            revoked_tokens(policy, change)
        }
        _ => Vec::new(),
    }
}

/// The credentials, quotas and ACLs that end with a user.
fn values_of_user(policy: &Policy, user: &str) -> Vec<ValueChange> {
    let mut values = Vec::new();
    for (hash, _) in policy.users().get(user).into_iter().flatten() {
        values.push(value_change(hash.mechanism(), Some(HIDDEN), None));
    }
    for entity in policy.quota_entities_of(user) {
        for (kind, rate) in policy
            .quotas()
            .get(entity)
            .into_iter()
            .flat_map(|rates| rates.iter())
        {
            let name = format!("{} of {entity}", kind.name());
            values.push(value_change(name, Some(rate.get()), None));
        }
    }
    let acls = policy.acls_of(user);
    values.extend(acls.map(|acl| value_change("acl", Some(acl), None)));
    values
}

/// The delegation tokens that a change would revoke, with their owners.
fn revoked_tokens(old_policy: &Policy, change: &PolicyChange) -> Vec<ValueChange> {
    if old_policy.tokens().is_empty() {
        return Vec::new();
    }
    let mut new_policy = old_policy.clone();
    new_policy.apply(change);
    let tokens = old_policy.tokens().iter();
    tokens
        .filter(|(id, _)| !new_policy.tokens().contains_key(*id))
        .map(|(id, token)| value_change(format_args!("token {id}"), Some(&token.owner), None))
        .collect()
}
