//! Starts and stops the listeners of STOMP. `amqp_driver.rs` has the queues behind them.

use broker::config::Protocol;

use crate::serve::adapter::Entry;
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: None,
    adapter: cfg_select! {
        feature = "stomp" => Some(crate::serve::adapter::new_adapter::<built::Stomp>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::STOMP,
    label: "stomp",
    feature: "stomp",
    read_addresses: |config| config.amqp.stomp_listeners.clone(),
};

#[cfg(feature = "stomp")]
mod built {
    use gateway::Gateway;
    use listeners::ConnectionAcceptor;

    use crate::serve::adapter::{Adapter, ServeContext, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::stomp::LISTENERS;
    use crate::serve::sockets::{Binder, Sockets, start_server};

    #[derive(Default)]
    pub(super) struct Stomp {
        sockets: Sockets,
        service: Option<ConnectionAcceptor>,
    }

    impl Adapter for Stomp {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.sockets = binder.bind(&LISTENERS).await?;
            Ok(())
        }

        /// Starts to accept STOMP connections on the bound sockets, and registers each listener
        /// with the management API.
        fn serve(&mut self, context: &ServeContext<'_>) {
            let new_service =
                || amqp::stomp::service(context.gateway.clone(), context.open_files_max);
            self.service = start_server(&mut self.sockets, new_service, |service, socket, tls| {
                amqp::register_listener(context.gateway, "stomp", &socket, tls);
                amqp::stomp::listen(service, context.gateway.clone(), socket, tls);
            });
        }

        /// Takes part in the node's phased shutdown: first stops accepting connections, and in a
        /// later phase ends the open ones.
        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::StopAccepting
                && let Some(service) = &self.service
            {
                service.close();
            }
            if phase == StopPhase::DrainConnections
                && let Some(service) = self.service.take()
            {
                service.stop().await;
            }
        }
    }
}
