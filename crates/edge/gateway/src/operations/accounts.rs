//! Imports the users and ACLs of another broker.

use std::collections::BTreeSet;

use broker::access::{
    ANONYMOUS, Acl, Action, Credential, PolicyChange, PolicyMistake, ScramHash, WILDCARD,
    principal_of,
};
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result};

/// The most changes in one entry of the metadata log.
const CHANGES_MAX: usize = 500;

/// What an import adds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Accounts {
    /// Users with the hashes of their passwords.
    pub users: Vec<(String, Credential)>,
    /// The ACLs to add.
    pub rules: Vec<Acl>,
    /// The ACLs to remove, because `rules` replaces them.
    pub replaced: Vec<Acl>,
    /// Further users whose names already exist here. Their ACLs are left out.
    pub taken: Vec<String>,
    /// Only find out what would change.
    pub is_dry_run: bool,
}

/// What an import has done, or would do in a dry run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ImportedAccounts {
    /// The number of users and ACLs that are new, or have a new password hash.
    pub added: usize,
    /// The number of users and ACLs that already existed.
    pub unchanged: usize,
    /// The users that are left out with their ACLs, because their names belong to other users or to
    /// super users.
    pub kept: Vec<String>,
    /// The users of an earlier import that get another password.
    pub changed: Vec<String>,
    /// The ACLs that are removed.
    pub replaced: Vec<String>,
    /// The ACLs that are left out because they could match nothing, each with the reason.
    #[serde(default)]
    pub ineffective: Vec<String>,
    /// Whether the broker requires no authentication, so that the users and ACLs have no effect
    /// yet.
    pub is_idle: bool,
}

impl ImportedAccounts {
    /// The warnings about an import of users and ACLs, one line each for the operator.
    ///
    /// `kept` lists the users that were skipped because their names are taken. `is_idle` says that
    /// the broker has no authentication, so that the import has no effect yet.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let skipped = self.kept.iter().map(|user| {
            format!("the user {user} is left out with its permissions, because that name is taken here; to give it those permissions, import them without the user")
        });
        let changed = self
            .changed
            .iter()
            .map(|user| format!("the user {user} of an earlier import gets another password"));
        let no_authentication =
            "this broker has no authentication, so users and ACLs count only once that is on";
        let replaced = self
            .replaced
            .iter()
            .map(|acl| format!("the file replaces the ACL '{acl}'"));
        let ineffective = self.ineffective.iter().cloned();
        skipped
            .chain(changed)
            .chain(replaced)
            .chain(ineffective)
            .chain(self.is_idle.then(|| no_authentication.to_owned()))
    }
}

impl Accounts {
    /// Fails with the reason if a user name of another broker cannot be imported. Some names have a
    /// special meaning in ACLs.
    pub fn check_name(name: &str) -> std::result::Result<(), &'static str> {
        match name {
            "" => Err("its name is empty"),
            _ if name == WILDCARD || name == "$bearer" || principal_of(name) == ANONYMOUS => {
                Err("its name has a meaning of its own here")
            }
            _ if name.starts_with("User:") => Err("its name begins with 'User:'"),
            _ => Ok(()),
        }
    }
}

impl Agent {
    /// Whether this user is in `super.users`. That also holds while the broker requires no
    /// authentication yet.
    #[must_use]
    pub fn is_super_user(&self, name: &str) -> bool {
        self.gateway
            .config()
            .security
            .super_users
            .contains(&principal_of(name))
    }

    /// Imports users and ACLs. Changes nothing if one of them is invalid.
    ///
    /// Removals and denials come first, and users last, so that nobody has too many permissions if
    /// the import is interrupted.
    #[env::boxed]
    pub async fn import_accounts(&self, accounts: Accounts) -> Result<ImportedAccounts> {
        self.require_cluster_permission(Action::Alter)?;
        let Accounts {
            users,
            rules: mut acls,
            replaced: mut replaced_acls,
            taken: taken_names,
            is_dry_run,
        } = accounts;
        let policy = self.gateway.guard().policy();

        let mut report = ImportedAccounts {
            kept: taken_names,
            ..ImportedAccounts::default()
        };
        let mut total_count = 0;
        let mut credentials = Vec::new();
        for (user, new_credential) in users {
            let existing_user = policy.users().get(&user);
            let imported_credential =
                existing_user.and_then(|by_hash| by_hash.get(&ScramHash::Imported));
            let has_same_hash_format = |credential: &Credential| {
                credential.to_rabbitmq().is_some() == new_credential.to_rabbitmq().is_some()
            };
            // Only a user from an earlier import of the same kind of broker may be overwritten.
            let is_name_taken =
                existing_user.is_some() && !imported_credential.is_some_and(has_same_hash_format);
            if self.is_super_user(&user) || is_name_taken {
                report.kept.push(user);
                continue;
            }

            total_count += 1;
            if imported_credential != Some(&new_credential) {
                if existing_user.is_some() {
                    report.changed.push(user.clone());
                }
                credentials.push(PolicyChange::SetCredential {
                    user,
                    hash: ScramHash::Imported,
                    credential: Some(new_credential),
                });
            }
        }

        let skipped_principals =
            BTreeSet::from_iter(report.kept.iter().map(|user| principal_of(user)));
        acls.retain(|acl| !skipped_principals.contains(&acl.principal));
        // Denials sort first, because `false < true`.
        acls.sort_unstable_by(|left, right| (left.allows, left).cmp(&(right.allows, right)));
        acls.dedup();
        // The other broker's names are exact, so an odd one is no mistake here.
        let config = self.gateway.config();
        acls.retain(|acl| {
            let defect = acl
                .find_mistake(&config.security.super_users)
                .filter(PolicyMistake::matches_nothing);
            let Some(defect) = defect else { return true };
            report
                .ineffective
                .push(format!("the ACL '{acl}' is left out: {defect}"));
            false
        });
        total_count += acls.len();

        let imported_acls = BTreeSet::from_iter(&acls);
        replaced_acls.retain(|acl| {
            policy.acls().contains(acl)
                && !imported_acls.contains(acl)
                && !skipped_principals.contains(&acl.principal)
        });
        report.replaced = BTreeSet::from_iter(&replaced_acls)
            .into_iter()
            .map(ToString::to_string)
            .collect();
        acls.retain(|acl| !policy.acls().contains(acl));

        let mut changes = Vec::from_iter(
            acls.into_iter()
                .map(PolicyChange::AddAcl)
                .chain(credentials),
        );
        report.is_idle = total_count > 0 && self.gateway.guard().is_auth_disabled();
        report.added = changes.len();
        report.unchanged = total_count - changes.len();
        changes.splice(
            ..0,
            BTreeSet::from_iter(replaced_acls)
                .into_iter()
                .map(PolicyChange::RemoveAcl),
        );

        for change in &changes {
            let to_error = |reason| Kind::Invalid.error(format_args!("Cannot {change}: {reason}"));
            policy.check(change).map_err(to_error)?;
        }

        if !is_dry_run {
            for chunk in changes.chunks(CHANGES_MAX) {
                self.change_policy(chunk.to_vec()).await?;
            }
        }
        Ok(report)
    }
}
