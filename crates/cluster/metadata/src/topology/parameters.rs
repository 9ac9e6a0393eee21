//! What operators set beside policies: descriptions of virtual hosts, limits and topic permissions.

use std::fmt::Write;
use std::sync::Arc;

use access::{Regex, Secret};
use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use super::error::TopologyError;
use super::model::Name;
use crate::limits::{ARGUMENTS_BYTES_MAX, EXCHANGES_MAX};

/// A value, or its removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parameter {
    /// The description of a virtual host. An empty one removes it.
    Description(Arc<str>, Description),
    /// A limit. `None` removes it.
    Limit(Limit, Option<u64>),
    /// The routing keys that a user may use at a topic exchange. `None` allows all again.
    TopicPermission(TopicUser, Option<KeyPatterns>),
    /// A further secret that encrypts the `BCC` keys in records. The broker sets it, and it stays
    /// for ever.
    BccSecret(Secret),
}

/// What people have noted about a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Any text.
    pub text: String,
    /// Its tags.
    pub tags: Vec<String>,
}

/// What a limit counts, in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Limit {
    /// The connections to a virtual host.
    HostConnections(Arc<str>),
    /// The queues of a virtual host.
    HostQueues(Arc<str>),
    /// The connections of a user.
    UserConnections(Arc<str>),
    /// The channels of a user.
    UserChannels(Arc<str>),
}

/// A user at a topic exchange, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicUser {
    /// The name of the user.
    pub user: Arc<str>,
    /// The exchange.
    pub exchange: Name,
}

/// Regular expressions for routing keys. They can contain `{username}` and `{vhost}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPatterns {
    /// For the keys of messages.
    pub write: String,
    /// For the keys of bindings.
    pub read: String,
}

/// A topic permission in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPermission {
    /// As the operator has written them.
    pub patterns: KeyPatterns,
    write: Regex,
    read: Regex,
}

/// All parameters of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Parameters {
    descriptions: SharedMap<Arc<str>, Arc<Description>>,
    limits: SharedMap<Limit, u64>,
    topic_permissions: SharedMap<TopicUser, Arc<TopicPermission>>,
    bcc_secrets: Arc<[Secret]>,
}

impl Limit {
    /// Its name in RabbitMQ.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Limit::HostConnections(_) | Limit::UserConnections(_) => "max-connections",
            Limit::HostQueues(_) => "max-queues",
            Limit::UserChannels(_) => "max-channels",
        }
    }

    /// Its virtual host, unless it is the limit of a user.
    #[must_use]
    pub fn host(&self) -> Option<&Arc<str>> {
        match self {
            Limit::HostConnections(host) | Limit::HostQueues(host) => Some(host),
            Limit::UserConnections(_) | Limit::UserChannels(_) => None,
        }
    }

    /// Its user, unless it is the limit of a virtual host.
    #[must_use]
    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Limit::UserConnections(user) | Limit::UserChannels(user) => Some(user),
            Limit::HostConnections(_) | Limit::HostQueues(_) => None,
        }
    }
}

/// A regular expression that matches a text and nothing else, whatever characters the text has.
fn escape_regex(text: &str) -> String {
    let mut pattern = String::new();
    for character in text.chars() {
        if character.is_ascii() && !character.is_ascii_alphanumeric() {
            let _ = write!(pattern, "\\x{:02x}", u32::from(character));
        } else {
            pattern.push(character);
        }
    }
    pattern
}

impl TopicPermission {
    fn new(subject: &TopicUser, patterns: KeyPatterns) -> TopicPermission {
        let expand = |pattern: &str| {
            let pattern = pattern.replace("{username}", &escape_regex(&subject.user));
            Regex::from(pattern.replace("{vhost}", &escape_regex(&subject.exchange.host)))
        };
        TopicPermission {
            write: expand(&patterns.write),
            read: expand(&patterns.read),
            patterns,
        }
    }

    /// Whether the user may publish with a routing key.
    #[must_use]
    pub fn may_write(&self, key: &str) -> bool {
        allows_key(&self.write, key)
    }

