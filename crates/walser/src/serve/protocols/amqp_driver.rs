//! Starts the driver of the queues that AMQP and STOMP share.
//!
//! It stands before both in the list, so that their connections end cleanly before their listeners
//! cut them off.

use broker::Broker;

use crate::serve::adapter::{Entry, RequiredDriver};

pub(super) const ENTRY: Entry = Entry {
    listeners: &[],
    driver: Some(RequiredDriver {
        feature: "amqp",
        is_used: has_queues,
    }),
    adapter: cfg_select! {
        any(feature = "amqp", feature = "stomp") => Some(crate::serve::adapter::new_adapter::<built::AmqpDriver>),
        _ => None,
    },
};

fn has_queues(broker: &Broker) -> bool {
    broker.image().topology().queues().next().is_some()
}

#[cfg(any(feature = "amqp", feature = "stomp"))]
mod built {
    use env::Env;
    use gateway::Gateway;

    use crate::serve::adapter::{Adapter, StopPhase};

    #[derive(Default)]
    pub(super) struct AmqpDriver;

    impl Adapter for AmqpDriver {
        fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
            amqp::attach(gateway);
        }

        #[cfg(feature = "http")]
        fn add_routes(&self, additions: &mut http::routes::Additions) {
            additions.routes.push(amqp::routes);
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, gateway: &Gateway) {
            if phase == StopPhase::DrainConnections {
                amqp::close_connections(gateway).await;
            }
        }
    }
}
