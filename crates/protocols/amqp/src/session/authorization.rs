//! Which permissions the requests of a client need. [`crate::permissions`] decides who has them.

use broker::access::{Action, PURGE_ACL_PREFIX, Resource};
use broker::topology::{Name, Policy};
use fields::Value;
use gateway::{Kind, Result};

use super::connection::{GENERATED_NAME_PREFIX, VhostConnection};
use crate::agent::AmqpAgent;
use crate::naming::{exchange_resource, queue_topic_name};
use crate::permissions::{AclTarget, Permissions, is_other_protocol_topic};

impl AmqpAgent {
    fn amqp_permissions(&self) -> Permissions<'_> {
        Permissions {
            gateway: self.gateway(),
            principal_and_address: self.caller().principal_and_address(),
        }
    }

    /// Whether an ACL on a resource explicitly denies the caller the action.
    fn is_explicitly_denied(&self, action: Action, resource: &str) -> bool {
        self.amqp_permissions().is_denied(action, resource)
    }

    /// Whether a topic has, or will have, the records of another protocol.
    pub(crate) fn is_other_protocol_topic(&self, topic: &str) -> bool {
        is_other_protocol_topic(self.gateway(), topic)
    }

    /// Whether an ACL with a regular expression (a RabbitMQ permission) allows an action on a queue
    /// or an exchange.
    pub(crate) fn is_allowed_by_pattern(&self, action: Action, target: &AclTarget<'_>) -> bool {
        self.amqp_permissions()
            .allowing_pattern_acl(action, target)
            .is_some()
            && !self.gateway().guard().is_revoked(self.caller())
    }

    /// Whether the caller may connect to a virtual host.
    pub(crate) fn can_access_vhost(&self, vhost: &str) -> bool {
        self.amqp_permissions().can_access_vhost(vhost)
    }

    /// Fails if a policy would forward messages, as dead letters or through an alternate exchange,
    /// to an exchange or a queue that the caller may not write. Only targets with a deny ACL, or
    /// with records of another protocol, need an explicit permission.
    pub(crate) fn require_policy_targets(&self, policy: &Policy) -> Result<()> {
        let vhost = &*policy.name.host;
        let image = self.gateway().image();
        let policy_value = |key| policy.keys().get(key).and_then(Value::as_text);
        let dead_letter_target = policy_value("dead-letter-exchange")
            .map(|exchange| (exchange, policy_value("dead-letter-routing-key")));
        if let Some(key) = policy_value("dead-letter-routing-key") {
            // The arguments of any queue can name the exchange, and they win over the policy.
            let subjects = image
                .topology()
                .parameters()
                .topic_permissions()
                .map(|(subject, _)| subject);
            for subject in subjects.filter(|subject| {
                *subject.user == *self.caller().name() && *subject.exchange.host == *vhost
            }) {
                self.require_forwarding_key(&subject.user, &subject.exchange, Some(key))?;
            }
        }

        // With the default exchange as a queue's argument, the key names a queue.
        let named_queue = policy_value("dead-letter-routing-key");
        let mut resources = Vec::from_iter(named_queue.map(|queue| queue_topic_name(vhost, queue)));
        for (exchange, key) in dead_letter_target
            .into_iter()
            .chain(policy_value("alternate-exchange").map(|exchange| (exchange, None)))
        {
            self.require_forwarding_key(self.caller().name(), &Name::new(vhost, exchange), key)?;
            match (exchange, key) {
                ("", Some(queue)) => resources.push(queue_topic_name(vhost, queue)),
                ("", None) => {
                    let names = image
                        .topology()
                        .queues()
                        .map(|queue| &queue.declaration.name);
                    resources.extend(
                        names
                            .filter(|name| *name.host == *vhost)
                            .map(|name| queue_topic_name(vhost, &name.local)),
                    );
                }
                (exchange, _) => resources.push(exchange_resource(vhost, exchange)),
            }
        }
        let mut protected_resources = resources.iter().filter(|resource| {
            self.is_explicitly_denied(Action::Write, resource)
                || self.is_other_protocol_topic(resource)
        });
        protected_resources
            .try_for_each(|resource| self.require(Action::Write, Resource::topic(resource)))
    }

    /// Whether an ACL on the resource, or one with a pattern, allows an action on a queue or an
    /// exchange.
    pub(crate) fn is_allowed_on(&self, action: Action, target: &AclTarget<'_>) -> bool {
        let by_acls = || {
            self.amqp_permissions()
                .decide_by_acls(action, &target.resource)
                .is_allowed()
        };
        self.gateway().guard().permits_if(self.caller(), by_acls)
            || self.is_allowed_by_pattern(action, target)
    }
}

