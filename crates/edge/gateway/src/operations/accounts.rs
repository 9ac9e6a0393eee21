//! Imports the users and ACLs of another broker.

use std::collections::BTreeSet;

use broker::access::{
    ANONYMOUS, Acl, Action, Change, Credential, Defect, Hash, WILDCARD, principal_of,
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
    /// The users that are left out with their ACLs, because their names belong to other users or to super users.
    pub kept: Vec<String>,
    /// The users of an earlier import that get another password.
    pub changed: Vec<String>,
    /// The ACLs that are removed.
    pub replaced: Vec<String>,
    /// The ACLs that are left out because they could match nothing, each with the reason.
    #[serde(default)]
    pub ineffective: Vec<String>,
    /// Whether the broker requires no authentication, so that the users and ACLs have no effect yet.
    pub is_idle: bool,
}

impl ImportedAccounts {
    /// The warnings to show to the operator, one line each.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let kept = self.kept.iter().map(|it| {
            format!("the user {it} is left out with its permissions, because that name is taken here; to give it those permissions, import them without the user")
        });
        let changed = self
            .changed
            .iter()
            .map(|it| format!("the user {it} of an earlier import gets another password"));
        let idle =
            "this broker has no authentication, so users and ACLs count only once that is on";
        let replaced = self.replaced.iter().map(|it| format!("the file replaces the ACL '{it}'"));
        let ineffective = self.ineffective.iter().cloned();
        kept.chain(changed)
            .chain(replaced)
            .chain(ineffective)
            .chain(self.is_idle.then(|| idle.to_owned()))
    }
}

impl Accounts {
    /// Fails with the reason if a user name of another broker cannot be imported. Some names have a special meaning in ACLs.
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
    /// Whether this user is in `super.users`. That also holds while the broker requires no authentication yet.
    #[must_use]
    pub fn is_super_user(&self, name: &str) -> bool {
        self.gateway.config().security.super_users.contains(&principal_of(name))
    }

    /// Imports users and ACLs. Changes nothing if one of them is invalid.
    ///
    /// Removals and denials come first, and users last, so that nobody has too many permissions if the import is interrupted.
    #[env::boxed]
    pub async fn import_accounts(&self, accounts: Accounts) -> Result<ImportedAccounts> {
        self.require_for_cluster(Action::Alter)?;
        let Accounts { users, mut rules, mut replaced, taken, is_dry_run } = accounts;
        let policy = self.gateway.guard().policy();

        let mut report = ImportedAccounts { kept: taken, ..ImportedAccounts::default() };
        let mut count = 0;
        let mut credentials = Vec::new();
        for (user, new) in users {
            let known = policy.users().get(&user).map(|all| all.get(&Hash::Imported));
            let is_of_same_broker =
                |it: &Credential| it.to_rabbitmq().is_some() == new.to_rabbitmq().is_some();
            if self.is_super_user(&user)
                || known.is_some_and(|it| !it.is_some_and(is_of_same_broker))
            {
                report.kept.push(user);
                continue;
            }

            count += 1;
            if known != Some(Some(&new)) {
                report.changed.extend(known.map(|_| user.clone()));
                credentials.push(Change::SetCredential {
                    user,
                    hash: Hash::Imported,
                    credential: Some(new),
                });
            }
        }

        let skipped_principals = BTreeSet::from_iter(report.kept.iter().map(|it| principal_of(it)));
        rules.retain(|it| !skipped_principals.contains(&it.principal));
        rules.sort_unstable_by(|one, other| (one.allows, one).cmp(&(other.allows, other)));
        rules.dedup();
        // The other broker's names are exact, so an odd one is no mistake here.
        let config = self.gateway.config();
        rules.retain(|acl| {
            let defect = acl.defect(&config.security.super_users).filter(Defect::matches_nothing);
            let Some(defect) = defect else { return true };
            report.ineffective.push(format!("the ACL '{acl}' is left out: {defect}"));
            false
        });
        count += rules.len();

        let wanted = BTreeSet::from_iter(&rules);
        replaced.retain(|it| {
            policy.acls().contains(it)
                && !wanted.contains(it)
                && !skipped_principals.contains(&it.principal)
        });
        report.replaced =
            BTreeSet::from_iter(&replaced).into_iter().map(ToString::to_string).collect();
        rules.retain(|it| !policy.acls().contains(it));

        let mut changes = Vec::from_iter(rules.into_iter().map(Change::AddAcl).chain(credentials));
        report.is_idle = count > 0 && self.gateway.guard().is_open();
        report.added = changes.len();
        report.unchanged = count - changes.len();
        changes.splice(..0, BTreeSet::from_iter(replaced).into_iter().map(Change::RemoveAcl));

        for change in &changes {
            let refuse = |why| Kind::Invalid.because(format_args!("Cannot {change}: {why}"));
            policy.check(change).map_err(refuse)?;
        }

        if !is_dry_run {
            for chunk in changes.chunks(CHANGES_MAX) {
                self.change_policy(chunk.to_vec()).await?;
            }
        }
        Ok(report)
    }
}
