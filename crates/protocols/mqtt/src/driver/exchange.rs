//! Chooses the queues of `amq.topic` that get a copy of an MQTT message. Denials on either side,
//! and topic permissions, leave copies out.

use std::net::IpAddr;
use std::sync::Arc;

use broker::access::Action;
use broker::security::{AccessDecision, SecurityGuard};
use broker::topology::naming::exchange_resource;
use broker::topology::{Binding, DEFAULT_HOST, Hop, Name, Queue, Route, SHARED_EXCHANGE, Topology};

/// An MQTT name that `mqtt.amq.topic.filters` shares with the exchange.
pub(crate) struct ExchangeTopic<'a> {
    pub guard: &'a SecurityGuard,
    pub name: &'a str,
    /// The topic that stores its messages.
    pub topic: &'a str,
}

impl ExchangeTopic<'_> {
    /// The AMQP queues to which the exchange `amq.topic` routes a copy of an MQTT message with this
    /// routing key. `publisher` is a principal and its address.
    ///
    /// With authentication, it omits the queues that an ACL or a topic permission denies.
    pub(crate) fn queues<'a>(
        &self,
        topology: &'a Topology,
        routing_key: &str,
        publisher: (&str, IpAddr),
    ) -> Vec<&'a Arc<Queue>> {
        if self.guard.is_auth_disabled() {
            return topology.route_shared(routing_key, &|_| true);
        }
        let exchange = exchange_resource(DEFAULT_HOST, SHARED_EXCHANGE);
        if self
            .guard
            .denying_acl(publisher, Action::Write, &exchange)
            .is_some()
        {
            return Vec::new();
        }
        let (principal, _) = publisher;
        let user = principal.strip_prefix("User:").unwrap_or(principal);
        let permission = topology
            .parameters()
            .topic_permission(user, &Name::new(DEFAULT_HOST, SHARED_EXCHANGE));
        if permission.is_some_and(|permission| !permission.may_write(routing_key)) {
            return Vec::new();
        }

        topology.route_shared(routing_key, &|hop| {
            let is_hidden =
                matches!(hop, Hop::Binding(binding) if self.is_denied_to_binding(topology, binding));
            !is_hidden && self.guard.acl_denying_hop(topology, publisher, DEFAULT_HOST, hop).is_none()
        })
    }

    /// Whether an ACL denies the user who created an AMQP binding to read this MQTT topic.
    ///
    /// A binding is that user's subscription, so a denial applies to it as to an MQTT subscriber.
    fn is_denied_to_binding(&self, topology: &Topology, binding: &Binding) -> bool {
        topology
            .author(&Route::Binding(binding.clone()))
            .is_some_and(|author| {
                let identity = (&*author.principal, author.address, "");
                let decision =
                    self.guard
                        .explain_mqtt_topic(identity, Action::Read, (self.name, self.topic));
                matches!(decision, AccessDecision::Acl(acl) if !acl.allows)
            })
    }
}
