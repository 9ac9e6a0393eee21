//! What a client may do with queues and exchanges.
//!
//! An ACL on the topic of a queue, or on the resource of an exchange, decides first. Without one, an ACL with a pattern can allow the
//! action, as a permission of RabbitMQ does. A pattern never applies to a topic that is used by anything but its queue.

use broker::access::{Acl, Action, PURGES, Resource};
use broker::security::Decision;
use broker::topology::{Name, Policy};
use fields::Value;
use gateway::{Kind, Result};

use super::connection::{GENERATED, HostConnection};
use crate::agent::AmqpAgent;
use crate::naming::{DEFAULT_EXCHANGE, escaped_host, exchange_resource, topic_of};

impl AmqpAgent {
    /// Whether an ACL on a resource explicitly denies the caller the action.
    fn is_denied(&self, action: Action, resource: &str) -> bool {
        let principal = self.caller().principal();
        let address = self.caller().address();
        let found =
            self.gateway().guard().explain(principal, address, action, Resource::topic(resource));
        matches!(found, Decision::Rule(rule) if !rule.allows)
    }

    /// Whether a topic has, or will have, the records of another protocol.
    pub(crate) fn is_foreign(&self, topic: &str) -> bool {
        let image = self.gateway().image();
        let is_queue = |id| image.topology().queue_of(id).is_some_and(|it| it.owns_topic);
        image.topic(topic).is_some_and(|it| !is_queue(it.id))
            || self.gateway().config().mqtt.rules().any(|it| *it.topic == *topic)
    }

    /// Whether an ACL with a pattern allows an action on the queue or the exchange `name`. `resource` is its name in ordinary ACLs: the
    /// pattern does not apply if that is denied, or belongs to another protocol.
    pub(crate) fn may_by_pattern(
        &self,
        action: Action,
        host: &str,
        name: &str,
        resource: &str,
    ) -> bool {
        let guard = self.gateway().guard();
        let caller = self.caller();
        let who = (caller.principal(), caller.address());
        guard.policy().acls().allowing_amqp(who, action, &escaped_host(host), name).is_some()
            && !guard.is_revoked(caller)
            && !self.is_denied(action, resource)
            && !self.is_foreign(resource)
    }

    /// Whether the caller may connect to a virtual host. As in RabbitMQ, a user who has only ACLs with patterns needs one for that virtual
    /// host. Users with other ACLs may enter any.
    pub(crate) fn may_enter(&self, host: &str) -> bool {
        let policy = self.gateway().guard().policy();
        let principal = self.caller().principal();
        let is_other = |it: &Acl| {
            it.allows
                && it.amqp().is_none()
                && it.names().or(it.subjects()).is_none()
                && (it.principal == principal || it.principal == "User:*")
                && matches!(it.action, Action::All | Action::Read | Action::Write | Action::Create)
        };

        policy.acls().amqp_of(principal).next().is_none()
            || self.may_by_pattern(Action::Describe, host, "", &exchange_resource(host, ""))
            || self.is_super_user(self.caller().name())
            || self.gateway().guard().is_open()
            || policy.acls().iter().any(is_other)
    }

    /// Fails if a policy would pass messages on to an exchange or a queue that the caller may not write.
    pub(crate) fn require_targets(&self, policy: &Policy) -> Result<()> {
        let host = &*policy.name.host;
        let image = self.gateway().image();
        let text = |key| policy.keys().get(key).and_then(Value::as_text);
        let letters = text("dead-letter-exchange").map(|it| (it, text("dead-letter-routing-key")));
        if let Some(key) = text("dead-letter-routing-key") {
            // The arguments of any queue can name the exchange, and they win over the policy.
            let all = image.topology().parameters().topic_permissions().map(|(of, _)| of);
            for of in
                all.filter(|of| *of.user == *self.caller().name() && *of.exchange.host == *host)
            {
                self.require_passing_on(&of.user, &of.exchange, Some(key))?;
            }
        }

        // With the default exchange as a queue's argument, the key names a queue.
        let named_queue = text("dead-letter-routing-key");
        let mut resources = Vec::from_iter(named_queue.map(|queue| topic_of(host, queue)));
        for target in letters.into_iter().chain(text("alternate-exchange").map(|it| (it, None))) {
            self.require_passing_on(self.caller().name(), &Name::new(host, target.0), target.1)?;
            match target {
                ("", Some(queue)) => resources.push(topic_of(host, queue)),
                ("", None) => {
                    let names = image.topology().queues().map(|it| &it.declared.name);
                    resources.extend(
                        names.filter(|it| *it.host == *host).map(|it| topic_of(host, &it.local)),
                    );
                }
                (exchange, _) => resources.push(exchange_resource(host, exchange)),
            }
        }
        let mut guarded =
            resources.iter().filter(|it| self.is_denied(Action::Write, it) || self.is_foreign(it));
        guarded.try_for_each(|it| self.require(Action::Write, Resource::topic(it)))
    }

    /// Whether an ACL on the resource, or one with a pattern, allows an action on a queue or an exchange.
    pub(crate) fn may_use(
        &self,
        action: Action,
        host: &str,
        name: &str,
        resource: fn(&str, &str) -> String,
    ) -> bool {
        self.gateway().guard().is_open() || {
            let resource = resource(host, name);
            self.may(action, Resource::topic(&resource))
                || self.may_by_pattern(action, host, name, &resource)
        }
    }
}