    /// Whether the user may publish with every routing key.
    #[must_use]
    pub fn may_write_all(&self) -> bool {
        matches!(self.write.as_str(), ".*" | "^.*" | "^.*$")
    }

    /// Whether the user may bind with a key.
    #[must_use]
    pub fn may_read(&self, key: &str) -> bool {
        allows_key(&self.read, key)
    }
}

/// Whether `pattern` allows a routing key. Operators write an empty pattern or `^$` to allow
/// nothing, so those do not admit the empty key either.
fn allows_key(pattern: &Regex, key: &str) -> bool {
    !matches!(pattern.as_str(), "" | "^$") && pattern.is_match(key)
}

impl Parameter {
    /// The virtual host that has to exist for this parameter. A topic permission needs none,
    /// because an import restricts its users before it creates their virtual hosts.
    pub(super) fn required_host(&self) -> Option<&Arc<str>> {
        match self {
            Parameter::Description(host, _) => Some(host),
            Parameter::Limit(limit, _) => limit.host(),
            Parameter::TopicPermission(..) | Parameter::BccSecret(_) => None,
        }
    }

    /// The size of the parameter's texts, which is limited.
    fn text_bytes(&self) -> usize {
        match self {
            Parameter::Description(_, description) => {
                description.text.len()
                    + description
                        .tags
                        .iter()
                        .map(|tag| tag.len() + 1)
                        .sum::<usize>()
            }
            Parameter::Limit(limit, _) => limit.user().map_or(0, |user| user.len()),
            Parameter::BccSecret(secret) => secret.expose().len(),
            Parameter::TopicPermission(subject, _) => {
                subject.user.len() + subject.exchange.host.len() + subject.exchange.local.len()
            }
        }
    }
}

impl Parameters {
    /// The description of a virtual host, if it has one.
    #[must_use]
    pub fn description(&self, host: &str) -> Option<&Description> {
        self.descriptions
            .get(host)
            .map(|description| &**description)
    }

    /// The value of a limit, if it is set.
    #[must_use]
    pub fn limit(&self, limit: &Limit) -> Option<u64> {
        self.limits.get(limit).copied()
    }

    /// All limits that are set.
    pub fn limits(&self) -> impl Iterator<Item = (&Limit, u64)> {
        self.limits.iter().map(|(limit, value)| (limit, *value))
    }

    /// The topic permission of a user at an exchange. Without one, all keys are allowed.
    #[must_use]
    pub fn topic_permission(&self, user: &str, exchange: &Name) -> Option<&TopicPermission> {
        let key = (user, exchange);
        let mut rest = self
            .topic_permissions
            .iter_from(&|subject| (&*subject.user, &subject.exchange) < key);
        let (subject, permission) = rest.next()?;
        ((&*subject.user, &subject.exchange) == key).then_some(&**permission)
    }

    /// All topic permissions, sorted by user.
    pub fn topic_permissions(&self) -> impl Iterator<Item = (&TopicUser, &KeyPatterns)> {
        self.topic_permissions
            .iter()
            .map(|(subject, permission)| (subject, &permission.patterns))
    }

    /// The secrets for `BCC` keys, oldest first.
    #[must_use]
    pub fn bcc_secrets(&self) -> &[Secret] {
        &self.bcc_secrets
    }