impl VhostConnection {
    /// Fails with RabbitMQ's error text unless the client may perform an action on the queue or the
    /// exchange `name`. `kind` says which of the two it is, and `acl_target` gives its names in
    /// ACLs.
    fn require_permission<'a>(
        &self,
        action: Action,
        kind: &str,
        name: &'a str,
        acl_target: fn(&str, &'a str) -> AclTarget<'a>,
    ) -> Result<()> {
        let agent = self.agent();
        let caller = agent.caller();
        let security = agent.gateway().guard();
        if security.is_auth_disabled() {
            return Ok(());
        }

        let target = acl_target(self.vhost(), name);
        let decision = agent.amqp_permissions().decide(action, &target);
        if security.permits_if(caller, || decision.is_allowed()) {
            return Ok(());
        }
        let resource = target.resource;
        security.audit_denied_decision(caller, action, Resource::topic(&resource), &decision);

        let verb = match action {
            Action::Read => "read",
            Action::Write => "write",
            _ => "configure",
        };
        let is_inherited_denial = kind == "queue"
            && action == Action::Read
            && self.has_dead_letters_from_denied_queue(name);
        let cause = if is_inherited_denial {
            ", which has dead letters of a queue that the user is denied"
        } else {
            ""
        };
        let user = caller.name();
        let action = action.name();
        Err(Kind::Denied.error(format_args!(
            "{verb} access to {kind} {} refused for user '{user}': it lacks '{action}' on topic {resource}{cause}",
            self.qualified_name(name)
        )))
    }

    /// Whether `name` is an exclusive queue of this connection with a name that the broker has
    /// generated. Such a queue needs no ACL.
    fn owns_generated_queue(&self, name: &str) -> bool {
        name.starts_with(GENERATED_NAME_PREFIX) && {
            let image = self.agent().gateway().image();
            image
                .topology()
                .queue(self.vhost(), name)
                .is_some_and(|queue| queue.declaration.owner == Some(self.owner()))
        }
    }

    /// Whether a queue has received dead letters from a queue that the client may not read.
    fn has_dead_letters_from_denied_queue(&self, queue: &str) -> bool {
        let security = self.agent().gateway().guard();
        let (principal, address) = self.agent().caller().principal_and_address();
        security.has_denials(principal)
            && security
                .policy()
                .acls()
                .find_source_denial(principal, address, &queue_topic_name(self.vhost(), queue))
                .is_some()
    }

    /// Fails unless the client has a permission on the queue with this name. Its own server-named
    /// exclusive queue needs none, unless it has dead letters from a queue that the client may not
    /// read.
    pub fn require_on_queue(&self, action: Action, name: &str) -> Result<()> {
        if self.owns_generated_queue(name)
            && !(action == Action::Read && self.has_dead_letters_from_denied_queue(name))
        {
            Ok(())
        } else {
            self.require_permission(action, "queue", name, AclTarget::queue)
        }
    }

    /// Fails unless the client may publish to a queue through the default exchange.
    pub fn require_publish_to_queue(&self, queue: &str) -> Result<()> {
        if self.owns_generated_queue(queue) {
            Ok(())
        } else {
            self.require_permission(
                Action::Write,
                "queue",
                queue,
                AclTarget::queue_as_destination,
            )
        }
    }

    /// Fails unless the client has a permission on the exchange with this name.
    pub fn require_on_exchange(&self, action: Action, name: &str) -> Result<()> {
        self.require_permission(action, "exchange", name, AclTarget::exchange)
    }

    /// Fails unless the client may have the broker pass messages on to an exchange, as dead letters
    /// or as to an alternate exchange. The default exchange leads to every queue, so a wide ACL
    /// must not open it to a user who may not write one of them.
    pub(super) fn require_forwarding_acls(&self, exchange: &str) -> Result<()> {
        self.require_on_exchange(Action::Write, exchange)?;
        let agent = self.agent();
        let image = self.agent().gateway().image();
        if !exchange.is_empty() || agent.gateway().guard().is_auth_disabled() {
            return Ok(());
        }

        // A RabbitMQ permission (a pattern) does not cover the topics of other protocols.
        let has_only_pattern_permission = !agent.is_allowed(
            Action::Write,
            Resource::topic(&exchange_resource(self.vhost(), "")),
        );
        for name in image
            .topology()
            .queues()
            .map(|queue| &queue.declaration.name)
            .filter(|name| name.host == *self.vhost())
        {
            let topic = queue_topic_name(&name.host, &name.local);
            if agent.is_explicitly_denied(Action::Write, &topic)
                || (has_only_pattern_permission && agent.is_other_protocol_topic(&topic))
            {
                self.require_publish_to_queue(&name.local)?;
            }
        }
        Ok(())
    }

    /// Fails if a deny ACL for purges covers this queue. Otherwise reading includes purging, as in
    /// RabbitMQ.
    pub(super) fn require_purge_permission(&self, name: &str) -> Result<()> {
        let topic = queue_topic_name(self.vhost(), name);
        let Some(acl) = self.agent().amqp_permissions().purge_deny_acl(&topic) else {
            return Ok(());
        };

        let caller = self.agent().caller();
        let security = self.agent().gateway().guard();
        security.audit_denial(
            caller,
            "purge",
            &format!("{PURGE_ACL_PREFIX}{topic}"),
            &acl.to_string(),
        );
        Err(Kind::Denied.error(format_args!(
            "purge of queue {} refused for user '{}': {acl}",
            self.qualified_name(name),
            caller.name()
        )))
    }

    /// Whether a new queue would take a name that its user may not take as a topic. Other protocols
    /// must then stay out of its topic: their clients may mean another topic of that name.
    pub(super) fn needs_amqp_only_topic(&self, queue: &str) -> bool {
        let topic = queue_topic_name(self.vhost(), queue);
        let is_ordinary_name = topic == queue && !queue.starts_with(GENERATED_NAME_PREFIX);
        is_ordinary_name
            && !self
                .agent()
                .is_allowed(Action::Create, Resource::topic(&topic))
    }
}
