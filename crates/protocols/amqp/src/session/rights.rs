//! Which permissions the requests of a client need. [`crate::permissions`] decides who has them.

use broker::access::{Action, PURGES, Resource};
use broker::topology::{Name, Policy};
use fields::Value;
use gateway::{Kind, Result};

use super::connection::{GENERATED, HostConnection};
use crate::agent::AmqpAgent;
use crate::naming::{exchange_resource, topic_of};
use crate::permissions::{Permissions, Protected, is_foreign};

impl AmqpAgent {
    fn rights(&self) -> Permissions<'_> {
        Permissions { gateway: self.gateway(), who: self.caller().who() }
    }

    /// Whether an ACL on a resource explicitly denies the caller the action.
    fn is_denied(&self, action: Action, resource: &str) -> bool {
        self.rights().is_denied(action, resource)
    }

    /// Whether a topic has, or will have, the records of another protocol.
    pub(crate) fn is_foreign(&self, topic: &str) -> bool {
        is_foreign(self.gateway(), topic)
    }

    /// Whether an ACL with a pattern allows an action on a queue or an exchange.
    pub(crate) fn may_by_pattern(&self, action: Action, target: &Protected<'_>) -> bool {
        self.rights().pattern_for(action, target).is_some()
            && !self.gateway().guard().is_revoked(self.caller())
    }

    /// Whether the caller may connect to a virtual host.
    pub(crate) fn may_enter(&self, host: &str) -> bool {
        self.rights().may_enter(host)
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
    pub(crate) fn may_use(&self, action: Action, target: &Protected<'_>) -> bool {
        let by_acls = || self.rights().by_acls(action, &target.resource).is_allowed();
        self.gateway().guard().permits_if(self.caller(), by_acls)
            || self.may_by_pattern(action, target)
    }
}

impl HostConnection {
    /// Fails unless the client may perform an action on the queue or the exchange `name`. `what`
    /// says which of the two it is, and `protected` gives its names in ACLs.
    fn require<'a>(
        &self,
        action: Action,
        what: &str,
        name: &'a str,
        protected: fn(&str, &'a str) -> Protected<'a>,
    ) -> Result<()> {
        let agent = self.agent();
        let caller = agent.caller();
        let guard = agent.gateway().guard();
        if guard.is_open() {
            return Ok(());
        }

        let target = protected(self.host(), name);
        let decision = agent.rights().decide(action, &target);
        if guard.permits_if(caller, || decision.is_allowed()) {
            return Ok(());
        }
        let resource = target.resource;
        guard.refuse(caller, action, Resource::topic(&resource), &decision);

        let verb = match action {
            Action::Read => "read",
            Action::Write => "write",
            _ => "configure",
        };
        let is_inherited =
            what == "queue" && action == Action::Read && self.has_denied_dead_letters(name);
        let cause = if is_inherited {
            ", which has dead letters of a queue that the user is denied"
        } else {
            ""
        };
        let user = caller.name();
        let action = action.name();
        Err(Kind::Denied.because(format_args!(
            "{verb} access to {what} {} refused for user '{user}': it lacks '{action}' on topic {resource}{cause}",
            self.name(name)
        )))
    }

    /// Whether `name` is an exclusive queue of this connection with a name that the broker has generated. Such a queue needs no ACL.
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
            self.require(action, "queue", name, Protected::queue)
        }
    }

    /// Fails unless the client may publish to a queue through the default exchange.
    pub fn require_sending_to(&self, queue: &str) -> Result<()> {
        if self.owns_generated_queue(queue) {
            Ok(())
        } else {
            self.require(Action::Write, "queue", queue, Protected::queue_as_destination)
        }
    }

    /// Fails unless the client has a permission on the exchange with this name.
    pub fn require_on_exchange(&self, action: Action, name: &str) -> Result<()> {
        self.require(action, "exchange", name, Protected::exchange)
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
        let topic = topic_of(self.host(), name);
        let Some(rule) = self.agent().rights().purge_denial(&topic) else { return Ok(()) };

        let caller = self.agent().caller();
        let guard = self.agent().gateway().guard();
        guard.denied(caller, "purge", &format!("{PURGES}{topic}"), &rule.to_string());
        Err(Kind::Denied.because(format_args!(
            "purge of queue {} refused for user '{}': {rule}",
            self.name(name),
            caller.name()
        )))
    }

    /// Whether a new queue would take a name that its user may not take as a topic. Other
    /// protocols must then stay out of its topic: their clients may mean another topic of that name.
    pub(super) fn takes_topic_name(&self, queue: &str) -> bool {
        let topic = topic_of(self.host(), queue);
        let is_ordinary_name = topic == queue && !queue.starts_with(GENERATED);
        is_ordinary_name && !self.agent().may(Action::Create, Resource::topic(&topic))
    }
}
