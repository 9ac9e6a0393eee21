//! Keeps a cluster from losing the last user who can manage users and ACLs.

use serde::{Deserialize, Serialize};

use crate::acl::{Acl, WILDCARD};
use crate::login::{Login, Method};
use crate::policy::{Invalid, Policy};
use crate::resource::{Action, Resource};

/// The settings of a node that decide, together with the policy, who is an administrator: a user
/// who can log in and may alter the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Administrators {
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

impl Administrators {
    /// Fails if the policy `before` has an administrator, and `after` has none. `author` has asked
    /// for the change.
    pub fn check_change(
        &self,
        before: &Policy,
        after: &Policy,
        author: Option<&Login>,
    ) -> Result<(), Invalid> {
        // The cluster cannot see who has a certificate or a bearer token. It assumes one for a user
        // who had no password, and knows of the author's.
        let external_author = author.filter(|login| {
            matches!(login.method(), Method::Certificate { .. } | Method::Bearer { .. })
        });
        let external_author = external_author.map(Login::user);
        let is_external = |user: &str| {
            external_author == Some(user)
                || (self.trusts_issuers && !before.users().contains_key(user))
        };

        if self.find(after, external_author, is_external).is_some() {
            return Ok(());
        }
        match self.find(before, external_author, is_external) {
            None => Ok(()),
            Some(last) => Err(Invalid::Value(format!(
                "'{last}' is the last administrator: nobody else could manage users and ACLs. \
                 First allow another user to alter the cluster."
            ))),
        }
    }

    /// Whether the policy has an administrator with a password.
    #[must_use]
    pub fn has_one_with_password(&self, policy: &Policy) -> bool {
        self.find(policy, None, |_| false).is_some()
    }

    fn find<'a>(
        &'a self,
        policy: &'a Policy,
        author: Option<&'a str>,
        is_external: impl Fn(&str) -> bool,
    ) -> Option<&'a str> {
        let can_log_in = |user: &str| {
            let is_listed = self.listed_users.iter().any(|listed| listed == user)
                && Login::new(policy, user, Method::Jaas).is_ok();
            let has_issuer = user != "ANONYMOUS" && is_external(user);
            policy.user_id(user).is_some()
                && (policy.users().contains_key(user) || is_listed || has_issuer)
        };

        let cluster_acls = Vec::from_iter(policy.acls().covering(Resource::CLUSTER));
        let in_acls = cluster_acls.iter().filter_map(|acl| user_of(acl));
        let others = self.listed_users.iter().chain(policy.users().keys());
        let mut candidates = (self.super_users.iter().map(String::as_str))
            .chain(in_acls.filter(|user| *user != WILDCARD))
            .chain(author)
            .chain(others.map(String::as_str));
        candidates.find(|user| can_log_in(user) && self.may_alter(user, &cluster_acls))
    }

    /// Whether a user may alter the cluster from at least one address.
    fn may_alter(&self, user: &str, cluster_acls: &[&Acl]) -> bool {
        if self.super_users.iter().any(|super_user| super_user == user) {
            return true;
        }
        if cluster_acls.is_empty() {
            return self.allows_without_acl;
        }

        let applying = cluster_acls.iter().filter(|acl| {
            matches!(acl.action, Action::Alter | Action::All)
                && user_of(acl).is_some_and(|named| named == user || named == WILDCARD)
        });
        let (allowing, denying): (Vec<&Acl>, Vec<&Acl>) = applying.partition(|acl| acl.allows);
        allowing.iter().any(|allow| !denying.iter().any(|deny| denies_all_hosts(deny, allow)))
    }
}

fn user_of(acl: &Acl) -> Option<&str> {
    acl.principal.strip_prefix("User:")
}

/// Whether `deny` applies to every address that `allow` applies to.
fn denies_all_hosts(deny: &Acl, allow: &Acl) -> bool {
    deny.host == WILDCARD
        || deny.host == allow.host
        || allow.host.parse().is_ok_and(|address| deny.has_host(address) == Some(true))
}

#[cfg(test)]
mod tests;
