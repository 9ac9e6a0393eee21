//! Keeps a cluster from losing the last user who can manage users and ACLs.

use serde::{Deserialize, Serialize};

use crate::acl::{Acl, WILDCARD};
use crate::login::{AuthMethod, Login};
use crate::policy::{Policy, PolicyError};
use crate::resource::{Action, Resource};

/// The settings of a node that decide, together with the policy, who is an administrator: a user
/// who can log in and may alter the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdministratorSettings {
    /// The names in `super.users`.
    pub super_users: Vec<String>,
    /// The users that the settings let in: those in `sasl.jaas.config`, and `ANONYMOUS` if a
    /// listener needs no login.
    pub listed_users: Vec<String>,
    /// Whether a certificate or a bearer token is a login. Such users need no password.
    pub trusts_issuers: bool,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_without_acl: bool,
}

impl AdministratorSettings {
    /// Rejects a change of users or ACLs that would remove the last administrator: a user who can
    /// log in and may alter the cluster. `author` is the user who requested the change.
    pub fn check_change(
        &self,
        before: &Policy,
        after: &Policy,
        author: Option<&Login>,
    ) -> Result<(), PolicyError> {
        // The cluster does not store certificates or bearer tokens, so it has to guess who has one.
        // It counts the author, if the author has used one. If such logins are enabled
        // (`trusts_issuers`), it also counts every user without a password.
        let external_author = author.filter(|login| {
            matches!(
                login.method(),
                AuthMethod::Certificate { .. } | AuthMethod::Bearer { .. }
            )
        });
        let external_author = external_author.map(Login::user);
        let is_external = |user: &str| {
            external_author == Some(user)
                || (self.trusts_issuers && !before.users().contains_key(user))
        };

        if self
            .find_administrator(after, external_author, is_external)
            .is_some()
        {
            return Ok(());
        }
        match self.find_administrator(before, external_author, is_external) {
            // There was no administrator before, so the change loses none.
            None => Ok(()),
            Some(last) => Err(PolicyError::Value(format!(
                "'{last}' is the last administrator: nobody else could manage users and ACLs. \
                 First allow another user to alter the cluster."
            ))),
        }
    }

    /// Whether the policy has an administrator with a password.
    #[must_use]
    pub fn has_admin_with_password(&self, policy: &Policy) -> bool {
        self.find_administrator(policy, None, |_| false).is_some()
    }

    /// Finds a user who can log in and may alter the cluster. `is_external` tells whether a user
    /// has a certificate or a bearer token, and so needs no password. `author`, the user who
    /// requests a change, is one more candidate.
    fn find_administrator<'a>(
        &'a self,
        policy: &'a Policy,
        author: Option<&'a str>,
        is_external: impl Fn(&str) -> bool,
    ) -> Option<&'a str> {
        let can_log_in = |user: &str| {
            // `listed_users` come from the settings, as in `sasl.jaas.config`. They are valid only
            // if the user was never deleted.
            let is_listed = self.listed_users.iter().any(|listed| listed == user)
                && Login::new(policy, user, AuthMethod::Jaas).is_ok();
            let has_external_credential = user != "ANONYMOUS" && is_external(user);
            policy.user_id(user).is_some()
                && (policy.users().contains_key(user) || is_listed || has_external_credential)
        };

        let cluster_acls = Vec::from_iter(policy.acls().covering(Resource::CLUSTER));
        let acl_users = cluster_acls.iter().filter_map(|acl| user_of(acl));
        let other_users = self.listed_users.iter().chain(policy.users().keys());
        let mut candidates = (self.super_users.iter().map(String::as_str))
            .chain(acl_users.filter(|user| *user != WILDCARD))
            .chain(author)
            .chain(other_users.map(String::as_str));
        candidates.find(|user| can_log_in(user) && self.can_alter_cluster(user, &cluster_acls))
    }

    /// Whether a user may alter the cluster from at least one address.
    fn can_alter_cluster(&self, user: &str, cluster_acls: &[&Acl]) -> bool {
        if self.super_users.iter().any(|super_user| super_user == user) {
            return true;
        }
        if cluster_acls.is_empty() {
            return self.allows_without_acl;
        }

        let alter_acls = cluster_acls.iter().filter(|acl| {
            matches!(acl.action, Action::Alter | Action::All)
                && user_of(acl).is_some_and(|acl_user| acl_user == user || acl_user == WILDCARD)
        });
        let (allow_acls, deny_acls): (Vec<&Acl>, Vec<&Acl>) =
            alter_acls.partition(|acl| acl.allows);
        allow_acls
            .iter()
            .any(|allow| !deny_acls.iter().any(|deny| denies_all_hosts(deny, allow)))
    }
}

fn user_of(acl: &Acl) -> Option<&str> {
    acl.principal.strip_prefix("User:")
}

/// Whether `deny` applies to every address that `allow` applies to.
fn denies_all_hosts(deny: &Acl, allow: &Acl) -> bool {
    deny.host == WILDCARD
        || deny.host == allow.host
        || allow
            .host
            .parse()
            .is_ok_and(|address| deny.matches_host(address) == Some(true))
}

#[cfg(test)]
mod tests;
