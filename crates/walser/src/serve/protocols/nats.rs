//! Starts and stops NATS over TCP and WebSocket, and tells the cluster where clients reach this
//! node.

use broker::Broker;
use broker::config::Protocol;
use broker::internal::ACTORS_TOPIC;

use crate::serve::adapter::{Entry, RequiredDriver};
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[TCP_LISTENERS, WEBSOCKET_LISTENERS],
    driver: Some(RequiredDriver {
        feature: "nats",
        is_used: has_services_or_streams,
    }),
    adapter: cfg_select! {
        feature = "nats" => Some(crate::serve::adapter::new_adapter::<built::Nats>),
        _ => None,
    },
};

const TCP_LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::NATS,
    label: "nats",
    feature: "nats",
    read_addresses: |config| config.nats.listeners.clone(),
};

const WEBSOCKET_LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::NATS_WEBSOCKET,
    label: "nats-ws",
    feature: "nats",
    read_addresses: |config| config.nats.websocket_listeners.clone(),
};

fn has_services_or_streams(broker: &Broker) -> bool {
    let image = broker.image();
    image.topic(ACTORS_TOPIC).is_some()
        || image.services().iter().next().is_some()
        || !image.streams().is_empty()
}

#[cfg(feature = "nats")]
mod built {
    use std::net::SocketAddr;

    use broker::config::{BrokerConfig, Listener};
    use env::Env;
    use gateway::Gateway;
    use nats::{Server, Transport};

    use crate::serve::adapter::{Adapter, ServeContext, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::nats::{TCP_LISTENERS, WEBSOCKET_LISTENERS};
    use crate::serve::sockets::{Binder, BoundSocket, Sockets};

    #[derive(Default)]
    pub(super) struct Nats {
        tcp_sockets: Sockets,
        websocket_sockets: Sockets,
        server: Option<Server>,
    }

    impl Adapter for Nats {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.tcp_sockets = binder.bind(&TCP_LISTENERS).await?;
            self.websocket_sockets = binder.bind(&WEBSOCKET_LISTENERS).await?;
            Ok(())
        }

        fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
            nats::attach(gateway);
        }

        #[cfg(feature = "http")]
        fn add_routes(&self, additions: &mut http::routes::Additions) {
            additions.routes.push(nats::routes);
        }

        /// Starts the NATS server on the bound TCP and WebSocket sockets, if there are any. It
        /// advertises the first TCP socket.
        fn serve(&mut self, context: &ServeContext<'_>) {
            if self.tcp_sockets.is_empty() && self.websocket_sockets.is_empty() {
                return;
            }

            let server = Server::new(context.gateway.clone(), context.open_files_max);
            if let Some(first) = self.tcp_sockets.first() {
                server.advertise(advertised_address(&context.gateway.config(), first.address));
            }

            for BoundSocket { socket, tls, .. } in self.tcp_sockets.drain(..) {
                server.listen(socket, tls, Transport::Tcp);
            }
            for BoundSocket { socket, tls, .. } in self.websocket_sockets.drain(..) {
                server.listen(socket, tls, Transport::WebSocket);
            }
            self.server = Some(server);
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::RedirectClients
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }

    /// Returns the address to advertise to NATS clients: the configured one, or else
    /// `bound_address`. A wildcard address is useless to clients, so it gets the host of an
    /// advertised Kafka listener, preferably not the inter-broker one.
    fn advertised_address(config: &BrokerConfig, bound_address: SocketAddr) -> String {
        if let Some(address) = &config.nats.advertised {
            return address.clone();
        }

        let kafka_listeners = &config.advertised_listeners;
        let client_listener = kafka_listeners
            .iter()
            .find(|listener| listener.name != config.node_listener)
            .or(kafka_listeners.first());
        match client_listener {
            Some(listener) if bound_address.ip().is_unspecified() => Listener {
                port: bound_address.port(),
                ..listener.clone()
            }
            .host_and_port(),
            _ => bound_address.to_string(),
        }
    }
}
