//! Translates RabbitMQ's user tags and permissions to ACLs, and back.

use std::collections::BTreeMap;

use broker::access::{
    AMQP, Acl, Action, MANAGEMENT, Policy, Regex, Resource, WILDCARD, principal_of,
};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::parameters::LimitScope;
use crate::agent::AmqpAgent;
use crate::naming::escaped_host;

/// The user tags that Walser translates to ACLs.
pub(crate) const TAGS: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// What a user may do in a virtual host: a regular expression for each action.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Permission {
    /// The user.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// What it may declare and delete.
    pub configure: String,
    /// What it may publish to, and bind.
    pub write: String,
    /// What it may consume, and bind from.
    pub read: String,
}

pub(crate) fn check_user(name: &str) -> Result<()> {
    Accounts::check_name(name).map_err(|it| Kind::Invalid.because(it))
}

/// The ACLs that give `user` the permissions of a RabbitMQ tag. An unknown tag has none.
pub(crate) fn acls_of_tag(user: &str, tag: &str) -> Vec<Acl> {
    let api = Resource::topic(MANAGEMENT);
    let all = Resource::topic(WILDCARD);
    let sight = [(Action::Describe, Resource::CLUSTER), (Action::Describe, all)];
    let rights = match tag {
        "administrator" => {
            [[(Action::Alter, Resource::CLUSTER), (Action::Create, Resource::CLUSTER)], sight]
                .concat()
        }
        "monitoring" => sight.to_vec(),
        "policymaker" => vec![(Action::Alter, api)],
        "management" => vec![(Action::Describe, api)],
        _ => Vec::new(),
    };

    rights
        .into_iter()
        .map(|(action, resource)| Acl::allowing(&principal_of(user), action, resource))
        .collect()
}

impl Permission {
    /// The three ACLs that stand for this permission. Fails for an invalid user name or regular expression.
    pub(crate) fn rules(&self) -> Result<Vec<Acl>> {
        check_user(&self.user)?;
        let rule = |(action, pattern): (Action, &String)| {
            Regex::from(pattern.clone()).check().map_err(|it| Kind::Invalid.because(it))?;
            let name = format!("{AMQP}{}/{pattern}", escaped_host(&self.vhost));
            Ok(Acl::allowing(&principal_of(&self.user), action, Resource::topic(&name)))
        };
        [
            (Action::Create, &self.configure),
            (Action::Write, &self.write),
            (Action::Read, &self.read),
        ]
        .into_iter()
        .map(rule)
        .collect()
    }
}

/// The ACLs of `user` that stand for its RabbitMQ permission in a virtual host. Each has a regular expression for names.
pub(crate) fn permission_acls(policy: &Policy, user: &str, host: &str) -> Vec<Acl> {
    let host = escaped_host(host);
    policy
        .acls()
        .amqp_of(&principal_of(user))
        .filter(|it| it.amqp().is_some_and(|it| it.0 == host))
        .cloned()
        .collect()
}

impl AmqpAgent {
    /// The RabbitMQ tags whose ACLs a user has in full. `monitoring` is left out for an administrator, because it is implied.
    pub(crate) fn tags_of(&self, user: &str) -> Vec<&'static str> {
        let policy = self.gateway().guard().policy();
        if self.is_super_user(user) {
            return vec![TAGS[0]];
        }
        let has = |tag: &&str| acls_of_tag(user, tag).iter().all(|it| policy.acls().contains(it));
        let mut tags = Vec::from_iter(TAGS.into_iter().filter(has));
        tags.retain(|it| *it != "monitoring" || !has(&TAGS[0]));
        tags
    }

    /// The ACLs that stand for the tags which `user` has now.
    pub(crate) fn acls_of_tags(&self, user: &str) -> Vec<Acl> {
        self.tags_of(user).into_iter().flat_map(|it| acls_of_tag(user, it)).collect()
    }

    /// Lists the users in RabbitMQ's JSON. A password hash is included only if it was imported from RabbitMQ, which can read no other.
    pub(crate) fn users(&self) -> Result<Vec<Json>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let limits = self.limits(LimitScope::User);
        let users = policy.users().iter().map(|(name, all)| {
            let (hash, algorithm) =
                all.values().find_map(|it| it.to_rabbitmq()).unwrap_or((String::new(), "rabbit_password_hashing_sha256"));
            json!({ "name": name, "password_hash": hash, "hashing_algorithm": algorithm, "tags": self.tags_of(name), "limits": limits.get(name).cloned().unwrap_or_default() })
        });
        Ok(users.collect())
    }

    /// Derives the RabbitMQ permissions of all users from their ACLs. ACLs that apply to only one client address are left out, because a
    /// permission would apply to all addresses.
    pub(crate) fn permissions(&self) -> Result<Vec<Permission>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let image = self.gateway().image();
        let hosts = BTreeMap::from_iter(image.topology().hosts().map(|it| (escaped_host(it), it)));
        let mut all = BTreeMap::<_, Permission>::new();
        for acl in policy.acls().iter().filter(|it| it.host == WILDCARD) {
            let Some(((host, pattern), user)) = acl.amqp().zip(acl.principal.strip_prefix("User:"))
            else {
                continue;
            };

            let Some(host) = hosts.get(host) else { continue };
            let new = Permission {
                user: user.to_owned(),
                vhost: host.to_string(),
                ..Permission::default()
            };
            let permission = all.entry((user, *host)).or_insert(new);
            let patterns = match acl.action {
                Action::Create => &mut permission.configure,
                Action::Write => &mut permission.write,
                _ => &mut permission.read,
            };
            *patterns += if patterns.is_empty() || pattern.is_empty() { "" } else { "|" };
            *patterns += pattern;
        }
        Ok(all.into_values().collect())
    }
}
