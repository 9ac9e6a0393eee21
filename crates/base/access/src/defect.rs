//! Finds ACLs and quotas that do not do what they seem to do.
//!
//! Kafka's API stores such entries, as Kafka does, and earlier releases stored them too. A stored
//! entry always keeps its literal meaning. Every other way in asks here, and refuses the entry.

use std::net::IpAddr;

use crate::acl::{Acl, WILDCARD};
use crate::quota::{Entity, Name};
use crate::resource::{
    AMQP, APPS, Action, COPIES, MANAGEMENT, NAMES, PURGES, Resource, ResourceKind, SCHEMAS,
    SUBJECTS,
};

/// Kafka's tools show the default entity of a quota under this name.
pub const DEFAULT_ENTITY: &str = "<default>";

const USER: &str = "User:";
/// The topic of a queue begins like this if the queue's name is no valid name for a topic.
const ESCAPED_QUEUE: &str = "_amqp-";
const ESCAPED_STAR: &str = "-2A";
/// As in Kafka.
const TOPIC_BYTES_MAX: usize = 249;

/// Why an ACL or a quota misses what it seems to be about.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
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
    #[error("no request needs '{}' on it; its actions are {}", .action.name(), list(.checked))]
    UncheckedAction {
        /// The action of the ACL.
        action: Action,
        /// The actions that requests need.
        checked: &'static [Action],
    },
    /// The resource has a meaning only in ACLs with the other effect.
    #[error("{PURGES} counts only in a deny ACL, and {COPIES} only in an allow ACL")]
    WrongEffect,
    /// No client connects from this address.
    #[error("no client has the address {0}; write * for all addresses")]
    UnspecifiedHost(String),
    /// The ACL denies a super user something.
    #[error("{0} is in super.users, so no denial applies to it")]
    SuperUser(String),
}

fn list(actions: &[Action]) -> String {
    Vec::from_iter(actions.iter().map(|action| action.name())).join(", ")
}

impl Defect {
    /// Whether the entry matches no request at all. Otherwise it matches an odd but legal name.
    #[must_use]
    pub fn matches_nothing(&self) -> bool {
        !matches!(
            self,
            Defect::PrincipalAsName(_)
                | Defect::LiteralStar(_)
                | Defect::LiteralHash(_)
                | Defect::Blanks(_)
                | Defect::LiteralDefault(_)
        )
    }

    /// What to tell a person who wants to save an ACL with this defect. `None` if they may.
    #[must_use]
    pub fn refusal_of(&self, acl: &Acl) -> Option<String> {
        // An operator who writes `User:user:7` means that name.
        let is_deliberate = matches!(self, Defect::PrincipalAsName(_));
        (!is_deliberate).then(|| format!("The ACL '{acl}' would not work: {self}."))
    }

    /// Why no client can be this principal, or why it is probably not the one that was meant.
    #[must_use]
    pub fn of_principal(principal: &str) -> Option<Defect> {
        let Some(name) = principal.strip_prefix(USER).filter(|name| !name.is_empty()) else {
            return Some(Defect::NotAUser(principal.to_owned()));
        };
        if name == WILDCARD { None } else { defect_of_user(name) }
    }
}

/// The principal that a person means by a user's name or a principal: `kim` is `User:kim`, and
/// `Group:x` stays what it is. The user with the name `group:x` is written `User:group:x`.
#[must_use]
pub fn typed_principal(text: &str) -> String {
    let text = text.trim();
    if looks_like_principal(text) { text.to_owned() } else { format!("{USER}{text}") }
}

fn looks_like_principal(text: &str) -> bool {
    text.split_once(':').is_some_and(|(kind, _)| {
        ["user", "group", "role"].iter().any(|known| kind.eq_ignore_ascii_case(known))
    })
}

fn defect_of_user(name: &str) -> Option<Defect> {
    let as_principal = || looks_like_principal(name).then(|| Defect::PrincipalAsName(name.into()));
    defect_of_client(name).or_else(as_principal)
}

