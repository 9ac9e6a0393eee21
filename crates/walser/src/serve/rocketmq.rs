//! Binds the addresses of `rocketmq.listeners`, and starts the front end on them.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::{BrokerConfig, Protocol};
use env::Env;
use env::net::Listener;
use gateway::Gateway;
use listeners::{Tls, bind};
use rocketmq::Server;

use super::StartError;

/// The bound listeners.
pub(super) struct Sockets(Vec<(Listener, SocketAddr, Tls)>);

impl Sockets {
    pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Sockets, StartError> {
        let (mut sockets, is_default) = (Vec::new(), config.rocketmq.has_default_listener);
        let beside = config.beside_kafka(Protocol::ROCKETMQ);
        let has_tls = beside.as_ref().is_some_and(|it| it.1);
        let beside = beside.map(|it| vec![it.0.host_and_port()]);
        for text in beside.as_ref().unwrap_or(&config.rocketmq.listeners) {
            match bind::bind(env, text, is_default).await {
                Ok((_, address))
                    if needs_protection(config, address) && !config.security.is_enforced =>
                {
                    return Err(StartError::Settings(format!(
                        "rocketmq.listeners={text} lets other machines in without a login; start with --secure, \
                         or with --insecure on a network that you trust"
                    )));
                }
                Ok((socket, address)) => {
                    let needs_tls = has_tls || needs_protection(config, address);
                    sockets.push((
                        socket,
                        address,
                        if needs_tls { Tls::Required } else { Tls::Optional },
                    ));
                }
                Err(error) if is_default && beside.is_none() => {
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

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|it| it.1).collect()
    }

    /// `None` if RocketMQ is turned off.
    pub(super) fn serve(self, gateway: &Arc<Gateway>) -> Option<Server> {
        self.0.first()?;
        let server = Server::new(gateway.clone());
        self.0.into_iter().for_each(|(socket, _, tls)| server.listen(socket, tls));
        Some(server)
    }
}

fn needs_protection(config: &BrokerConfig, address: SocketAddr) -> bool {
    !address.ip().is_loopback() && !config.security.allows_insecure
}
