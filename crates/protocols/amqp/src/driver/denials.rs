//! Finds the ACLs that deny a message a hop through exchanges and dead-letter routes.
//!
//! A denied publisher gets a refusal. A denied dead letter waits in its queue.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use broker::access::{Acl, Action};
use broker::security::Decision;
use broker::topology::{Exchange, Hop, Queue, Route, Topology};
use fields::Properties;

use super::round::route_over;
use super::routing::Routing;
use crate::message::Jms;
use crate::naming::{exchange_resource, topic_of};

/// Checks the route of a message against the ACLs, from its first exchange on.
pub(crate) struct RouteCheck<'a> {
    pub routing: &'a Routing,
    pub topology: &'a Topology,
    pub exchange: &'a Exchange,
    pub keys: &'a [&'a str],
    pub properties: &'a Properties<'a>,
    pub jms: Jms<'a>,
}

impl<'a> RouteCheck<'a> {
    /// Checks the route of a new message for a publisher's principal and address. Returns the first ACL that denies it.
    ///
    /// The check continues through the dead-letter exchanges of queues whose dead letters keep the publisher's routing keys.
    pub(crate) fn check_publisher(&self, publisher: (&str, IpAddr)) -> Result<(), Acl> {
        let guard = &self.routing.remote.guard;
        let (principal, _) = publisher;
        if !guard.has_denials(principal) {
            return Ok(());
        }

        let host = &*self.exchange.name.host;
        let mut seen = BTreeSet::new();
        let mut unvisited = vec![self.exchange];
        while let Some(exchange) = unvisited.pop() {
            for queue in self
                .walk(exchange, &|hop| guard.denial_of_hop(self.topology, publisher, host, hop))?
            {
                if let Some(next) = queue.rules.dead_letter_exchange.as_deref()
                    && queue.rules.dead_letter_key.is_none()
                    && seen.insert(next)
                {
                    unvisited.extend(self.topology.exchange(host, next).map(Arc::as_ref));
                }
            }
        }
        Ok(())
    }

    /// Checks the route of a dead letter of `queue`, and returns the first ACL that denies it. The ACLs that count are those of the users
    /// who have set the route up, or who may have chosen the routing keys.
    pub(crate) fn check_dead_letter(&self, queue: &Queue) -> Result<(), Acl> {
        let guard = &self.routing.remote.guard;
        if guard.is_open() {
            return Ok(());
        }

        let name = &queue.declared.name;
        let of_policy = queue
            .policy
            .iter()
            .filter(|policy| policy.keys().any(|(key, _)| key.starts_with(b"dead-letter-")));
        let routes = of_policy
            .map(|policy| Route::Policy(policy.name.clone()))
            .chain([Route::Queue(name.clone())]);
        let is_direct =
            self.exchange.name.local.is_empty() && queue.rules.dead_letter_key.is_some();
        for author in routes.filter_map(|route| self.topology.author(&route)) {
            let exchange = exchange_resource(&name.host, &self.exchange.name.local);
            if !is_direct && let Some(denial) = guard.denial(author.who(), Action::Write, &exchange)
            {
                return Err(denial);
            }
            self.check_publisher(author.who())?;
        }

        // Clients of other protocols write to the queue's topic directly, with any key.
        if queue.rules.dead_letter_key.is_none() {
            let config = self.routing.node().config();
            let policy = guard.policy();
            let source = topic_of(&name.host, &name.local);
            self.walk(self.exchange, &|hop| {
                let Hop::Named(target) = hop else { return None };
                Decision::denied_writer(
                    &config.security,
                    policy.acls(),
                    &source,
                    &topic_of(&name.host, target),
                )
                .cloned()
            })?;
        }
        Ok(())
    }

    /// Routes the message from `exchange` on. Returns the queues that it reaches, or the first ACL that `denial_of` finds for a hop.
    fn walk(
        &self,
        exchange: &'a Exchange,
        denial_of: &dyn Fn(Hop<'_>) -> Option<Acl>,
    ) -> Result<Vec<&'a Arc<Queue>>, Acl> {
        let first = OnceCell::new();
        let admits = |hop: Hop<'_>| {
            let is_reply =
                matches!(hop, Hop::Named(key) if super::round::parse_reply_address(key).is_some());
            if !is_reply && let Some(denial) = denial_of(hop) {
                first.get_or_init(|| denial);
            }
            true
        };

        let queues =
            route_over(self.topology, exchange, self.keys, self.properties, self.jms, &admits);
        first.into_inner().map_or(Ok(queues), Err)
    }
}
