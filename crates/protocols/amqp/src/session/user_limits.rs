//! The per-user limits on the queues, exchanges and bindings of the cluster.
//!
//! The metadata names no owner. So everything that a user's ACLs would let it create counts as its own.

use crate::agent::AmqpAgent;
use broker::access::{Action, Resource, share};
use broker::topology::{Binding, Name, Target, TopologyRequest};
use gateway::{Kind, Result};

use crate::permissions::AclTarget;

impl AmqpAgent {
    /// Fails if a request would add a queue, an exchange or a binding beyond the caller's per-user limit, which is a share of the cluster's maximum. The metadata names no owner, so everything that the user's ACLs would let it create counts as its own.
    pub(crate) fn require_user_limit(&self, request: &TopologyRequest) -> Result<()> {
        if !self.caller().is_user() {
            return Ok(());
        }

        let image = self.gateway().image();
        let topology = image.topology();
        // Each is the current number and the cluster's maximum.
        let [queue_usage, exchange_usage, binding_usage] = image.topology().usage();
        let can_create_all = self.is_allowed(Action::Create, Resource::CLUSTER);
        let can_create =
            |target: AclTarget<'_>| can_create_all || self.is_allowed_on(Action::Create, &target);
        let can_create_queue = |name: &Name| can_create(AclTarget::queue(&name.host, &name.local));
        let can_create_exchange =
            |name: &Name| can_create(AclTarget::exchange(&name.host, &name.local));
        let can_bind = |binding: &Binding| match &binding.target {
            Target::Queue(name) => [Action::Write, Action::Create].into_iter().any(|action| {
                self.is_allowed_on(action, &AclTarget::queue(&binding.source.host, name))
            }),
            Target::Exchange(name) => self.is_allowed_on(
                Action::Write,
                &AclTarget::exchange(&binding.source.host, name),
            ),
        };

        let (kind, usage, count_for_user): (_, _, &dyn Fn() -> usize) = match request {
            TopologyRequest::DeclareQueue { declaration, .. }
                if topology
                    .queue(&declaration.name.host, &declaration.name.local)
                    .is_none() =>
            {
                ("queues", queue_usage, &|| {
                    topology
                        .queues()
                        .filter(|queue| can_create_queue(&queue.declaration.name))
                        .count()
                })
            }
            TopologyRequest::DeclareExchange(exchange)
                if topology
                    .exchange(&exchange.name.host, &exchange.name.local)
                    .is_none() =>
            {
                ("exchanges", exchange_usage, &|| {
                    topology
                        .exchanges()
                        .filter(|exchange| can_create_exchange(&exchange.name))
                        .count()
                })
            }
            // The search for an equal binding is made only if the limit can be reached at all.
            TopologyRequest::Bind(new_binding)
                if !share::fits_user_limit(binding_usage, 1, || binding_usage.0)
                    && topology
                        .bindings_to(&new_binding.source.host, &new_binding.target)
                        .all(|binding| **binding != *new_binding) =>
            {
                ("bindings", binding_usage, &|| {
                    topology
                        .bindings()
                        .filter(|binding| can_create_all || can_bind(binding))
                        .count()
                })
            }
            _ => return Ok(()),
        };

        Kind::Busy.ensure(
            share::fits_user_limit(usage, 1, count_for_user),
            format_args!("the user has its share of the cluster's {} {kind}", usage.1),
        )
    }
}
