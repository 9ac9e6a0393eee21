//! Descriptions of virtual hosts, limits and topic permissions, in RabbitMQ's JSON.

use std::collections::BTreeMap;

use broker::access::{Action, Resource};
use broker::topology::{
    Description, KeyPatterns, Limit, Name, Parameter, TopicUser, TopologyRequest,
};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use super::definitions::tags_in;
use super::type_name;
use crate::agent::AmqpAgent;

/// The stored value of a negative limit, which means no limit. It is stored because tools expect to read it back.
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
    Host,
    User,
}

impl TopicPermissionDefinition {
    fn subject(&self) -> TopicUser {
        TopicUser {
            user: self.user.as_str().into(),
            exchange: Name::new(&*self.vhost, &*self.exchange),
        }
    }

    pub(crate) fn parameter(&self) -> Parameter {
        let patterns = KeyPatterns { write: self.write.clone(), read: self.read.clone() };
        Parameter::TopicPermission(self.subject(), Some(patterns))
    }

    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn removal(&self) -> Parameter {
        Parameter::TopicPermission(self.subject(), None)
    }
}

impl LimitScope {
    /// The limits that a virtual host or a user can have.
    pub(crate) fn limits(self, name: &str) -> [Limit; 2] {
        match self {
            LimitScope::Host => {
                [Limit::HostConnections(name.into()), Limit::HostQueues(name.into())]
            }
            LimitScope::User => {
                [Limit::UserConnections(name.into()), Limit::UserChannels(name.into())]
            }
        }
    }

    /// The limit with a key such as `max-queues`.
    pub(crate) fn limit(self, name: &str, key: &str) -> Result<Limit> {
        let limits = self.limits(name);
        let [one, other] = limits.each_ref().map(Limit::name);
        let found = limits.into_iter().find(|limit| limit.name() == key);
        found.ok_or_else(|| Kind::Invalid.because(format_args!("the limits are {one} and {other}")))
    }

    /// Reads the value of a limit. A negative one allows everything.
    pub(crate) fn parameter(self, name: &str, key: &str, value: &Json) -> Result<Parameter> {
        let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
        let number = number.ok_or_else(|| Kind::Invalid.because("a limit is a whole number"))?;
        Ok(Parameter::Limit(self.limit(name, key)?, Some(number.try_into().unwrap_or(UNLIMITED))))
    }
}

/// Reads a JSON object. Also accepts a list of name-value pairs, which is how RabbitMQ writes some objects.
pub(crate) fn object_of(value: &Json) -> Map<String, Json> {
    let pairs = value.as_array().into_iter().flatten();
    let listed = pairs.filter_map(|pair| Some((pair[0].as_str()?.to_owned(), pair[1].clone())));
    listed.chain(value.as_object().cloned().unwrap_or_default()).collect()
}

/// The description that an entry gives its virtual host.
pub(crate) fn description_in(entry: &Json) -> Description {
    let mut description = Description::default();
    for source in [&entry["metadata"], entry] {
        if let Some(text) = source["description"].as_str() {
            text.clone_into(&mut description.text);
        }
        if !source["tags"].is_null() {
            description.tags = tags_in(source).into_iter().map(str::to_owned).collect();
        }
    }
    description
}

impl AmqpAgent {
    /// Sets or removes a parameter. Returns whether that is a change.
    pub(crate) async fn set_parameter(&self, parameter: Parameter) -> Result<bool> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let subject = format!("{parameter:?}");
        match self.routing.change_topology(TopologyRequest::SetParameter(parameter)).await {
            Ok(false) => Ok(false),
            outcome => self.audit("SetParameter", &subject, outcome),
        }
    }

    /// Returns the parameter that gives a virtual host the description in `entry`. `None` if it has that description already.
    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn new_description(&self, host: &str, entry: &Json) -> Option<Parameter> {
        let image = self.gateway().image();
        let known = image.topology().parameters().description(host);
        let new = description_in(entry);
        (new != known.cloned().unwrap_or_default())
            .then(|| Parameter::Description(host.into(), new))
    }

    pub(crate) fn describe_host(&self, host: &str) -> Json {
        let image = self.gateway().image();
        let kind = type_name(image.topology().has_quorum_default(host));
        let Description { text, tags } =
            image.topology().parameters().description(host).cloned().unwrap_or_default();

        let metadata = json!({ "description": text, "tags": tags, "default_queue_type": kind });
        json!({ "name": host, "description": text, "tags": tags, "default_queue_type": kind, "metadata": metadata })
    }

    /// The limits of each virtual host or user that has any. The caller checks the permissions.
    pub(crate) fn limits(&self, scope: LimitScope) -> BTreeMap<String, Map<String, Json>> {
        let image = self.gateway().image();
        let mut all = BTreeMap::<_, Map<_, _>>::new();
        for (limit, value) in image.topology().parameters().limits() {
            let name = if scope == LimitScope::Host { limit.host() } else { limit.user() };
            if let Some(name) = name {
                let shown = if value == UNLIMITED { json!(-1) } else { json!(value) };
                all.entry(name.to_string()).or_default().insert(limit.name().to_owned(), shown);
            }
        }
        all
    }

    /// The topic permissions of all users.
    pub(crate) fn topic_permissions(&self) -> Result<Vec<TopicPermissionDefinition>> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let image = self.gateway().image();
        let all = image.topology().parameters().topic_permissions();
        let definitions = all.map(|(of, patterns)| TopicPermissionDefinition {
            user: of.user.to_string(),
            vhost: of.exchange.host.to_string(),
            exchange: of.exchange.local.to_string(),
            write: patterns.write.clone(),
            read: patterns.read.clone(),
        });
        Ok(definitions.collect())
    }
}
