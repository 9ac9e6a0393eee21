//! Translates RabbitMQ's user tags and permissions to ACLs, and back.

use std::collections::BTreeMap;

use broker::access::{
    AMQP_ACL_PREFIX, Acl, Action, MANAGEMENT_ACL_TOPIC, Policy, Regex, Resource, WILDCARD,
    principal_of,
};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::parameters::LimitScope;
use crate::agent::AmqpAgent;
use crate::naming::escaped_host;

/// The user tags that Walser translates to ACLs.
pub(crate) const USER_TAGS: [&str; 4] =
    ["administrator", "monitoring", "policymaker", "management"];
/// The tag with the most permissions.
pub(crate) const ADMINISTRATOR_TAG: &str = USER_TAGS[0];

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

pub(crate) fn validate_user_name(name: &str) -> Result<()> {
    Accounts::check_name(name).map_err(|error| Kind::Invalid.error(error))
}

/// The ACLs that give `user` the permissions of a RabbitMQ tag. An unknown tag has none.
pub(crate) fn acls_for_tag(user: &str, tag: &str) -> Vec<Acl> {
    let management_api = Resource::topic(MANAGEMENT_ACL_TOPIC);
    let all_topics = Resource::topic(WILDCARD);
    let describe_all = [
        (Action::Describe, Resource::CLUSTER),
        (Action::Describe, all_topics),
    ];
    let permissions = match tag {
        "administrator" => [
            [
                (Action::Alter, Resource::CLUSTER),
                (Action::Create, Resource::CLUSTER),
            ],
            describe_all,
        ]
        .concat(),
        "monitoring" => describe_all.to_vec(),
        "policymaker" => vec![(Action::Alter, management_api)],
        "management" => vec![(Action::Describe, management_api)],
        _ => Vec::new(),
    };

    permissions
        .into_iter()
        .map(|(action, resource)| Acl::allowing(&principal_of(user), action, resource))
        .collect()
}

impl Permission {
    /// Converts a RabbitMQ permission to the three ACLs that allow configuring, writing and
    /// reading. Fails for an invalid user name or regular expression.
    pub(crate) fn to_acls(&self) -> Result<Vec<Acl>> {
        validate_user_name(&self.user)?;
        let to_acl = |(action, pattern): (Action, &String)| {
            Regex::from(pattern.clone())
                .check()
                .map_err(|error| Kind::Invalid.error(error))?;
            let resource_name = format!("{AMQP_ACL_PREFIX}{}/{pattern}", escaped_host(&self.vhost));
            Ok(Acl::allowing(
                &principal_of(&self.user),
                action,
                Resource::topic(&resource_name),
            ))
        };
        [
            (Action::Create, &self.configure),
            (Action::Write, &self.write),
            (Action::Read, &self.read),
        ]
        .into_iter()
        .map(to_acl)
        .collect()
    }
}

/// Returns the existing ACLs that represent the RabbitMQ permission of `user` in a virtual host.
/// Each has a regular expression for the names of queues and exchanges.
pub(crate) fn permission_acls(policy: &Policy, user: &str, vhost: &str) -> Vec<Acl> {
    let vhost = escaped_host(vhost);
    policy
        .acls()
        .amqp_acls_of(&principal_of(user))
        .filter(|acl| {
            acl.amqp_pattern()
                .is_some_and(|(acl_vhost, _)| acl_vhost == vhost)
        })
        .cloned()
        .collect()
}

impl AmqpAgent {
    /// Returns the RabbitMQ tags for which a user has all ACLs. `monitoring` is left out for an
    /// administrator, because it is implied.
    pub(crate) fn user_tags(&self, user: &str) -> Vec<&'static str> {
        let policy = self.gateway().guard().policy();
        if self.is_super_user(user) {
            return vec![ADMINISTRATOR_TAG];
        }
        let has_tag = |tag: &&str| {
            acls_for_tag(user, tag)
                .iter()
                .all(|acl| policy.acls().contains(acl))
        };
        let mut tags = Vec::from_iter(USER_TAGS.into_iter().filter(has_tag));
        tags.retain(|tag| *tag != "monitoring" || !has_tag(&ADMINISTRATOR_TAG));
        tags
    }

    /// The ACLs that stand for the tags which `user` has now.
    pub(crate) fn acls_for_user_tags(&self, user: &str) -> Vec<Acl> {
        self.user_tags(user)
            .into_iter()
            .flat_map(|tag| acls_for_tag(user, tag))
            .collect()
    }

    /// Lists the users in RabbitMQ's JSON. A password hash is included only if it was imported from
    /// RabbitMQ, which can read no other.
    pub(crate) fn rabbitmq_users(&self) -> Result<Vec<Json>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let limits = self.configured_limits(LimitScope::User);
        let users = policy.users().iter().map(|(name, credentials)| {
            let (hash, algorithm) =
                credentials.values().find_map(|credential| credential.to_rabbitmq()).unwrap_or((String::new(), "rabbit_password_hashing_sha256"));
            json!({ "name": name, "password_hash": hash, "hashing_algorithm": algorithm, "tags": self.user_tags(name), "limits": limits.get(name).cloned().unwrap_or_default() })
        });
        Ok(users.collect())
    }

    /// Derives the RabbitMQ permissions of all users from their ACLs. ACLs that apply to only one
    /// client address are left out, because a permission would apply to all addresses.
    pub(crate) fn rabbitmq_permissions(&self) -> Result<Vec<Permission>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.gateway().guard().policy();
        let image = self.gateway().image();
        let vhosts_by_escaped_name = BTreeMap::from_iter(
            image
                .topology()
                .hosts()
                .map(|name| (escaped_host(name), name)),
        );
        let mut permissions = BTreeMap::<_, Permission>::new();
        for acl in policy.acls().iter().filter(|acl| acl.host == WILDCARD) {
            let Some(((vhost, pattern), user)) =
                acl.amqp_pattern().zip(acl.principal.strip_prefix("User:"))
            else {
                continue;
            };

            let Some(vhost) = vhosts_by_escaped_name.get(vhost) else {
                continue;
            };
            let empty_permission = Permission {
                user: user.to_owned(),
                vhost: vhost.to_string(),
                ..Permission::default()
            };
            let permission = permissions
                .entry((user, *vhost))
                .or_insert(empty_permission);
            let patterns = match acl.action {
                Action::Create => &mut permission.configure,
                Action::Write => &mut permission.write,
                _ => &mut permission.read,
            };
            // Several ACLs for one action become alternatives of one regular expression.
            *patterns += if patterns.is_empty() || pattern.is_empty() {
                ""
            } else {
                "|"
            };
            *patterns += pattern;
        }
        Ok(permissions.into_values().collect())
    }
}
