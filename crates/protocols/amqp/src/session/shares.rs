//! The per-user limits on the queues, exchanges and bindings of the cluster.
//!
//! The metadata names no owner. So everything that a user's ACLs would let it create counts as its own.

use crate::agent::AmqpAgent;
use broker::access::{Action, Resource, share};
use broker::topology::{Binding, Name, Target, TopologyRequest};
use gateway::{Kind, Result};

use crate::permissions::Protected;

impl AmqpAgent {
    /// Fails if a request would add a queue, an exchange or a binding beyond the caller's per-user limit.
    pub(crate) fn require_user_limit(&self, request: &TopologyRequest) -> Result<()> {
        if !self.caller().is_user() {
            return Ok(());
        }

        let image = self.gateway().image();
        let topology = image.topology();
        let [queues, exchanges, bindings] = image.topology().usage();
        let creates_all = self.may(Action::Create, Resource::CLUSTER);
        let creates = |target: Protected<'_>| creates_all || self.may_use(Action::Create, &target);
        let creates_queue = |name: &Name| creates(Protected::queue(&name.host, &name.local));
        let creates_exchange = |name: &Name| creates(Protected::exchange(&name.host, &name.local));
        let binds = |it: &Binding| match &it.target {
            Target::Queue(name) => [Action::Write, Action::Create]
                .into_iter()
                .any(|action| self.may_use(action, &Protected::queue(&it.source.host, name))),
            Target::Exchange(name) => {
                self.may_use(Action::Write, &Protected::exchange(&it.source.host, name))
            }
        };

        let (what, usage, count_for_user): (_, _, &dyn Fn() -> usize) = match request {
            TopologyRequest::DeclareQueue { declared: it, .. }
                if topology.queue(&it.name.host, &it.name.local).is_none() =>
            {
                ("queues", queues, &|| {
                    topology.queues().filter(|it| creates_queue(&it.declared.name)).count()
                })
            }
            TopologyRequest::DeclareExchange(it)
                if topology.exchange(&it.name.host, &it.name.local).is_none() =>
            {
                ("exchanges", exchanges, &|| {
                    topology.exchanges().filter(|it| creates_exchange(&it.name)).count()
                })
            }
            TopologyRequest::Bind(new)
                if !share::admits(bindings, 1, || bindings.0)
                    && topology
                        .bindings_to(&new.source.host, &new.target)
                        .all(|it| **it != *new) =>
            {
                ("bindings", bindings, &|| {
                    topology.bindings().filter(|it| creates_all || binds(it)).count()
                })
            }
            _ => return Ok(()),
        };

        Kind::Busy.unless(
            share::admits(usage, 1, count_for_user),
            format_args!("the user has its share of the cluster's {} {what}", usage.1),
        )
    }
}
