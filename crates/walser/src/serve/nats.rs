//! Binds the two kinds of NATS listeners, and tells the cluster where clients reach this node.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::{BrokerConfig, Listener, Protocol};
use env::Env;
use gateway::Gateway;
use nats::{Server, Transport};

use super::failure::StartError;
use super::sockets::Sockets;

pub(super) struct Bound {
    tcp: Sockets,
    websocket: Sockets,
}

impl Bound {
    pub(super) async fn new(env: &Env, config: &BrokerConfig) -> Result<Bound, StartError> {
        let tcp = Sockets::bind(env, config, Protocol::NATS, &config.nats.listeners).await?;
        let websocket =
            Sockets::bind(env, config, Protocol::NATS_WEBSOCKET, &config.nats.websocket_listeners)
                .await?;
        Ok(Bound { tcp, websocket })
    }

    pub(super) fn addresses(&self) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        (self.tcp.addresses(), self.websocket.addresses())
    }

    /// Starts the front end. `None` if NATS is turned off.
    pub(super) fn serve(self, gateway: &Arc<Gateway>, open_files_max: usize) -> Option<Server> {
        let (tcp, websocket) = self.addresses();
        let server = tcp
            .first()
            .or(websocket.first())
            .map(|_| Server::new(gateway.clone(), open_files_max))?;
        tcp.first().inspect(|it| server.advertise(advertised(&gateway.config(), **it)));
        self.tcp.each(|socket, tls| server.listen(socket, tls, Transport::Tcp));
        self.websocket.each(|socket, tls| server.listen(socket, tls, Transport::WebSocket));
        Some(server)
    }
}

fn advertised(config: &BrokerConfig, bound: SocketAddr) -> String {
    let all = || config.advertised_listeners.iter();
    let kafka = all()
        .find(|it| it.name != config.node_listener)
        .or(all().next())
        .filter(|_| bound.ip().is_unspecified());
    let own = kafka.map_or_else(
        || bound.to_string(),
        |it| Listener { port: bound.port(), ..it.clone() }.host_and_port(),
    );
    config.nats.advertised.clone().unwrap_or(own)
}