/// Only a star at the end counts, because the subject of a certificate may be `CN=*.example.com`.
fn defect_of_client(name: &str) -> Option<Defect> {
    blanks(name).or_else(|| name.ends_with('*').then(|| Defect::LiteralStar(name.to_owned())))
}

fn blanks(name: &str) -> Option<Defect> {
    (name.trim() != name).then(|| Defect::Blanks(name.to_owned()))
}

impl Resource<'_> {
    /// The actions that requests need on this resource. For a prefix that ends before it shows
    /// what kind of resource it is about, these are all actions of topics.
    #[must_use]
    pub fn checked_actions(self) -> &'static [Action] {
        use Action::*;
        let begins = |prefix| self.name.starts_with(prefix);
        match self.kind {
            // Nodes are known by their certificates, and there are no two-phase commits.
            ResourceKind::Cluster => {
                &[Create, Alter, Describe, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            ResourceKind::TransactionalId => &[Write, Describe],
            ResourceKind::Topic if begins(NAMES) => &[Read, Write],
            ResourceKind::Topic if begins(SUBJECTS) => &[Read, Write, Alter],
            ResourceKind::Topic if begins(AMQP) => &[Read, Write, Create],
            ResourceKind::Topic if begins(APPS) => &[Read, Write, Delete, Alter, Describe],
            ResourceKind::Topic if begins(SCHEMAS) => {
                &[Read, Write, Delete, Describe, DescribeConfigs, AlterConfigs]
            }
            ResourceKind::Topic if begins(PURGES) || begins(COPIES) => &[Read],
            ResourceKind::Topic if self.name == MANAGEMENT => &[Alter, Describe],
            ResourceKind::Topic if self.exchange().is_some() => {
                &[Read, Write, Create, Delete, Describe]
            }
            kind => kind.actions(),
        }
    }

    /// Whether a request can be about a resource with this name.
    #[must_use]
    pub fn can_exist(self) -> bool {
        let name = self.name;
        match self.kind {
            ResourceKind::User => name.starts_with(USER),
            ResourceKind::Topic => {
                if let Some(rest) = name.strip_prefix(AMQP) {
                    return rest.split_once('/').is_some_and(|(host, _)| is_escaped(host));
                }
                if let Some(topic) = name.strip_prefix(PURGES).or(name.strip_prefix(COPIES)) {
                    return is_topic(topic);
                }
                [NAMES, SUBJECTS, APPS, SCHEMAS].iter().any(|family| name.starts_with(family))
                    || name == MANAGEMENT
                    || self.exchange().is_some_and(|(host, _)| is_escaped(host))
                    || is_topic(name)
            }
            _ => true,
        }
    }

    /// Whether the name of a resource can begin with this name.
    fn can_begin_name(self) -> bool {
        let completes = |ending: &str| {
            Resource { kind: self.kind, name: &format!("{}{ending}", self.name) }.can_exist()
        };
        let families: &[&str] = match self.kind {
            ResourceKind::User => &[USER],
            _ => &[APPS, SCHEMAS, PURGES, COPIES],
        };
        let ends_inside_host =
            self.name.starts_with('@') && ["/", "0/", "00/"].into_iter().any(completes);

        ["", "a"].into_iter().any(completes)
            || ends_inside_host
            || families.iter().any(|family| family.starts_with(self.name))
    }
}

fn is_topic(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !matches!(name, "" | "." | "..") && name.len() <= TOPIC_BYTES_MAX && name.bytes().all(is_legal)
}

/// Whether a virtual host is written as ACLs need it: each byte other than a letter, a digit or a
/// dot is `-` and two hexadecimal digits.
fn is_escaped(host: &str) -> bool {
    let is_plain =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
    let is_code = |code: &str| code.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
    let mut parts = host.split('-');
    parts.next().is_some_and(is_plain)
        && parts.all(|part| part.get(..2).is_some_and(is_code) && is_plain(part))
}

