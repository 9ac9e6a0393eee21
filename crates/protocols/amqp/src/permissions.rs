//! Decides what a user may do with a queue or an exchange, for requests and for `walser acl test`.
//!
//! An ACL on the topic of a queue, or on the resource of an exchange, decides first. Without one,
//! an ACL with a pattern can allow the action, as a permission of RabbitMQ does. A pattern never
//! applies to a topic that is used by anything but its queue.

use std::net::IpAddr;

use broker::access::{AMQP, Acl, Action, PURGES, Resource};
use broker::security::Decision;
use broker::topology::DEFAULT_HOST;
use gateway::Gateway;
use insight::permission::{PermissionQuery, Verdict};

use crate::naming::{DEFAULT_EXCHANGE, escaped_host, exchange_resource, topic_of};

/// A queue or an exchange, as ACLs see it.
pub(crate) struct Protected<'a> {
    escaped_host: String,
    /// The name that patterns are tried on.
    matched: &'a str,
    /// Its name in ordinary ACLs.
    pub(crate) resource: String,
}

impl<'a> Protected<'a> {
    pub(crate) fn queue(host: &str, name: &'a str) -> Protected<'a> {
        Protected {
            escaped_host: escaped_host(host),
            matched: name,
            resource: topic_of(host, name),
        }
    }

    /// A queue that is reached through the default exchange. For patterns, that exchange counts.
    pub(crate) fn queue_as_destination(host: &str, name: &'a str) -> Protected<'a> {
        Protected { matched: DEFAULT_EXCHANGE, ..Protected::queue(host, name) }
    }

    pub(crate) fn exchange(host: &str, name: &'a str) -> Protected<'a> {
        let matched = if name.is_empty() { DEFAULT_EXCHANGE } else { name };
        let resource = exchange_resource(host, name);
        Protected { escaped_host: escaped_host(host), matched, resource }
    }
}

/// The permissions of one user at one address.
#[derive(Clone, Copy)]
pub(crate) struct Permissions<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) who: (&'a str, IpAddr),
}

impl Permissions<'_> {
    /// Decides about a request on a queue or an exchange.
    pub(crate) fn decide(self, action: Action, target: &Protected<'_>) -> Decision {
        let direct = self.by_acls(action, &target.resource);
        if direct.is_allowed() {
            return direct;
        }

        let (principal, address) = self.who;
        let resource = Resource::topic(&target.resource);
        let as_creator = match action {
            Action::Create => self.gateway.guard().explain(principal, address, action, resource),
            // A declaration would reveal as much as a passive one.
            Action::Describe => self.by_acls(Action::Create, &target.resource),
            _ => Decision::NoRule,
        };
        if as_creator.is_allowed() {
            return as_creator;
        }
        self.pattern_for(action, target).map_or(direct, Decision::Rule)
    }

    /// What the ordinary ACLs on a resource say.
    pub(crate) fn by_acls(self, action: Action, resource: &str) -> Decision {
        self.gateway.guard().explain_acls(self.who, action, Resource::topic(resource))
    }

    /// Whether an ACL on a resource explicitly denies the action.
    pub(crate) fn is_denied(self, action: Action, resource: &str) -> bool {
        matches!(self.by_acls(action, resource), Decision::Rule(rule) if !rule.allows)
    }

    /// The ACL with a pattern that allows an action. None does if the resource is denied, or
    /// belongs to another protocol.
    pub(crate) fn pattern_for(self, action: Action, target: &Protected<'_>) -> Option<Acl> {
        let policy = self.gateway.guard().policy();
        let acl =
            policy.acls().allowing_amqp(self.who, action, &target.escaped_host, target.matched)?;
        let is_barred =
            self.is_denied(action, &target.resource) || is_foreign(self.gateway, &target.resource);
        (!is_barred).then(|| acl.clone())
    }

    /// Whether the user may connect to a virtual host. As in RabbitMQ, a user who has only ACLs
    /// with patterns needs one for that virtual host. Users with other ACLs may enter any.
    pub(crate) fn may_enter(self, host: &str) -> bool {
        let policy = self.gateway.guard().policy();
        let (principal, _) = self.who;
        let is_other = |acl: &Acl| {
            acl.allows
                && acl.amqp().is_none()
                && acl.names().or(acl.subjects()).is_none()
                && (acl.principal == principal || acl.principal == "User:*")
                && matches!(acl.action, Action::All | Action::Read | Action::Write | Action::Create)
        };

        policy.acls().amqp_of(principal).next().is_none()
            || self.pattern_for(Action::Describe, &Protected::exchange(host, "")).is_some()
            || self.gateway.config().security.super_users.iter().any(|user| user == principal)
            || self.gateway.guard().is_open()
            || policy.acls().iter().any(is_other)
    }

    /// The ACL that denies purging the queue on a topic. Without one, reading includes purging, as
    /// in RabbitMQ.
    pub(crate) fn purge_denial(self, topic: &str) -> Option<Acl> {
        match self.by_acls(Action::Read, &format!("{PURGES}{topic}")) {
            Decision::Rule(rule) if !rule.allows && rule.name.starts_with(PURGES) => Some(rule),
            _ => None,
        }
    }

    /// Follows a request from the opening of its connection to its queue or exchange.
    fn test(self, action: Action, host: &str, target: &Protected<'_>) -> Verdict {
        if !self.may_enter(host) {
            return Verdict::refused(format!(
                "the user has no pattern for the virtual host {host}"
            ));
        }
        self.decide(action, target).into()
    }

    fn test_queue(self, action: Action, host: &str, name: &str) -> Verdict {
        let mut verdict = self.test(action, host, &Protected::queue(host, name));
        let image = self.gateway.image();
        let queue = image.topology().queue(host, name);
        let is_exclusive = queue.is_some_and(|queue| queue.declared.owner.is_some());
        if verdict.allowed && is_exclusive {
            verdict = Decision::ExclusiveQueue.into();
        }
        if action != Action::Write {
            return verdict;
        }

        // Publishing and binding both need `write`, but only the second is a use of the queue.
        let mut sending = self.test(action, host, &Protected::queue_as_destination(host, name));
        if sending.allowed != verdict.allowed {
            let may = if verdict.allowed { "may" } else { "may not" };
            sending.reason +=
                &format!("; that is for publishing, and the user {may} bind the queue");
        }
        sending
    }
}

/// Whether a topic has, or will have, the records of another protocol.
pub(crate) fn is_foreign(gateway: &Gateway, topic: &str) -> bool {
    let image = gateway.image();
    let is_queue = |id| image.topology().queue_of(id).is_some_and(|queue| queue.owns_topic);
    image.topic(topic).is_some_and(|found| !is_queue(found.id))
        || gateway.config().mqtt.rules().any(|rule| *rule.topic == *topic)
}

/// Answers a permission check about a queue, an exchange or a purge. `None` for other resources.
pub(crate) fn test(gateway: &Gateway, query: &PermissionQuery) -> Option<Verdict> {
    let permissions = Permissions { gateway, who: query.who() };
    let image = gateway.image();
    let topology = image.topology();

    if let Some(topic) = query.topic_after(PURGES) {
        let queue = image.topic(topic).and_then(|topic| topology.queue_of(topic.id));
        let name = queue.map(|queue| &queue.declared.name);
        let (host, name) = name.map_or((DEFAULT_HOST, topic), |name| (&name.host, &name.local));
        let reading = permissions.test_queue(Action::Read, host, name);
        let denial = permissions.purge_denial(topic).filter(|_| reading.allowed);
        return Some(denial.map_or(reading, |rule| Decision::Rule(rule).into()));
    }

    if let Some((escaped, name)) = query.resource().exchange() {
        let host = unescaped_host(escaped);
        return Some(permissions.test(query.action, &host, &Protected::exchange(&host, name)));
    }

    let (host, name) = query.topic_after(AMQP)?.split_once('/')?;
    let host = if host.is_empty() { DEFAULT_HOST } else { host };
    if topology.queue(host, name).is_none() && topology.exchange(host, name).is_some() {
        return Some(permissions.test(query.action, host, &Protected::exchange(host, name)));
    }
    Some(permissions.test_queue(query.action, host, name))
}

/// The inverse of [`escaped_host`].
fn unescaped_host(escaped: &str) -> String {
    if escaped.is_empty() {
        return DEFAULT_HOST.to_owned();
    }

    let mut parts = escaped.split('-');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (code, plain) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(code, 16).ok());
        bytes.extend(plain.bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
