//! Starts and stops the listeners of STOMP. `amqp_driver.rs` has the queues behind them.

use broker::config::Protocol;

use crate::serve::adapter::Entry;
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: None,
    adapter: cfg_select! {
        feature = "stomp" => Some(crate::serve::adapter::boxed::<built::Stomp>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::STOMP,
    label: "stomp",
    feature: "stomp",
    addresses: |config| config.amqp.stomp_listeners.clone(),
};

#[cfg(feature = "stomp")]
mod built {
    use gateway::Gateway;
    use listeners::Service;

    use crate::serve::adapter::{Adapter, Node, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::stomp::LISTENERS;
    use crate::serve::sockets::{Binder, Sockets, start_server};

    #[derive(Default)]
    pub(super) struct Stomp {
        sockets: Sockets,
        service: Option<Service>,
    }

    impl Adapter for Stomp {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.sockets = binder.bind(&LISTENERS).await?;
            Ok(())
        }

        fn serve(&mut self, node: &Node<'_>) {
            let new = || amqp::stomp::service(node.gateway.clone(), node.open_files_max);
            self.service = start_server(&mut self.sockets, new, |service, socket, tls| {
                amqp::note_listener(node.gateway, "stomp", &socket, tls);
                amqp::stomp::listen(service, node.gateway.clone(), socket, tls);
            });
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::RefuseConnections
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
