//! Binds the listeners of the protocols beside Kafka, and records their addresses.

use std::net::SocketAddr;

use broker::config::{BrokerConfig, Protocol};
use env::Env;
use env::net::Listener as Socket;
use listeners::{Tls, bind};

use super::failure::StartError;

/// One `listeners` setting of a protocol.
pub(super) struct ListenerSetting {
    pub(super) protocol: Protocol,
    /// The first word of a listener's line in the output of `walser start`.
    pub(super) label: &'static str,
    /// The Cargo feature that a build needs for these listeners.
    pub(super) feature: &'static str,
    /// Reads the setting.
    pub(super) read_addresses: fn(&BrokerConfig) -> Vec<String>,
}

impl ListenerSetting {
    /// Whether the settings ask for such a listener. A default does not count.
    pub(super) fn is_requested(&self, config: &BrokerConfig) -> bool {
        config.derived_listener(self.protocol).is_some()
            || (config.has_listeners_of(self.protocol) && !(self.read_addresses)(config).is_empty())
    }
}

/// A bound listener of a protocol other than Kafka and HTTP.
#[derive(Clone, Copy, Debug)]
pub struct BoundListener {
    /// What it serves.
    pub protocol: Protocol,
    /// The first word of its line in the output of `walser start`.
    pub label: &'static str,
    /// Where clients connect.
    pub address: SocketAddr,
}

/// Where the protocols of a node listen, in the order of binding.
#[derive(Default)]
pub(super) struct BoundAddresses {
    pub(super) listeners: Vec<BoundListener>,
    pub(super) console_urls: Vec<String>,
}

impl BoundAddresses {
    pub(super) fn of_protocol(&self, protocol: Protocol) -> Vec<SocketAddr> {
        let listeners = self
            .listeners
            .iter()
            .filter(|listener| listener.protocol == protocol);
        listeners.map(|listener| listener.address).collect()
    }
}

/// Binds listeners for the adapters.
pub(super) struct Binder<'a> {
    pub(super) env: &'a Env,
    pub(super) config: &'a BrokerConfig,
    pub(super) addresses: BoundAddresses,
}

impl Binder<'_> {
    /// Binds the listeners of one protocol other than Kafka. Their addresses come from the
    /// protocol's own `listeners` setting, or from the host of the Kafka listener if the setting
    /// `protocols` enables it.
    ///
    /// One port accepts clients with and without TLS, unless TLS is required. A listener that other
    /// machines can reach needs authentication. A default listener that cannot be bound is left out
    /// with a warning.
    pub(super) async fn bind(&mut self, setting: &ListenerSetting) -> Result<Sockets, StartError> {
        let config = self.config;
        let protocol = setting.protocol;
        let setting_name = protocol.listeners_setting();
        let is_default = !config.has_listeners_of(protocol);
        let derived_listener = config.derived_listener(protocol);
        let (configured_addresses, requires_tls) = match &derived_listener {
            Some((listener, has_tls)) => (vec![listener.host_and_port()], *has_tls),
            None => (
                (setting.read_addresses)(config),
                configured_listeners_require_tls(config, protocol),
            ),
        };

        let mut sockets = Vec::new();
        for configured_address in configured_addresses {
            if configured_address.contains("://") {
                return Err(StartError::Settings(format!(
                    "{setting_name} cannot have '{configured_address}': write HOST:PORT, which takes TLS too"
                )));
            }

            let bound = if is_default {
                bind::bind_default(self.env, &configured_address).await
            } else {
                bind::bind(self.env, &configured_address).await
            };
            let (socket, address) = match bound {
                Ok(bound) => bound,
                Err(error) if is_default && derived_listener.is_none() => {
                    tracing::warn!(%error, protocol = protocol.name, "a protocol is not served");
                    continue;
                }
                Err(error) => {
                    return Err(StartError::Settings(format!(
                        "cannot listen on {configured_address}: {error}; set {setting_name} to a free HOST:PORT"
                    )));
                }
            };

            let needs_protection = !address.ip().is_loopback() && !config.security.allows_insecure;
            if needs_protection && !config.security.enforces_acls {
                return Err(StartError::Settings(format!(
                    "{setting_name}={configured_address} lets other machines in without authentication; start with --secure, \
                     or with --insecure on a network that you trust"
                )));
            }

            let socket = listeners::proxy::apply_proxy_settings(socket, &config.security);
            let tls = if requires_tls || needs_protection {
                Tls::Required
            } else {
                Tls::Optional
            };
            sockets.push(BoundSocket {
                socket,
                address,
                tls,
            });
            self.addresses.listeners.push(BoundListener {
                protocol,
                label: setting.label,
                address,
            });
        }
        Ok(sockets)
    }
}

/// Whether the listeners in a protocol's own `listeners` setting reject plaintext even on loopback.
/// They do if all Kafka listeners have TLS.
fn configured_listeners_require_tls(config: &BrokerConfig, protocol: Protocol) -> bool {
    // RocketMQ's classic client for Go has no TLS.
    let is_rocketmq = [Protocol::ROCKETMQ, Protocol::ROCKETMQ_REMOTING].contains(&protocol);
    let kafka_has_tls = config
        .security
        .listeners
        .iter()
        .all(|listener| listener.protocol.has_tls());
    kafka_has_tls && !config.security.allows_insecure && !is_rocketmq
}

/// The listeners of one setting. Empty if the protocol is turned off.
pub(super) type Sockets = Vec<BoundSocket>;

/// A listener that is bound but not served yet.
pub(super) struct BoundSocket {
    pub(super) socket: Socket,
    pub(super) address: SocketAddr,
    pub(super) tls: Tls,
}

/// Creates a server and passes each of `sockets` to `listen`. Without sockets, creates no server
/// and returns `None`.
pub(super) fn start_server<S>(
    sockets: &mut Sockets,
    new_server: impl FnOnce() -> S,
    listen: impl Fn(&S, Socket, Tls),
) -> Option<S> {
    if sockets.is_empty() {
        return None;
    }

    let server = new_server();
    for BoundSocket { socket, tls, .. } in sockets.drain(..) {
        listen(&server, socket, tls);
    }
    Some(server)
}
