//! Finds ACLs and quotas that do not do what they seem to do.
//!
//! Kafka's API stores such entries, as Kafka does, and earlier releases stored them too. A stored
//! entry always keeps its literal meaning. Every other API runs these checks, and rejects the
//! entry.

use std::net::IpAddr;

use crate::acl::{Acl, WILDCARD};
use crate::quota::{EntityName, QuotaEntity};
use crate::resource::{
    AMQP_ACL_PREFIX, Action, COPIES_ACL_PREFIX, MANAGEMENT_ACL_TOPIC, MQTT_ACL_PREFIX,
    NATS_ACL_PREFIX, NOTIFY_APP_ACL_PREFIX, PURGE_ACL_PREFIX, Resource, ResourceKind,
    SCHEMA_ACL_PREFIX,
};

/// Kafka's tools show the default entity of a quota under this name.
pub const DEFAULT_ENTITY: &str = "<default>";

const USER_PREFIX: &str = "User:";
/// The topic of a queue begins like this if the queue's name is no valid name for a topic.
const ESCAPED_QUEUE_PREFIX: &str = "_amqp-";
const ESCAPED_STAR: &str = "-2A";
/// As in Kafka.
const TOPIC_BYTES_MAX: usize = 249;

/// A likely mistake in an ACL or a quota: why it does not match what its author meant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyMistake {
    /// The principal is not a user.
    #[error("no client is '{0}': a principal has the form User:NAME, and there are no user groups")]
    NotAUser(String),
    /// The user's name looks like a principal. Some issuers of tokens do choose such names.
    #[error("it matches only a user whose whole name is '{0}'")]
    PrincipalAsName(String),
    /// The name has a star that is an ordinary character.
    #[error("the * in '{0}' is stored as an ordinary character, not as a wildcard")]
    LiteralStar(String),
    /// The subject has MQTT's wildcard.
    #[error("the # in '{0}' is stored as an ordinary character; the wildcard of NATS is >")]
    LiteralHash(String),
    /// The name begins or ends with white space.
    #[error("the blanks around '{0}' are part of the name")]
    Blanks(String),
    /// A quota names the default entity as if it were a client.
    #[error("'{0}' is stored as a name, not as the default for all")]
    LiteralDefault(String),
    /// No request is about such a resource.
    #[error("no topic or other resource can have the name '{0}'")]
    ImpossibleName(String),
    /// The MQTT filter has a prefix that the broker removes before it looks at ACLs.
    #[error("ACLs see MQTT topics without $share/GROUP/, $queue/ and $delayed/SECONDS/")]
    MqttPrefix,
    /// No request needs this action on this resource.
    #[error("no request needs '{}' on it; its actions are {}", .action.name(), join_action_names(.checked))]
    UncheckedAction {
        /// The action of the ACL.
        action: Action,
        /// The actions that requests need.
        checked: &'static [Action],
    },
    /// The resource has a meaning only in ACLs with the other effect.
    #[error("{}", wrong_effect_message())]
    WrongEffect,
    /// No client connects from this address.
    #[error("no client has the address {0}; write * for all addresses")]
    UnspecifiedHost(String),
    /// The ACL denies a super user something.
    #[error("{0} is in super.users, so no denial applies to it")]
    SuperUser(String),
}

fn wrong_effect_message() -> String {
    format!(
        "{PURGE_ACL_PREFIX} counts only in a deny ACL, and {COPIES_ACL_PREFIX} only in an allow ACL"
    )
}

fn join_action_names(actions: &[Action]) -> String {
    Vec::from_iter(actions.iter().map(|action| action.name())).join(", ")
}

impl PolicyMistake {
    /// Whether an ACL or quota with this mistake matches no request at all. The listed mistakes do
    /// match, but only a client or resource that really has the odd name.
    #[must_use]
    pub fn matches_nothing(&self) -> bool {
        !matches!(
            self,
            PolicyMistake::PrincipalAsName(_)
                | PolicyMistake::LiteralStar(_)
                | PolicyMistake::LiteralHash(_)
                | PolicyMistake::Blanks(_)
                | PolicyMistake::LiteralDefault(_)
        )
    }

    /// The error message for a user who tries to save an ACL with this mistake. `None` if saving it
    /// is allowed.
    #[must_use]
    pub fn rejection_message(&self, acl: &Acl) -> Option<String> {
        // An operator who writes `User:user:7` means that name.
        let is_deliberate = matches!(self, PolicyMistake::PrincipalAsName(_));
        (!is_deliberate).then(|| format!("The ACL '{acl}' would not work: {self}."))
    }