impl Acl {
    /// Why this ACL misses what it seems to be about, in a cluster with these `super.users`.
    #[must_use]
    pub fn defect(&self, super_users: &[String]) -> Option<Defect> {
        let is_unspecified = self.host.parse().is_ok_and(|host: IpAddr| host.is_unspecified());
        let denies_super_user = !self.allows && super_users.contains(&self.principal);
        let defects = [
            self.defect_of_name(),
            self.defect_of_action(),
            is_unspecified.then(|| Defect::UnspecifiedHost(self.host.clone())),
            denies_super_user.then(|| Defect::SuperUser(self.principal.clone())),
            Defect::of_principal(&self.principal),
        ];

        // An odd name must not hide that the ACL matches nothing.
        defects.into_iter().flatten().min_by_key(|defect| !defect.matches_nothing())
    }

    fn defect_of_name(&self) -> Option<Defect> {
        let resource = Resource { kind: self.kind, name: &self.name };
        if self.name == WILDCARD && !self.is_prefix {
            return None;
        }

        let has_literal_star = match resource.names() {
            Some(filter) => filter.ends_with('*'),
            None if self.name.starts_with(ESCAPED_QUEUE) => self.name.contains(ESCAPED_STAR),
            None => self.name.contains('*') && self.subjects().is_none() && self.amqp().is_none(),
        };
        let is_possible =
            if self.is_prefix { resource.can_begin_name() } else { resource.can_exist() };
        let has_mqtt_prefix = resource.names().is_some_and(|filter| {
            ["$share/", "$queue/", "$delayed/"].iter().any(|prefix| filter.starts_with(prefix))
        });

        if has_literal_star {
            Some(Defect::LiteralStar(self.name.clone()))
        } else if self.subjects().is_some_and(|filter| filter.split('.').any(|it| it == "#")) {
            Some(Defect::LiteralHash(self.name.clone()))
        } else if !is_possible {
            Some(Defect::ImpossibleName(self.name.clone()))
        } else if has_mqtt_prefix {
            Some(Defect::MqttPrefix)
        } else if self.amqp().is_some() {
            None
        } else {
            blanks(&self.name)
        }
    }

    fn defect_of_action(&self) -> Option<Defect> {
        let checked = Resource { kind: self.kind, name: &self.name }.checked_actions();
        if !checked.iter().any(|action| self.has_action(*action)) {
            return Some(Defect::UncheckedAction { action: self.action, checked });
        }

        let ignored = if self.allows { PURGES } else { COPIES };
        let is_ignored = self.kind == ResourceKind::Topic && self.name.starts_with(ignored);
        is_ignored.then_some(Defect::WrongEffect)
    }
}

impl Entity {
    /// Why a quota for this entity misses the clients that it seems to be for.
    #[must_use]
    pub fn defect(&self) -> Option<Defect> {
        self.parts().find_map(|(kind, name)| match name? {
            name @ (WILDCARD | DEFAULT_ENTITY) => Some(Defect::LiteralDefault(name.to_owned())),
            name if kind == "user" => defect_of_user(name),
            name if name.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) => {
                Some(Defect::UnspecifiedHost(name.to_owned()))
            }
            name => defect_of_client(name),
        })
    }

    /// The entity that a person means by these names: `*` and `<default>` are the default, and
    /// neither blanks nor `User:` are part of a name.
    #[must_use]
    pub fn as_meant(&self) -> Entity {
        let parts = self.parts().map(|(kind, name)| {
            let name = name.map(str::trim).map(|name| match kind {
                "user" => name.strip_prefix(USER).unwrap_or(name),
                _ => name,
            });
            (kind, name.filter(|name| !matches!(*name, WILDCARD | DEFAULT_ENTITY)))
        });
        Entity::from_parts(parts).unwrap_or_default()
    }

    /// The entity that a person means by these names, or the reason not to save a quota for it.
    pub fn to_effective(&self) -> Result<Entity, String> {
        let meant = self.as_meant();
        // An operator who writes `User:user:7` means that name.
        let user = self.user.as_ref().and_then(Name::text);
        let is_spelled_out = user.is_some_and(|name| name.starts_with(USER));
        match meant.defect() {
            None => Ok(meant),
            Some(Defect::PrincipalAsName(_)) if is_spelled_out => Ok(meant),
            Some(defect) => Err(format!("The quota of {meant} would not work: {defect}.")),
        }
    }
}

#[cfg(test)]
mod tests;
