//! Decides what a user may do with a queue or an exchange, for requests and for `walser acl test`.
//!
//! An ACL on the topic of a queue, or on the resource of an exchange, decides first. Without one,
//! an ACL with a pattern can allow the action, as a permission of RabbitMQ does. A pattern never
//! applies to a topic that is used by anything but its queue.

use std::net::IpAddr;

use broker::access::{AMQP_ACL_PREFIX, Acl, Action, PURGE_ACL_PREFIX, Resource};
use broker::security::AccessDecision;
use broker::topology::DEFAULT_HOST;
use gateway::Gateway;
use insight::permission::{PermissionDecision, PermissionQuery};

use crate::naming::{DEFAULT_EXCHANGE_ALIAS, escaped_host, exchange_resource, queue_topic_name};

/// A queue or an exchange, as ACLs see it.
pub(crate) struct AclTarget<'a> {
    escaped_vhost: String,
    /// The name that patterns are tried on.
    pattern_subject: &'a str,
    /// Its name in ordinary ACLs.
    pub(crate) resource: String,
}

impl<'a> AclTarget<'a> {
    pub(crate) fn queue(vhost: &str, name: &'a str) -> AclTarget<'a> {
        AclTarget {
            escaped_vhost: escaped_host(vhost),
            pattern_subject: name,
            resource: queue_topic_name(vhost, name),
        }
    }

    /// A queue that is reached through the default exchange. RabbitMQ's permission patterns are
    /// then matched against the name of that exchange.
    pub(crate) fn queue_as_destination(vhost: &str, name: &'a str) -> AclTarget<'a> {
        AclTarget {
            pattern_subject: DEFAULT_EXCHANGE_ALIAS,
            ..AclTarget::queue(vhost, name)
        }
    }

    pub(crate) fn exchange(vhost: &str, name: &'a str) -> AclTarget<'a> {
        let pattern_subject = if name.is_empty() {
            DEFAULT_EXCHANGE_ALIAS
        } else {
            name
        };
        let resource = exchange_resource(vhost, name);
        AclTarget {
            escaped_vhost: escaped_host(vhost),
            pattern_subject,
            resource,
        }
    }
}

/// The permissions of one user at one address.
#[derive(Clone, Copy)]
pub(crate) struct Permissions<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) principal_and_address: (&'a str, IpAddr),
}

impl Permissions<'_> {
    /// Decides whether the user may perform an action on a queue or an exchange.
    ///
    /// An ordinary ACL that allows it comes first. Then the permission to create counts, which also
    /// implies describing. Last comes an ACL with a regular expression, which represents a RabbitMQ
    /// permission.
    pub(crate) fn decide(self, action: Action, target: &AclTarget<'_>) -> AccessDecision {
        let acl_decision = self.decide_by_acls(action, &target.resource);
        if acl_decision.is_allowed() {
            return acl_decision;
        }

        let (principal, address) = self.principal_and_address;
        let resource = Resource::topic(&target.resource);
        let creator_decision = match action {
            Action::Create => self
                .gateway
                .guard()
                .explain(principal, address, action, resource),
            // A declaration would reveal as much as a passive one.
            Action::Describe => self.decide_by_acls(Action::Create, &target.resource),
            _ => AccessDecision::NoAllowingAcl,
        };
        if creator_decision.is_allowed() {
            return creator_decision;
        }
        self.allowing_pattern_acl(action, target)
            .map_or(acl_decision, AccessDecision::Acl)
    }

    /// Returns what the ordinary ACLs on a resource say.
    pub(crate) fn decide_by_acls(self, action: Action, resource: &str) -> AccessDecision {
        self.gateway.guard().explain_acls(
            self.principal_and_address,
            action,
            Resource::topic(resource),
        )
    }

    /// Whether an ACL on a resource explicitly denies the action.
    pub(crate) fn is_denied(self, action: Action, resource: &str) -> bool {
        matches!(self.decide_by_acls(action, resource), AccessDecision::Acl(acl) if !acl.allows)
    }

    /// Returns the ACL with a regular expression (a RabbitMQ permission) that allows an action on a
    /// queue or an exchange. `None` also if an ordinary ACL denies the action, or if the topic
    /// belongs to another protocol.
    pub(crate) fn allowing_pattern_acl(
        self,
        action: Action,
        target: &AclTarget<'_>,
    ) -> Option<Acl> {
        let policy = self.gateway.guard().policy();
        let acl = policy.acls().find_amqp_allow(
            self.principal_and_address,
            action,
            &target.escaped_vhost,
            target.pattern_subject,
        )?;
        let is_barred = self.is_denied(action, &target.resource)
            || is_other_protocol_topic(self.gateway, &target.resource);
        (!is_barred).then(|| acl.clone())
    }

    /// Whether the user may connect to a virtual host. As in RabbitMQ, a user whose ACLs are all
    /// RabbitMQ permissions (regular expressions) needs one for that virtual host. Users with
    /// ordinary ACLs may enter any.
    pub(crate) fn can_access_vhost(self, vhost: &str) -> bool {
        let policy = self.gateway.guard().policy();
        let (principal, _) = self.principal_and_address;
        let is_ordinary_allow = |acl: &Acl| {
            acl.allows
                && acl.amqp_pattern().is_none()
                && acl.mqtt_filter().or(acl.nats_filter()).is_none()
                && matches!(
                    acl.action,
                    Action::All | Action::Read | Action::Write | Action::Create
                )
        };

        // The default exchange, whose name is empty, stands for its virtual host.
        policy.acls().amqp_acls_of(principal).next().is_none()
            || self
                .allowing_pattern_acl(Action::Describe, &AclTarget::exchange(vhost, ""))
                .is_some()
            || self
                .gateway
                .config()
                .security
                .super_users
                .iter()
                .any(|user| user == principal)
            || self.gateway.guard().is_auth_disabled()
            || policy.acls().applying_to(principal).any(is_ordinary_allow)
    }

    /// The ACL that denies purging the queue on a topic. Without one, reading includes purging, as
    /// in RabbitMQ.
    pub(crate) fn purge_deny_acl(self, topic: &str) -> Option<Acl> {
        match self.decide_by_acls(Action::Read, &format!("{PURGE_ACL_PREFIX}{topic}")) {
            AccessDecision::Acl(acl) if !acl.allows && acl.name.starts_with(PURGE_ACL_PREFIX) => {
                Some(acl)
            }
            _ => None,
        }
    }

    /// Explains for `walser acl test` whether a request would be allowed: first the connection to
    /// the virtual host, then the action on the queue or exchange.
    fn explain_access(
        self,
        action: Action,
        vhost: &str,
        target: &AclTarget<'_>,
    ) -> PermissionDecision {
        if !self.can_access_vhost(vhost) {
            return PermissionDecision::denied(format!(
                "the user has no pattern for the virtual host {vhost}"
            ));
        }
        self.decide(action, target).into()
    }

    /// Explains for `walser acl test` whether an action on a queue would be allowed. For `write`
    /// the verdict is about publishing, with a note if binding differs.
    fn explain_queue_access(self, action: Action, vhost: &str, name: &str) -> PermissionDecision {
        let mut verdict = self.explain_access(action, vhost, &AclTarget::queue(vhost, name));
        let image = self.gateway.image();
        let queue = image.topology().queue(vhost, name);
        let is_exclusive = queue.is_some_and(|queue| queue.declaration.owner.is_some());
        if verdict.allowed && is_exclusive {
            verdict = AccessDecision::ExclusiveQueue.into();
        }
        if action != Action::Write {
            return verdict;
        }

        // Publishing and binding both need `write`, but only the second is a use of the queue.
        let mut publish_verdict =
            self.explain_access(action, vhost, &AclTarget::queue_as_destination(vhost, name));
        if publish_verdict.allowed != verdict.allowed {
            let may = if verdict.allowed { "may" } else { "may not" };
            publish_verdict.reason +=
                &format!("; that is for publishing, and the user {may} bind the queue");
        }
        publish_verdict
    }
}

/// Whether a topic has, or will have, the records of another protocol than AMQP or STOMP.
pub(crate) fn is_other_protocol_topic(gateway: &Gateway, topic: &str) -> bool {
    let image = gateway.image();
    let is_owned_by_queue = |id| {
        image
            .topology()
            .queue_of(id)
            .is_some_and(|queue| queue.owns_topic)
    };
    image
        .topic(topic)
        .is_some_and(|topic_image| !is_owned_by_queue(topic_image.id))
        || gateway
            .config()
            .mqtt
            .mapping_rules()
            .any(|mapping| *mapping.topic == *topic)
}

/// Handles `walser acl test` for a queue, an exchange or the purge of a queue. `None` for other
/// resources.
pub(crate) fn explain_permission(
    gateway: &Gateway,
    query: &PermissionQuery,
) -> Option<PermissionDecision> {
    let permissions = Permissions {
        gateway,
        principal_and_address: query.principal_and_address(),
    };
    let image = gateway.image();
    let topology = image.topology();

    if let Some(topic) = query.strip_topic_prefix(PURGE_ACL_PREFIX) {
        let queue = image
            .topic(topic)
            .and_then(|topic| topology.queue_of(topic.id));
        let name = queue.map(|queue| &queue.declaration.name);
        let (vhost, name) = name.map_or((DEFAULT_HOST, topic), |name| (&name.host, &name.local));
        let read_verdict = permissions.explain_queue_access(Action::Read, vhost, name);
        let denial = permissions
            .purge_deny_acl(topic)
            .filter(|_| read_verdict.allowed);
        return Some(denial.map_or(read_verdict, |acl| AccessDecision::Acl(acl).into()));
    }

    if let Some((escaped_vhost, name)) = query.resource().amqp_exchange() {
        let vhost = unescape_vhost(escaped_vhost);
        return Some(permissions.explain_access(
            query.action,
            &vhost,
            &AclTarget::exchange(&vhost, name),
        ));
    }

    let (vhost, name) = query.strip_topic_prefix(AMQP_ACL_PREFIX)?.split_once('/')?;
    let vhost = if vhost.is_empty() {
        DEFAULT_HOST
    } else {
        vhost
    };
    if topology.queue(vhost, name).is_none() && topology.exchange(vhost, name).is_some() {
        return Some(permissions.explain_access(
            query.action,
            vhost,
            &AclTarget::exchange(vhost, name),
        ));
    }
    Some(permissions.explain_queue_access(query.action, vhost, name))
}

/// Decodes the name of a virtual host from its form in ACLs. There, `-` and two hex digits stand
/// for a byte, and the default virtual host is empty.
fn unescape_vhost(escaped: &str) -> String {
    if escaped.is_empty() {
        return DEFAULT_HOST.to_owned();
    }

    let mut parts = escaped.split('-');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (hex_digits, literal) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(hex_digits, 16).ok());
        bytes.extend(literal.bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
