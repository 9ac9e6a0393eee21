//! Chooses the queues of `amq.topic` that get a copy of an MQTT message. Denials on either side, and topic permissions, leave copies out.

use std::net::IpAddr;
use std::sync::Arc;

use broker::access::Action;
use broker::security::{Decision, Guard};
use broker::topology::naming::exchange_resource;
use broker::topology::{Binding, DEFAULT_HOST, Hop, Name, Queue, Route, SHARED_EXCHANGE, Topology};

/// An MQTT name that `mqtt.amq.topic.filters` shares with the exchange.
pub(crate) struct SharedName<'a> {
    pub guard: &'a Guard,
    pub name: &'a str,
    /// The topic that stores its messages.
    pub topic: &'a str,
}

impl SharedName<'_> {
    /// The queues that get a publisher's message under this routing key.
    pub(crate) fn queues<'a>(
        &self,
        topology: &'a Topology,
        key: &str,
        publisher: (&str, IpAddr),
    ) -> Vec<&'a Arc<Queue>> {
        if self.guard.is_open() {
            return topology.route_shared(key, &|_| true);
        }
        let exchange = exchange_resource(DEFAULT_HOST, SHARED_EXCHANGE);
        if self.guard.denial(publisher, Action::Write, &exchange).is_some() {
            return Vec::new();
        }
        let user = publisher.0.strip_prefix("User:").unwrap_or(publisher.0);
        let permission =
            topology.parameters().topic_permission(user, &Name::new(DEFAULT_HOST, SHARED_EXCHANGE));
        if permission.is_some_and(|it| !it.may_write(key)) {
            return Vec::new();
        }

        topology.route_shared(key, &|hop| {
            let is_hidden =
                matches!(hop, Hop::Binding(binding) if self.is_hidden_from(topology, binding));
            !is_hidden && self.guard.denial_of_hop(topology, publisher, DEFAULT_HOST, hop).is_none()
        })
    }

    /// Whether an ACL denies the author of a binding to read this MQTT topic.
    ///
    /// A binding is its author's subscription, so a denial applies to it as to an MQTT subscriber.
    fn is_hidden_from(&self, topology: &Topology, binding: &Binding) -> bool {
        topology.author(&Route::Binding(binding.clone())).is_some_and(|author| {
            let who = (&*author.principal, author.address, "");
            let decision = self.guard.explain_names(who, Action::Read, (self.name, self.topic));
            matches!(decision, Decision::Rule(rule) if !rule.allows)
        })
    }
}
