//! Binds and serves Kafka's listeners. Every build has them, and the other nodes use one, so Kafka
//! has no adapter.

use std::net::SocketAddr;

use broker::NodeInStartup;
use broker::config::{BrokerConfig, Listener, Source};
use env::Env;
use env::net::Listener as Socket;
use kafka::StartupServer;
use metadata::Endpoint;

use super::failure::{StartError, listen_error};

/// Listeners that are bound but not served yet. The lists have the order of the setting
/// `listeners`.
pub(super) struct KafkaListeners {
    names: Vec<String>,
    sockets: Vec<Socket>,
    addresses: Vec<SocketAddr>,
    /// The index of the listener that other nodes connect to.
    inter_broker_index: Option<usize>,
}

/// The inter-broker listener, while it serves other nodes for a node that still waits for its
/// cluster.
pub(super) struct StartupListener {
    index: usize,
    server: StartupServer,
}

impl KafkaListeners {
    /// Binds a socket for each configured Kafka listener, and records which one is the inter-broker
    /// listener.
    pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Self, StartError> {
        let mut sockets = Vec::new();
        let mut addresses = Vec::new();
        for listener in &config.listeners {
            let to_start_error = |error| listen_error(listener, &error);
            let bound = listeners::bind::bind(env, &listener.host_and_port()).await;
            let (mut socket, _) = bound.map_err(to_start_error)?;
            if has_default_host(config) {
                socket = listeners::bind::bind_both_loopbacks(env, socket).await;
            }

            addresses.push(socket.local_address().map_err(to_start_error)?);
            // Marks the socket if the settings put a load balancer in front of it.
            sockets.push(listeners::proxy::apply_proxy_settings(
                socket,
                &config.security,
            ));
        }

        let names: Vec<String> = config
            .listeners
            .iter()
            .map(|listener| listener.name.clone())
            .collect();
        let inter_broker_index = names.iter().position(|name| *name == config.node_listener);
        Ok(KafkaListeners {
            names,
            sockets,
            addresses,
            inter_broker_index,
        })
    }

    /// Returns the advertised endpoint of each listener. An advertised port of 0 becomes the port
    /// that the system has assigned.
    pub(super) fn advertised_endpoints(&self, config: &BrokerConfig) -> Vec<Endpoint> {
        let advertised = config.advertised_listeners.iter().zip(&self.addresses);
        advertised
            .zip(&config.security.listeners)
            .map(
                |((Listener { name, host, port }, address), security)| Endpoint {
                    name: name.clone(),
                    host: host.clone(),
                    port: if *port == 0 { address.port() } else { *port },
                    security: security.protocol,
                },
            )
            .collect()
    }

    /// Serves other nodes on the inter-broker listener while this node still waits for its cluster,
    /// until [`Self::close_startup_listener`]. Returns `None` if there is no such listener.
    pub(super) fn open_startup_listener(
        &mut self,
        waiting_node: &NodeInStartup,
    ) -> Option<StartupListener> {
        let index = self.inter_broker_index?;
        Some(StartupListener {
            index,
            server: StartupServer::open(waiting_node, self.sockets.remove(index)),
        })
    }

    /// Stops the temporary server that has served other nodes during startup, and takes its socket
    /// back for the real Kafka server.
    pub(super) async fn close_startup_listener(
        &mut self,
        listener: StartupListener,
    ) -> Result<(), StartError> {
        let Some(socket) = listener.server.close().await else {
            return Err(StartError::System(
                "the listener for other nodes stopped".to_owned(),
            ));
        };
        self.sockets.insert(listener.index, socket);
        Ok(())
    }

    /// Hands all listeners to `server`, and returns their addresses.
    pub(super) fn serve(self, server: &kafka::Server) -> Vec<SocketAddr> {
        for (name, socket) in self.names.iter().zip(self.sockets) {
            server.listen_as(name, socket);
        }
        self.addresses
    }
}

/// Whether nothing has named a host for Kafka's listener. `--port` and `--secure` keep the default
/// one.
fn has_default_host(config: &BrokerConfig) -> bool {
    config
        .settings()
        .explicit("listeners")
        .iter()
        .all(|setting| match &setting.source {
            Source::Flag(flag) => ["--port", "--secure"].contains(&&**flag),
            _ => false,
        })
}