impl HostConnection {
    /// Fails unless the client may perform an action on the queue or the exchange `name`. `what` says which of the two it is, `matched` is
    /// the name that patterns are tried on, and `resource` gives its name in ACLs.
    fn require(
        &self,
        action: Action,
        what: &str,
        name: &str,
        matched: &str,
        resource: fn(&str, &str) -> String,
    ) -> Result<()> {
        let agent = self.agent();
        let caller = self.agent().caller();
        if agent.gateway().guard().is_open() {
            return Ok(());
        }

        let resource = resource(self.host(), name);
        let is_allowed = agent.may(action, Resource::topic(&resource))
            || (action == Action::Create && agent.may(action, Resource::CLUSTER))
            || (action == Action::Describe && agent.may(Action::Create, Resource::topic(&resource)))
            || agent.may_by_pattern(action, self.host(), matched, &resource)
            // This writes the refusal to the audit log.
            || agent.gateway().guard().allows(caller, action, Resource::topic(&resource));

        let verb = match action {
            Action::Read => "read",
            Action::Write => "write",
            _ => "configure",
        };
        let is_inherited = !is_allowed
            && what == "queue"
            && action == Action::Read
            && self.has_denied_dead_letters(name);
        let cause = if is_inherited {
            ", which has dead letters of a queue that the user is denied"
        } else {
            ""
        };
        let user = caller.name();
        let action = action.name();
        Kind::Denied.unless(
            is_allowed,
            format_args!("{verb} access to {what} {} refused for user '{user}': it lacks '{action}' on topic {resource}{cause}", self.name(name)),
        )
    }

    /// Whether `name` is an exclusive queue of this connection with a name that the broker has generated. Such a queue needs no ACL.
    /// Otherwise users would need an ACL for all generated names, and could read the queues of others as topics.
    fn owns_generated_queue(&self, name: &str) -> bool {
        name.starts_with(GENERATED) && {
            let image = self.agent().gateway().image();
            image
                .topology()
                .queue(self.host(), name)
                .is_some_and(|it| it.declared.owner == Some(self.owner()))
        }
    }

    /// Whether a queue has received dead letters from a queue that the client may not read.
    fn has_denied_dead_letters(&self, queue: &str) -> bool {
        let guard = self.agent().gateway().guard();
        let (principal, address) = self.agent().caller().who();
        guard.has_denials(principal)
            && guard
                .policy()
                .acls()
                .denying_source(principal, address, &topic_of(self.host(), queue))
                .is_some()
    }

    /// Fails unless the client has a permission on the queue with this name.
    pub fn require_on_queue(&self, action: Action, name: &str) -> Result<()> {
        if self.owns_generated_queue(name)
            && !(action == Action::Read && self.has_denied_dead_letters(name))
        {
            Ok(())
        } else {
            self.require(action, "queue", name, name, topic_of)
        }
    }

    /// Fails unless the client may publish to a queue through the default exchange. For patterns, that exchange counts.
    pub fn require_sending_to(&self, queue: &str) -> Result<()> {
        if self.owns_generated_queue(queue) {
            Ok(())
        } else {
            self.require(Action::Write, "queue", queue, DEFAULT_EXCHANGE, topic_of)
        }
    }

    /// Fails unless the client has a permission on the exchange with this name.
    pub fn require_on_exchange(&self, action: Action, name: &str) -> Result<()> {
        let matched = if name.is_empty() { DEFAULT_EXCHANGE } else { name };
        self.require(action, "exchange", name, matched, exchange_resource)
    }

    /// Fails unless the client may have the broker pass messages on to an exchange, as dead letters or as to an alternate exchange. The
    /// default exchange leads to every queue, so a wide ACL must not open it to a user who may not write one of them.
    pub(super) fn require_forwarding_to(&self, exchange: &str) -> Result<()> {
        self.require_on_exchange(Action::Write, exchange)?;
        let agent = self.agent();
        let image = self.agent().gateway().image();
        if !exchange.is_empty() || agent.gateway().guard().is_open() {
            return Ok(());
        }

        let is_by_pattern =
            !agent.may(Action::Write, Resource::topic(&exchange_resource(self.host(), "")));
        for name in image
            .topology()
            .queues()
            .map(|it| &it.declared.name)
            .filter(|it| it.host == *self.host())
        {
            let topic = topic_of(&name.host, &name.local);
            if agent.is_denied(Action::Write, &topic) || (is_by_pattern && agent.is_foreign(&topic))
            {
                self.require_sending_to(&name.local)?;
            }
        }
        Ok(())
    }

    /// Fails if an ACL about purging denies the client the purge of a queue. Otherwise reading includes purging, as in RabbitMQ.
    pub(super) fn require_purging(&self, name: &str) -> Result<()> {
        let guard = self.agent().gateway().guard();
        let caller = self.agent().caller();
        let resource = format!("{PURGES}{}", topic_of(self.host(), name));
        match guard.explain(
            caller.principal(),
            caller.address(),
            Action::Read,
            Resource::topic(&resource),
        ) {
            Decision::Rule(rule) if !rule.allows && rule.name.starts_with(PURGES) => {
                guard.denied(caller, "purge", &resource, &rule.to_string());
                Err(Kind::Denied.because(format_args!(
                    "purge of queue {} refused for user '{}': {rule}",
                    self.name(name),
                    caller.name()
                )))
            }
            _ => Ok(()),
        }
    }
}