    /// Validates an operator's RabbitMQ parameter, such as a limit or a topic permission, and
    /// returns whether it would change anything.
    pub(super) fn is_changed_by(&self, parameter: &Parameter) -> Result<bool, TopologyError> {
        if parameter.text_bytes() > ARGUMENTS_BYTES_MAX {
            return Err(TopologyError::PreconditionFailed(format!(
                "names, descriptions and tags take at most {ARGUMENTS_BYTES_MAX} bytes"
            )));
        }

        let is_new = match parameter {
            Parameter::Description(host, new_value) => {
                return Ok(self.description(host).unwrap_or(&Description::default()) != new_value);
            }
            Parameter::BccSecret(secret) => return Ok(!self.bcc_secrets.contains(secret)),
            Parameter::Limit(limit, new_value) => match self.limit(limit) {
                current if current == *new_value => return Ok(false),
                current => current.is_none(),
            },
            Parameter::TopicPermission(subject, new_value) => {
                if let Some(new_value) = new_value {
                    let permission = TopicPermission::new(subject, new_value.clone());
                    permission
                        .write
                        .check()
                        .map_err(TopologyError::PreconditionFailed)?;
                    permission
                        .read
                        .check()
                        .map_err(TopologyError::PreconditionFailed)?;
                }
                match self
                    .topic_permissions
                    .get(subject)
                    .map(|permission| &permission.patterns)
                {
                    current if current == new_value.as_ref() => return Ok(false),
                    current => current.is_none(),
                }
            }
        };

        // Limits and topic permissions have no maximum of their own, and use that of exchanges.
        if is_new && self.limits.len() + self.topic_permissions.len() >= EXCHANGES_MAX {
            return Err(TopologyError::PreconditionFailed(format!(
                "the cluster has {EXCHANGES_MAX} limits and topic permissions, which is its limit"
            )));
        }
        Ok(true)
    }

    /// Stores a RabbitMQ parameter: the description of a virtual host, a limit or a topic
    /// permission. `None` or an empty description removes it. A secret that encrypts `BCC` routing
    /// keys is only ever added.
    pub(super) fn apply(&mut self, parameter: Parameter) {
        match parameter {
            Parameter::Description(host, description) if description == Description::default() => {
                self.descriptions.remove(&host);
            }
            Parameter::Description(host, description) => {
                _ = self.descriptions.insert(host, Arc::new(description));
            }
            Parameter::Limit(limit, Some(value)) => _ = self.limits.insert(limit, value),
            Parameter::Limit(limit, None) => _ = self.limits.remove(&limit),
            Parameter::TopicPermission(subject, Some(patterns)) => {
                let permission = TopicPermission::new(&subject, patterns);
                self.topic_permissions.insert(subject, Arc::new(permission));
            }
            Parameter::TopicPermission(subject, None) => {
                _ = self.topic_permissions.remove(&subject);
            }
            Parameter::BccSecret(secret) => {
                self.bcc_secrets = self.bcc_secrets.iter().cloned().chain([secret]).collect();
            }
        }
    }

    /// Removes the description and the limits of a virtual host. Topic permissions go with the
    /// permissions that they restrict.
    pub(super) fn remove_host(&mut self, host: &Arc<str>) {
        self.descriptions.remove(host);
        self.limits.remove(&Limit::HostConnections(host.clone()));
        self.limits.remove(&Limit::HostQueues(host.clone()));
    }

    /// All parameters that are set.
    pub(super) fn all(&self) -> impl Iterator<Item = Parameter> {
        let descriptions = self.descriptions.iter();
        let descriptions = descriptions.map(|(host, description)| {
            Parameter::Description(host.clone(), (**description).clone())
        });
        let limits = self
            .limits()
            .map(|(limit, value)| Parameter::Limit(limit.clone(), Some(value)));
        let permissions = self.topic_permissions().map(|(subject, patterns)| {
            Parameter::TopicPermission(subject.clone(), Some(patterns.clone()))
        });

        let secrets = self.bcc_secrets.iter().cloned().map(Parameter::BccSecret);
        descriptions.chain(limits).chain(permissions).chain(secrets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing(user: &str, pattern: &str) -> TopicPermission {
        let of = TopicUser {
            user: user.into(),
            exchange: Name::new("a.b", "amq.topic"),
        };
        TopicPermission::new(
            &of,
            KeyPatterns {
                write: pattern.to_owned(),
                read: String::new(),
            },
        )
    }

    #[test]
    fn the_names_in_a_pattern_are_no_patterns() {
        let permission = writing("x|.*", r"^{username}\.{vhost}$");

        assert!(permission.may_write("x|.*.a.b"));
        for key in ["x", "other.a.b", "x|.*.aXb"] {
            assert!(!permission.may_write(key), "{key}");
        }
    }

    #[test]
    fn an_empty_pattern_allows_nothing() {
        for pattern in ["", "^$"] {
            let permission = writing("ann", pattern);
            assert!(!permission.may_write("") && !permission.may_write("key"));
        }
    }
}