    /// Why no client can be this principal, or why it is probably not the one that was meant.
    #[must_use]
    pub fn in_principal(principal: &str) -> Option<PolicyMistake> {
        let Some(name) = principal
            .strip_prefix(USER_PREFIX)
            .filter(|name| !name.is_empty())
        else {
            return Some(PolicyMistake::NotAUser(principal.to_owned()));
        };
        if name == WILDCARD {
            None
        } else {
            mistake_in_user_name(name)
        }
    }
}

/// The principal that a person means by a user's name or a principal: `kim` is `User:kim`, and
/// `Group:x` stays what it is. The user with the name `group:x` is written `User:group:x`.
#[must_use]
pub fn principal_from_input(text: &str) -> String {
    let text = text.trim();
    if looks_like_principal(text) {
        text.to_owned()
    } else {
        format!("{USER_PREFIX}{text}")
    }
}

fn looks_like_principal(text: &str) -> bool {
    text.split_once(':').is_some_and(|(kind, _)| {
        ["user", "group", "role"]
            .iter()
            .any(|principal_type| kind.eq_ignore_ascii_case(principal_type))
    })
}

fn mistake_in_user_name(name: &str) -> Option<PolicyMistake> {
    let as_principal =
        || looks_like_principal(name).then(|| PolicyMistake::PrincipalAsName(name.into()));
    mistake_in_client_name(name).or_else(as_principal)
}

/// Only a star at the end counts, because the subject of a certificate may be `CN=*.example.com`.
fn mistake_in_client_name(name: &str) -> Option<PolicyMistake> {
    check_surrounding_blanks(name).or_else(|| {
        name.ends_with('*')
            .then(|| PolicyMistake::LiteralStar(name.to_owned()))
    })
}

fn check_surrounding_blanks(name: &str) -> Option<PolicyMistake> {
    (name.trim() != name).then(|| PolicyMistake::Blanks(name.to_owned()))
}

impl Resource<'_> {
    /// Returns the ACL operations that the broker ever checks on this resource. An ACL for any
    /// other operation has no effect.
    ///
    /// Resources that Kafka lacks, such as MQTT topics, are pseudo-topics with a name prefix. A
    /// name without such a prefix gets all operations of topics.
    #[must_use]
    pub fn checked_actions(self) -> &'static [Action] {
        use Action::*;
        let has_prefix = |prefix| self.name.starts_with(prefix);
        match self.kind {
            // Nodes are known by their certificates, and there are no two-phase commits.
            ResourceKind::Cluster => &[
                Create,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceKind::TransactionalId => &[Write, Describe],
            ResourceKind::Topic if has_prefix(MQTT_ACL_PREFIX) => &[Read, Write],
            ResourceKind::Topic if has_prefix(NATS_ACL_PREFIX) => &[Read, Write, Alter],
            ResourceKind::Topic if has_prefix(AMQP_ACL_PREFIX) => &[Read, Write, Create],
            ResourceKind::Topic if has_prefix(NOTIFY_APP_ACL_PREFIX) => {
                &[Read, Write, Delete, Alter, Describe]
            }
            ResourceKind::Topic if has_prefix(SCHEMA_ACL_PREFIX) => {
                &[Read, Write, Delete, Describe, DescribeConfigs, AlterConfigs]
            }
            ResourceKind::Topic
                if has_prefix(PURGE_ACL_PREFIX) || has_prefix(COPIES_ACL_PREFIX) =>
            {
                &[Read]
            }
            ResourceKind::Topic if self.name == MANAGEMENT_ACL_TOPIC => &[Alter, Describe],
            ResourceKind::Topic if self.amqp_exchange().is_some() => {
                &[Read, Write, Create, Delete, Describe]
            }
            kind => kind.actions(),
        }
    }

    /// Whether a request can be about a resource with this name. A topic resource is either a valid
    /// Kafka topic, or a pseudo-topic whose name prefix makes it stand for something else, such as
    /// an MQTT filter or an AMQP exchange.
    #[must_use]
    pub fn can_exist(self) -> bool {
        let name = self.name;
        match self.kind {
            ResourceKind::User => name.starts_with(USER_PREFIX),
            ResourceKind::Topic => {
                if let Some(rest) = name.strip_prefix(AMQP_ACL_PREFIX) {
                    return rest
                        .split_once('/')
                        .is_some_and(|(vhost, _)| is_escaped_vhost(vhost));
                }
                if let Some(topic) = name
                    .strip_prefix(PURGE_ACL_PREFIX)
                    .or(name.strip_prefix(COPIES_ACL_PREFIX))
                {
                    return is_valid_topic_name(topic);
                }
                [
                    MQTT_ACL_PREFIX,
                    NATS_ACL_PREFIX,
                    NOTIFY_APP_ACL_PREFIX,
                    SCHEMA_ACL_PREFIX,
                ]
                .iter()
                .any(|prefix| name.starts_with(prefix))
                    || name == MANAGEMENT_ACL_TOPIC
                    || self
                        .amqp_exchange()
                        .is_some_and(|(vhost, _)| is_escaped_vhost(vhost))
                    || is_valid_topic_name(name)
            }
            _ => true,
        }
    }

    /// Whether some valid resource name begins with this name, so that a prefixed ACL on it can
    /// match anything.
    fn is_possible_prefix(self) -> bool {
        let is_valid_with_suffix = |suffix: &str| {
            Resource {
                kind: self.kind,
                name: &format!("{}{suffix}", self.name),
            }
            .can_exist()
        };
        let kind_prefixes: &[&str] = match self.kind {
            ResourceKind::User => &[USER_PREFIX],
            _ => &[
                NOTIFY_APP_ACL_PREFIX,
                SCHEMA_ACL_PREFIX,
                PURGE_ACL_PREFIX,
                COPIES_ACL_PREFIX,
            ],
        };
        // An AMQP exchange is named `@VHOST/NAME`. The prefix may end inside a `-XX` escape of the
        // virtual host.
        let ends_inside_vhost =
            self.name.starts_with('@') && ["/", "0/", "00/"].into_iter().any(is_valid_with_suffix);

        // The name may be valid as it is, or with one more letter.
        ["", "a"].into_iter().any(is_valid_with_suffix)
            || ends_inside_vhost
            // Or it may be the beginning of a reserved prefix.
            || kind_prefixes.iter().any(|prefix| prefix.starts_with(self.name))
    }
}

