//! Starts and stops RabbitMQ's management API, which has an HTTP server of its own.

use broker::config::Protocol;

use crate::serve::adapter::Entry;
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: None,
    adapter: cfg_select! {
        all(feature = "amqp", feature = "http") => Some(crate::serve::adapter::boxed::<built::Management>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::AMQP_MANAGEMENT,
    label: "management",
    feature: if cfg!(feature = "amqp") { "http" } else { "amqp" },
    addresses: |config| config.amqp.management_listeners.clone(),
};

#[cfg(all(feature = "amqp", feature = "http"))]
mod built {
    use gateway::Gateway;
    use http::Server;

    use crate::serve::adapter::{Adapter, Node, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::amqp_management::LISTENERS;
    use crate::serve::sockets::{Binder, Sockets, start_server};

    #[derive(Default)]
    pub(super) struct Management {
        sockets: Sockets,
        server: Option<Server>,
    }

    impl Adapter for Management {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.sockets = binder.bind(&LISTENERS).await?;
            Ok(())
        }

        fn serve(&mut self, node: &Node<'_>) {
            let new = || {
                Server::new(
                    node.gateway.clone(),
                    node.open_files_max,
                    amqp::management::additions(),
                )
            };
            self.server = start_server(&mut self.sockets, new, |server, socket, tls| {
                amqp::note_listener(node.gateway, "http", &socket, tls);
                server.listen(socket, tls);
            });
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::FailReadiness
                && let Some(server) = &self.server
            {
                server.leave();
            }
            if phase == StopPhase::CloseHttp
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }
}
