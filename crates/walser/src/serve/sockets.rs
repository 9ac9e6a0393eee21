//! Binds the addresses of a protocol whose listeners take clients with and without TLS.

use std::net::SocketAddr;

use broker::config::{BrokerConfig, Protocol};
use env::Env;
use env::net::Listener;
use listeners::{Tls, bind};

use super::failure::StartError;

/// The bound listeners.
pub(super) struct Sockets(Vec<(Listener, SocketAddr, Tls)>);

impl Sockets {
    /// `own` is the protocol's own `listeners` setting.
    pub(super) async fn bind(
        env: &Env,
        config: &BrokerConfig,
        protocol: Protocol,
        own: &[String],
    ) -> Result<Sockets, StartError> {
        let mut sockets = Vec::new();
        let setting = protocol.setting();
        let is_default = !config.has_listeners_of(protocol);
        let beside = config.beside_kafka(protocol);

        // RocketMQ's own listeners take both on loopback. Its classic client for Go has no TLS.
        let is_secure = !config.security.allows_insecure
            && config.security.listeners.iter().all(|it| it.protocol.has_tls());
        let has_tls = beside.as_ref().map_or(
            is_secure && ![Protocol::ROCKETMQ, Protocol::ROCKETMQ_REMOTING].contains(&protocol),
            |it| it.1,
        );
        let beside = beside.map(|it| vec![it.0.host_and_port()]);

        for text in beside.as_deref().unwrap_or(own) {
            if text.contains("://") {
                return Err(StartError::Settings(format!(
                    "{setting} cannot have '{text}': write HOST:PORT, which takes TLS too"
                )));
            }
            match bind::bind(env, text, is_default).await {
                Ok((_, address))
                    if needs_protection(config, address) && !config.security.is_enforced =>
                {
                    return Err(StartError::Settings(format!(
                        "{setting}={text} lets other machines in without a login; start with --secure, \
                         or with --insecure on a network that you trust"
                    )));
                }
                Ok((socket, address)) => {
                    let needs_tls = has_tls || needs_protection(config, address);
                    sockets.push((
                        listeners::proxy::behind(socket, &config.security),
                        address,
                        if needs_tls { Tls::Required } else { Tls::Optional },
                    ));
                }
                Err(error) if is_default && beside.is_none() => {
                    tracing::warn!(%error, protocol = protocol.name, "a protocol is not served");
                }
                Err(error) => {
                    return Err(StartError::Settings(format!(
                        "cannot listen on {text}: {error}; set {setting} to a free HOST:PORT"
                    )));
                }
            }
        }
        Ok(Sockets(sockets))
    }

    /// Those of RocketMQ's classic clients. A wrong address in their routes would only show in the logs of clients.
    #[cfg(feature = "rocketmq")]
    pub(super) async fn bind_remoting(
        env: &Env,
        config: &BrokerConfig,
    ) -> Result<Sockets, StartError> {
        let is_address = |text: &str| {
            let is_host = |host: &str| !host.is_empty() && !host.contains([' ', ',', ';', '/']);
            text.rsplit_once(':').is_some_and(|(host, port)| {
                is_host(host) && port.parse::<std::num::NonZeroU16>().is_ok()
            })
        };
        if let Some(text) = config.rocketmq.remoting_address.as_ref().filter(|it| !is_address(it)) {
            return Err(StartError::Settings(format!(
                "rocketmq.remoting.advertised.address cannot be '{text}': it takes one HOST:PORT"
            )));
        }
        Sockets::bind(env, config, Protocol::ROCKETMQ_REMOTING, &config.rocketmq.remoting_listeners)
            .await
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|it| it.1).collect()
    }

    /// Starts a front end on them. `None` if the protocol is turned off.
    #[cfg(any(feature = "amqp", feature = "mqtt", feature = "rocketmq", feature = "stomp"))]
    pub(super) fn serve<S>(
        self,
        new: impl FnOnce() -> S,
        listen: impl Fn(&S, Listener, Tls),
    ) -> Option<S> {
        let server = self.0.first().map(|_| new())?;
        self.each(|socket, tls| listen(&server, socket, tls));
        Some(server)
    }

    pub(super) fn each(self, listen: impl Fn(Listener, Tls)) {
        self.0.into_iter().for_each(|(socket, _, tls)| listen(socket, tls));
    }
}

fn needs_protection(config: &BrokerConfig, address: SocketAddr) -> bool {
    !address.ip().is_loopback() && !config.security.allows_insecure
}
