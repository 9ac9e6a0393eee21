//! Binds the addresses of `rocketmq.listeners`, and starts the front end on them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::config::BrokerConfig;
use env::Env;
use env::net::Listener;
use rocketmq::Server;

use super::StartError;

/// Ports that are tried from the default on, before the system chooses one.
const PORTS_TRIED: u16 = 100;

/// The bound listeners.
pub(super) struct Sockets(Vec<(Listener, SocketAddr)>);

impl Sockets {
    pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Sockets, StartError> {
        let (mut sockets, is_default) = (Vec::new(), config.rocketmq.has_default_listener);
        for text in &config.rocketmq.listeners {
            match listen(env, text, is_default).await {
                Ok((_, address))
                    if needs_protection(config, address) && !config.security.is_enforced =>
                {
                    return Err(StartError::Settings(format!(
                        "rocketmq.listeners={text} lets other machines in without a login; start with --secure, \
                         or with --insecure on a network that you trust"
                    )));
                }
                Ok(bound) => sockets.push(bound),
                Err(error) if is_default => {
                    tracing::warn!(%error, "RocketMQ clients are not served");
                }
                Err(error) => {
                    return Err(StartError::Settings(format!(
                        "cannot listen on {text}: {error}; set rocketmq.listeners to a free HOST:PORT"
                    )));
                }
            }
        }
        Ok(Sockets(sockets))
    }

    /// Returns the front end and its addresses.
    pub(super) fn serve(self, broker: &Arc<Broker>) -> (Server, Vec<SocketAddr>) {
        let (mut server, addresses) =
            (Server::new(broker.clone()), self.0.iter().map(|it| it.1).collect());
        for (socket, address) in self.0 {
            server.listen(socket, needs_protection(&broker.config(), address));
        }
        (server, addresses)
    }
}

fn needs_protection(config: &BrokerConfig, address: SocketAddr) -> bool {
    !address.ip().is_loopback() && !config.security.allows_insecure
}

async fn listen(env: &Env, text: &str, may_move: bool) -> io::Result<(Listener, SocketAddr)> {
    let address = *env.net.resolve(text).await?.first().ok_or(io::ErrorKind::NotFound)?;
    let mut others = (1..PORTS_TRIED).map(|step| address.port().saturating_add(step)).chain([0]);
    let mut bound = env.net.listen(address).await;
    while may_move
        && bound.is_err()
        && let Some(port) = others.next()
    {
        bound = env.net.listen(SocketAddr::new(address.ip(), port)).await;
    }
    let socket = bound?;
    socket.local_address().map(|address| (socket, address))
}
