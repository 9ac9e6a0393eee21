//! RabbitMQ's tags and permissions as rules, and back.

use std::collections::BTreeMap;

use broker::access::{
    AMQP, Acl, Action, MANAGEMENT, Policy, Regex, Resource, WILDCARD, principal_of,
};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::parameters::Limited;
use crate::agent::AmqpAgent;
use crate::naming::escaped_host;

/// The tags that Walser turns into rules.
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

/// The rules of a tag.
pub(crate) fn rules_of_tag(user: &str, tag: &str) -> Vec<Acl> {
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

/// The rules with patterns that a user has in a virtual host.
pub(crate) fn rules_in(policy: &Policy, user: &str, host: &str) -> Vec<Acl> {
    let host = escaped_host(host);
    policy
        .acls()
        .amqp_of(&principal_of(user))
        .filter(|it| it.amqp().is_some_and(|it| it.0 == host))
        .cloned()
        .collect()
}

impl AmqpAgent {
    pub(crate) fn tags_of(&self, user: &str) -> Vec<&'static str> {
        let policy = self.gateway().guard().policy();
        if self.is_super_user(user) {
            return vec![TAGS[0]];
        }
        let has = |tag: &&str| rules_of_tag(user, tag).iter().all(|it| policy.acls().contains(it));
        let mut tags = Vec::from_iter(TAGS.into_iter().filter(has));
        tags.retain(|it| *it != "monitoring" || !has(&TAGS[0]));
        tags
    }

    /// The rules that its present tags stand for.
    pub(crate) fn rules_of_tags(&self, user: &str) -> Vec<Acl> {
        self.tags_of(user).into_iter().flat_map(|it| rules_of_tag(user, it)).collect()
    }

    /// The users. Only a hash that came from RabbitMQ can go back there.
    pub(crate) fn users(&self) -> Result<Vec<Json>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let limits = self.limits(Limited::User);
        let users = policy.users().iter().map(|(name, all)| {
            let (hash, algorithm) =
                all.values().find_map(|it| it.to_rabbitmq()).unwrap_or((String::new(), "rabbit_password_hashing_sha256"));
            json!({ "name": name, "password_hash": hash, "hashing_algorithm": algorithm, "tags": self.tags_of(name), "limits": limits.get(name).cloned().unwrap_or_default() })
        });
        Ok(users.collect())
    }

    /// The permissions of all users. Rules for one address are left out, because a permission would be wider.
    pub(crate) fn permissions(&self) -> Result<Vec<Permission>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let image = self.gateway().image();
        let hosts = BTreeMap::from_iter(image.topology().hosts().map(|it| (escaped_host(it), it)));
        let mut all = BTreeMap::<_, Permission>::new();
        for rule in policy.acls().iter().filter(|it| it.host == WILDCARD) {
            let Some(((host, pattern), user)) =
                rule.amqp().zip(rule.principal.strip_prefix("User:"))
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
            let known = match rule.action {
                Action::Create => &mut permission.configure,
                Action::Write => &mut permission.write,
                _ => &mut permission.read,
            };
            *known += if known.is_empty() || pattern.is_empty() { "" } else { "|" };
            *known += pattern;
        }
        Ok(all.into_values().collect())
    }
}