fn is_valid_topic_name(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !matches!(name, "" | "." | "..") && name.len() <= TOPIC_BYTES_MAX && name.bytes().all(is_legal)
}

/// Whether a virtual host is written as ACLs need it: each byte other than a letter, a digit or a
/// dot is `-` and two hexadecimal digits.
fn is_escaped_vhost(vhost: &str) -> bool {
    let is_plain = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
    };
    let is_hex = |code: &str| {
        code.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'))
    };
    let mut parts = vhost.split('-');
    parts.next().is_some_and(is_plain)
        && parts.all(|part| part.get(..2).is_some_and(is_hex) && is_plain(part))
}

impl Acl {
    /// Finds a likely mistake in this ACL, such as a name or host that can never match.
    /// `super_users` are the principals in `super.users`, to whom no denial applies.
    #[must_use]
    pub fn find_mistake(&self, super_users: &[String]) -> Option<PolicyMistake> {
        let is_unspecified = self
            .host
            .parse()
            .is_ok_and(|host: IpAddr| host.is_unspecified());
        let denies_super_user = !self.allows && super_users.contains(&self.principal);
        let mistakes = [
            self.mistake_in_name(),
            self.mistake_in_action(),
            is_unspecified.then(|| PolicyMistake::UnspecifiedHost(self.host.clone())),
            denies_super_user.then(|| PolicyMistake::SuperUser(self.principal.clone())),
            PolicyMistake::in_principal(&self.principal),
        ];

        // Prefer a mistake that makes the ACL match nothing over one that is only an odd name.
        mistakes
            .into_iter()
            .flatten()
            .min_by_key(|mistake| !mistake.matches_nothing())
    }

