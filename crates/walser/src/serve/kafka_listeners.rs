//! Binds and serves Kafka's listeners. Every build has them, and the other nodes use one, so Kafka has no adapter.

use std::net::SocketAddr;

use broker::WaitingNode;
use broker::config::{BrokerConfig, Listener, Source};
use env::Env;
use env::net::Listener as Socket;
use kafka::StartupServer;
use metadata::Endpoint;

use super::failure::{StartError, cannot_listen};

/// Listeners that are bound but not served yet. The lists have the order of the setting `listeners`.
pub(super) struct KafkaListeners {
    names: Vec<String>,
    sockets: Vec<Socket>,
    addresses: Vec<SocketAddr>,
    /// The index of the listener that other nodes connect to.
    node_listener: Option<usize>,
}

/// The listener for other nodes, while it answers them for a node that waits for its cluster.
pub(super) struct NodeListener {
    index: usize,
    server: StartupServer,
}

impl KafkaListeners {
    /// Binds a socket for each configured Kafka listener, and notes which one is for traffic between nodes.
    pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Self, StartError> {
        let mut sockets = Vec::new();
        let mut addresses = Vec::new();
        for listener in &config.listeners {
            let failed = |error| cannot_listen(listener, &error);
            let may_move_port = false;
            let bound = listeners::bind::bind(env, &listener.host_and_port(), may_move_port).await;
            let (mut socket, _) = bound.map_err(failed)?;
            if has_default_host(config) {
                socket = listeners::bind::on_both_loopbacks(env, socket).await;
            }

            addresses.push(socket.local_address().map_err(failed)?);
            sockets.push(listeners::proxy::behind(socket, &config.security));
        }

        let names: Vec<String> = config.listeners.iter().map(|it| it.name.clone()).collect();
        let node_listener = names.iter().position(|name| *name == config.node_listener);
        Ok(KafkaListeners { names, sockets, addresses, node_listener })
    }

    /// The address that clients of each listener connect to. Port 0 becomes the port that the system chose.
    pub(super) fn endpoints(&self, config: &BrokerConfig) -> Vec<Endpoint> {
        let advertised = config.advertised_listeners.iter().zip(&self.addresses);
        advertised
            .zip(&config.security.listeners)
            .map(|((Listener { name, host, port }, address), security)| Endpoint {
                name: name.clone(),
                host: host.clone(),
                port: if *port == 0 { address.port() } else { *port },
                security: security.protocol,
            })
            .collect()
    }

    /// Answers other nodes until [`Self::close_node_listener`]. `None` if no listener is meant for them.
    pub(super) fn open_node_listener(&mut self, waiting: &WaitingNode) -> Option<NodeListener> {
        let index = self.node_listener?;
        Some(NodeListener {
            index,
            server: StartupServer::open(waiting, self.sockets.remove(index)),
        })
    }

    /// Ends the connections of other nodes, and takes the socket back.
    pub(super) async fn close_node_listener(
        &mut self,
        listener: NodeListener,
    ) -> Result<(), StartError> {
        let Some(socket) = listener.server.close().await else {
            return Err(StartError::System("the listener for other nodes stopped".to_owned()));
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

/// Whether nothing has named a host for Kafka's listener. `--port` and `--secure` keep the default one.
fn has_default_host(config: &BrokerConfig) -> bool {
    config.settings().explicit("listeners").iter().all(|setting| match &setting.source {
        Source::Flag(flag) => ["--port", "--secure"].contains(&&**flag),
        _ => false,
    })
}
