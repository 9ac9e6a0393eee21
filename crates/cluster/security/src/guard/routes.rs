//! Applies denials to the routes of AMQP, along which the broker passes messages on for users.
//!
//! A binding or an alternate exchange carries the permission of its author. So a sender who is
//! denied a queue still reaches it if a user who may write to it has bound it. The default exchange
//! has no author, so only the sender's own denials count there.

use std::net::IpAddr;

use access::{Acl, Action};
use metadata::topology::naming::{exchange_resource, queue_topic_name};
use metadata::topology::{Hop, Route, Target, Topology, parse_table};

use super::SecurityGuard;

impl SecurityGuard {
    /// The ACL that keeps an AMQP message of `sender` from taking one routing step (`hop`) to a
    /// queue or exchange in the virtual host `vhost`. For a binding or an alternate exchange, the
    /// denial counts only if the user who created that route is denied too.
    #[must_use]
    pub fn acl_denying_hop(
        &self,
        topology: &Topology,
        sender: (&str, IpAddr),
        vhost: &str,
        hop: Hop<'_>,
    ) -> Option<Acl> {
        let target = match hop {
            Hop::Named(queue) => queue_topic_name(vhost, queue),
            Hop::Alternate(exchange) => exchange_resource(vhost, exchange.alternate()?),
            Hop::Binding(binding) => match &binding.target {
                Target::Queue(name) => queue_topic_name(vhost, name),
                Target::Exchange(name) => exchange_resource(vhost, name),
            },
        };
        let denial = self.denying_acl(sender, Action::Write, &target)?;

        let route = match hop {
            // The default exchange routes by queue name, and no user has created that route.
            Hop::Named(_) => return Some(denial),
            Hop::Binding(binding) => Route::Binding(binding.clone()),
            Hop::Alternate(exchange) => {
                // The alternate exchange comes from the exchange's arguments, or else from a
                // policy.
                match parse_table(&exchange.arguments).get("alternate-exchange") {
                    Some(_) => Route::Exchange(exchange.name.clone()),
                    None => Route::Policy(exchange.policy.as_ref()?.name.clone()),
                }
            }
        };
        self.denying_acl(
            topology.author(&route)?.principal_and_address(),
            Action::Write,
            &target,
        )
        .map(|_| denial)
    }
}
