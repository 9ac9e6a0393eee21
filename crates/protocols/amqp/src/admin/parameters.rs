//! Descriptions of virtual hosts, limits and topic permissions, in RabbitMQ's JSON.

use std::collections::BTreeMap;

use broker::access::{Action, Resource};
use broker::topology::{
    Description, KeyPatterns, Limit, Name, Parameter, TopicUser, TopologyRequest,
};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use super::default_queue_type_name;
use super::definitions::parse_tags;
use crate::agent::AmqpAgent;

/// The stored value of a negative limit, which means no limit. It is stored because tools expect to
/// read it back.
const UNLIMITED: u64 = u64::MAX;

/// The routing keys that a user may use at a topic exchange.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TopicPermissionDefinition {
    pub user: String,
    pub vhost: String,
    pub exchange: String,
    pub write: String,
    pub read: String,
}

/// Whether a limit belongs to a virtual host or to a user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitScope {
    Vhost,
    User,
}

impl TopicPermissionDefinition {
    fn user_and_exchange(&self) -> TopicUser {
        TopicUser {
            user: self.user.as_str().into(),
            exchange: Name::new(&*self.vhost, &*self.exchange),
        }
    }

    pub(crate) fn to_set_parameter(&self) -> Parameter {
        let patterns = KeyPatterns {
            write: self.write.clone(),
            read: self.read.clone(),
        };
        Parameter::TopicPermission(self.user_and_exchange(), Some(patterns))
    }

    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn to_remove_parameter(&self) -> Parameter {
        Parameter::TopicPermission(self.user_and_exchange(), None)
    }
}

impl LimitScope {
    /// Returns the two limits that the virtual host or the user `name` can have.
    pub(crate) fn possible_limits(self, name: &str) -> [Limit; 2] {
        match self {
            LimitScope::Vhost => [
                Limit::HostConnections(name.into()),
                Limit::HostQueues(name.into()),
            ],
            LimitScope::User => [
                Limit::UserConnections(name.into()),
                Limit::UserChannels(name.into()),
            ],
        }
    }

    /// The limit with a key such as `max-queues`.
    pub(crate) fn find_limit(self, name: &str, key: &str) -> Result<Limit> {
        let limits = self.possible_limits(name);
        let [one, other] = limits.each_ref().map(Limit::name);
        let limit = limits.into_iter().find(|limit| limit.name() == key);
        limit.ok_or_else(|| Kind::Invalid.error(format_args!("the limits are {one} and {other}")))
    }

    /// Parses the value of the limit `key` for the virtual host or the user `name`. A negative
    /// value means no limit.
    pub(crate) fn parse_limit(self, name: &str, key: &str, value: &Json) -> Result<Parameter> {
        let max = value.as_i64().or_else(|| value.as_str()?.parse().ok());
        let max = max.ok_or_else(|| Kind::Invalid.error("a limit is a whole number"))?;
        Ok(Parameter::Limit(
            self.find_limit(name, key)?,
            Some(max.try_into().unwrap_or(UNLIMITED)),
        ))
    }
}

/// Reads a JSON object. Also accepts a list of name-value pairs, which is how RabbitMQ writes some
/// objects.
pub(crate) fn parse_object(value: &Json) -> Map<String, Json> {
    let pairs = value.as_array().into_iter().flatten();
    let pair_entries =
        pairs.filter_map(|pair| Some((pair[0].as_str()?.to_owned(), pair[1].clone())));
    pair_entries
        .chain(value.as_object().cloned().unwrap_or_default())
        .collect()
}

/// Reads the description and the tags from the JSON of a virtual host. A top-level field overrides
/// the one under `metadata`.
pub(crate) fn parse_vhost_description(entry: &Json) -> Description {
    let mut description = Description::default();
    for source in [&entry["metadata"], entry] {
        if let Some(text) = source["description"].as_str() {
            text.clone_into(&mut description.text);
        }
        if !source["tags"].is_null() {
            description.tags = parse_tags(source).into_iter().map(str::to_owned).collect();
        }
    }
    description
}

impl AmqpAgent {
    /// Sets or removes a RabbitMQ parameter, such as a limit or a topic permission. Returns whether
    /// anything has changed. A request without effect is not audited.
    pub(crate) async fn set_parameter(&self, parameter: Parameter) -> Result<bool> {
        self.administer(TopologyRequest::SetParameter(parameter))
            .await
    }

    /// Returns the parameter that gives a virtual host the description in `entry`. `None` if it has
    /// that description already.
    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn changed_description(&self, vhost: &str, entry: &Json) -> Option<Parameter> {
        let image = self.gateway().image();
        let current_description = image.topology().parameters().description(vhost);
        let new_description = parse_vhost_description(entry);
        (new_description != current_description.cloned().unwrap_or_default())
            .then(|| Parameter::Description(vhost.into(), new_description))
    }

    /// Describes a virtual host in RabbitMQ's JSON.
    pub(crate) fn vhost_to_json(&self, vhost: &str) -> Json {
        let image = self.gateway().image();
        let queue_type = default_queue_type_name(image.topology(), vhost);
        let Description { text, tags } = image
            .topology()
            .parameters()
            .description(vhost)
            .cloned()
            .unwrap_or_default();

        let metadata =
            json!({ "description": text, "tags": tags, "default_queue_type": queue_type });
        json!({ "name": vhost, "description": text, "tags": tags, "default_queue_type": queue_type, "metadata": metadata })
    }

    /// Returns the limits of each virtual host or user that has any, as RabbitMQ's JSON, where -1
    /// means no limit. The caller checks the permissions.
    pub(crate) fn configured_limits(
        &self,
        scope: LimitScope,
    ) -> BTreeMap<String, Map<String, Json>> {
        let image = self.gateway().image();
        let mut limits_by_name = BTreeMap::<_, Map<_, _>>::new();
        for (limit, value) in image.topology().parameters().limits() {
            let name = if scope == LimitScope::Vhost {
                limit.host()
            } else {
                limit.user()
            };
            if let Some(name) = name {
                let json_value = if value == UNLIMITED {
                    json!(-1)
                } else {
                    json!(value)
                };
                limits_by_name
                    .entry(name.to_string())
                    .or_default()
                    .insert(limit.name().to_owned(), json_value);
            }
        }
        limits_by_name
    }

    /// Lists the RabbitMQ topic permissions of all users, which restrict their routing keys at an
    /// exchange.
    pub(crate) fn topic_permissions(&self) -> Result<Vec<TopicPermissionDefinition>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let image = self.gateway().image();
        let permissions = image.topology().parameters().topic_permissions();
        let definitions = permissions.map(|(subject, patterns)| TopicPermissionDefinition {
            user: subject.user.to_string(),
            vhost: subject.exchange.host.to_string(),
            exchange: subject.exchange.local.to_string(),
            write: patterns.write.clone(),
            read: patterns.read.clone(),
        });
        Ok(definitions.collect())
    }
}