    /// Finds a likely mistake in the ACL's resource name, such as a wildcard character that would
    /// be taken literally. The name may be an MQTT filter, a NATS subject or an AMQP regex, which
    /// have different wildcards.
    fn mistake_in_name(&self) -> Option<PolicyMistake> {
        let resource = Resource {
            kind: self.kind,
            name: &self.name,
        };
        if self.name == WILDCARD && !self.is_prefix {
            return None;
        }

        // In NATS subjects and AMQP regexes, `*` has a meaning. Elsewhere, it is probably a
        // wildcard that will not work.
        let has_literal_star = match resource.mqtt_filter() {
            Some(filter) => filter.ends_with('*'),
            // The topic name of an AMQP queue has `*` in an escaped form.
            None if self.name.starts_with(ESCAPED_QUEUE_PREFIX) => self.name.contains(ESCAPED_STAR),
            None => {
                self.name.contains('*')
                    && self.nats_filter().is_none()
                    && self.amqp_pattern().is_none()
            }
        };
        let is_possible = if self.is_prefix {
            resource.is_possible_prefix()
        } else {
            resource.can_exist()
        };
        let has_mqtt_prefix = resource.mqtt_filter().is_some_and(|filter| {
            ["$share/", "$queue/", "$delayed/"]
                .iter()
                .any(|prefix| filter.starts_with(prefix))
        });

        if has_literal_star {
            Some(PolicyMistake::LiteralStar(self.name.clone()))
        } else if self
            .nats_filter()
            .is_some_and(|filter| filter.split('.').any(|token| token == "#"))
        {
            Some(PolicyMistake::LiteralHash(self.name.clone()))
        } else if !is_possible {
            Some(PolicyMistake::ImpossibleName(self.name.clone()))
        } else if has_mqtt_prefix {
            Some(PolicyMistake::MqttPrefix)
        } else if self.amqp_pattern().is_some() {
            // Blanks may be deliberate in a regular expression.
            None
        } else {
            check_surrounding_blanks(&self.name)
        }
    }

    /// Reports an ACL that has no effect, because the broker never checks its operation on its
    /// resource, or ignores its permission type there.
    fn mistake_in_action(&self) -> Option<PolicyMistake> {
        let checked = Resource {
            kind: self.kind,
            name: &self.name,
        }
        .checked_actions();
        if !checked.iter().any(|action| self.covers_action(*action)) {
            return Some(PolicyMistake::UncheckedAction {
                action: self.action,
                checked,
            });
        }

        // The pseudo-topic `@purge:TOPIC` counts only in a deny ACL, and `@copies:TOPIC` only in an
        // allow ACL.
        let ignored_prefix = if self.allows {
            PURGE_ACL_PREFIX
        } else {
            COPIES_ACL_PREFIX
        };
        let is_ignored = self.kind == ResourceKind::Topic && self.name.starts_with(ignored_prefix);
        is_ignored.then_some(PolicyMistake::WrongEffect)
    }
}

impl QuotaEntity {
    /// Finds a likely mistake in the names of this quota entity, such as `*` used as if it were a
    /// wildcard.
    #[must_use]
    pub fn find_mistake(&self) -> Option<PolicyMistake> {
        self.parts().find_map(|(kind, name)| match name? {
            name @ (WILDCARD | DEFAULT_ENTITY) => {
                Some(PolicyMistake::LiteralDefault(name.to_owned()))
            }
            name if kind == "user" => mistake_in_user_name(name),
            name if name
                .parse()
                .is_ok_and(|address: IpAddr| address.is_unspecified()) =>
            {
                Some(PolicyMistake::UnspecifiedHost(name.to_owned()))
            }
            name => mistake_in_client_name(name),
        })
    }

    /// Normalizes the names of a quota entity that a person typed: `*` and `<default>` become the
    /// default entity, and surrounding blanks and `User:` are removed.
    #[must_use]
    pub fn normalized(&self) -> QuotaEntity {
        let parts = self.parts().map(|(kind, name)| {
            let name = name.map(str::trim).map(|name| match kind {
                "user" => name.strip_prefix(USER_PREFIX).unwrap_or(name),
                _ => name,
            });
            (
                kind,
                name.filter(|name| !matches!(*name, WILDCARD | DEFAULT_ENTITY)),
            )
        });
        QuotaEntity::from_parts(parts).unwrap_or_default()
    }

    /// Normalizes the names of a quota entity that a person typed. Fails with a message for that
    /// person if a quota for it would not match the intended clients.
    pub fn normalize_and_check(&self) -> Result<QuotaEntity, String> {
        let entity = self.normalized();
        // `User:user:7` looks like a doubled prefix. But an operator who wrote the first one really
        // means the user `user:7`.
        let user = self.user.as_ref().and_then(EntityName::text);
        let has_user_prefix = user.is_some_and(|name| name.starts_with(USER_PREFIX));
        match entity.find_mistake() {
            None => Ok(entity),
            Some(PolicyMistake::PrincipalAsName(_)) if has_user_prefix => Ok(entity),
            Some(mistake) => Err(format!("The quota of {entity} would not work: {mistake}.")),
        }
    }
}

#[cfg(test)]
mod tests;
