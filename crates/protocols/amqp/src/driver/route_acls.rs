//! Finds the ACLs that deny a message a hop through exchanges and dead-letter routes.
//!
//! A denied publisher gets an error. A denied dead letter waits in its queue.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use broker::access::{Acl, Action};
use broker::security::AccessDecision;
use broker::topology::{Exchange, Hop, Queue, Route, Topology};
use fields::Properties;

use super::publish_batch::route_with_filter;
use super::queue_manager::QueueManager;
use crate::message::Jms;
use crate::naming::{exchange_resource, queue_topic_name};

/// Checks the route of a message against the ACLs, from its first exchange on.
pub(crate) struct RouteAclCheck<'a> {
    pub queue_manager: &'a QueueManager,
    pub topology: &'a Topology,
    pub exchange: &'a Exchange,
    pub routing_keys: &'a [&'a str],
    pub properties: &'a Properties<'a>,
    pub jms: Jms<'a>,
}

impl<'a> RouteAclCheck<'a> {
    /// Checks each hop of a new message's route (bindings, alternate exchanges and queues) against
    /// the deny ACLs of a publisher's principal and address. Returns the first ACL that denies a
    /// hop.
    ///
    /// The check continues through the dead-letter exchanges of queues whose dead letters keep the
    /// publisher's routing keys.
    pub(crate) fn check_publisher(&self, publisher: (&str, IpAddr)) -> Result<(), Acl> {
        let security = &self.queue_manager.internal_client.guard;
        let (principal, _) = publisher;
        if !security.has_denials(principal) {
            return Ok(());
        }

        let vhost = &*self.exchange.name.host;
        let mut seen_exchanges = BTreeSet::new();
        let mut unvisited = vec![self.exchange];
        while let Some(exchange) = unvisited.pop() {
            for queue in self.route_checking_hops(exchange, &|hop| {
                security.acl_denying_hop(self.topology, publisher, vhost, hop)
            })? {
                if let Some(dead_letter_exchange) = queue.arguments.dead_letter_exchange.as_deref()
                    && queue.arguments.dead_letter_key.is_none()
                    && seen_exchanges.insert(dead_letter_exchange)
                {
                    unvisited.extend(
                        self.topology
                            .exchange(vhost, dead_letter_exchange)
                            .map(Arc::as_ref),
                    );
                }
            }
        }
        Ok(())
    }

    /// Checks the route of a dead letter of `queue`, and returns the first ACL that denies it. A
    /// dead letter has no publisher. So the ACLs that count are those of the users who have
    /// declared the queue or set its policy (the route's authors), or who may have chosen the
    /// routing keys.
    pub(crate) fn check_dead_letter(&self, queue: &Queue) -> Result<(), Acl> {
        let security = &self.queue_manager.internal_client.guard;
        // A broker without authentication has no ACLs to enforce.
        if security.is_auth_disabled() {
            return Ok(());
        }

        let queue_name = &queue.declaration.name;
        let dead_letter_policies = queue.policy.iter().filter(|policy| {
            policy
                .keys()
                .any(|(key, _)| key.starts_with(b"dead-letter-"))
        });
        let routes = dead_letter_policies
            .map(|policy| Route::Policy(policy.name.clone()))
            .chain([Route::Queue(queue_name.clone())]);
        // With the default exchange and a fixed key, the dead letter goes to one queue, and only
        // that queue's ACLs count.
        let targets_one_queue =
            self.exchange.name.local.is_empty() && queue.arguments.dead_letter_key.is_some();
        for author in routes.filter_map(|route| self.topology.author(&route)) {
            let exchange = exchange_resource(&queue_name.host, &self.exchange.name.local);
            if !targets_one_queue
                && let Some(denial) =
                    security.denying_acl(author.principal_and_address(), Action::Write, &exchange)
            {
                return Err(denial);
            }
            self.check_publisher(author.principal_and_address())?;
        }

        // Clients of other protocols write to the queue's topic directly, with any key.
        if queue.arguments.dead_letter_key.is_none() {
            let config = self.queue_manager.node().config();
            let policy = security.policy();
            let source_topic = queue_topic_name(&queue_name.host, &queue_name.local);
            self.route_checking_hops(self.exchange, &|hop| {
                let Hop::Named(target) = hop else { return None };
                AccessDecision::acl_denying_source_writer(
                    &config.security,
                    policy.acls(),
                    &source_topic,
                    &queue_topic_name(&queue_name.host, target),
                )
                .cloned()
            })?;
        }
        Ok(())
    }

    /// Routes the message from `exchange` on. Returns the queues that it reaches, or the first ACL
    /// that `denial_of` finds for a hop.
    fn route_checking_hops(
        &self,
        exchange: &'a Exchange,
        denial_of: &dyn Fn(Hop<'_>) -> Option<Acl>,
    ) -> Result<Vec<&'a Arc<Queue>>, Acl> {
        let first_denial = OnceCell::new();
        let visit_hop = |hop: Hop<'_>| {
            // The address of a direct reply is a secret, so knowing it is permission enough.
            let is_direct_reply = matches!(hop, Hop::Named(key) if super::publish_batch::parse_reply_address(key).is_some());
            if !is_direct_reply && let Some(denial) = denial_of(hop) {
                first_denial.get_or_init(|| denial);
            }
            // The routing itself goes on; the denial is reported below.
            true
        };

        let queues = route_with_filter(
            self.topology,
            exchange,
            self.routing_keys,
            self.properties,
            self.jms,
            &visit_hop,
        );
        first_denial.into_inner().map_or(Ok(queues), Err)
    }
}
