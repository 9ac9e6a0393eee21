//! Accepts the connections of classic clients, and makes their TLS handshakes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use broker::config::{BrokerConfig, FrontEnd};
use broker::security::ConnectionInfo;
use env::net::Listener;
use gateway::Gateway;
use listeners::{ConnectionAcceptor, HandshakeOutcome, Tls};

use super::client::{ClientRegistry, Endpoint};
use super::connection;
use super::limits::HANDSHAKE_TIME;
use crate::driver::serving::Driver;

/// The front end for RocketMQ's classic clients.
pub struct RemotingServer {
    registry: Arc<ClientRegistry>,
    service: ConnectionAcceptor,
}

impl RemotingServer {
    /// Creates the server for RocketMQ's Remoting protocol, and registers it for transaction checks
    /// and group notifications. It does not listen yet.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>) -> RemotingServer {
        let registry = Arc::new(ClientRegistry::new(gateway));
        let gateway = &registry.gateway;
        let driver = gateway.extension::<Driver>();
        driver
            .transaction_checkers
            .lock()
            .push(Arc::<ClientRegistry>::downgrade(&registry));
        // This fails only if the node has such a server already.
        let _ = driver
            .notification_sink
            .set(Arc::<ClientRegistry>::downgrade(&registry));
        let service =
            ConnectionAcceptor::new(registry.connection_counts.clone(), gateway.connections())
                .supervised_by(gateway.env().supervisor.clone());
        RemotingServer { registry, service }
    }

    /// Accepts the connections of a listener until the server stops. Drops a connection if its
    /// address has too many unauthenticated ones, or if its TLS handshake fails.
    pub fn listen(&self, listener: Listener, tls: Tls) {
        let Ok(bound_address) = listener.local_address() else {
            return;
        };
        let registry = self.registry.clone();
        let endpoint = Arc::new(advertised_endpoint(
            &self.registry.gateway.config(),
            bound_address,
        ));
        self.service.listen(listener, move |stream, peer| {
            let registry = registry.clone();
            let endpoint = endpoint.clone();
            async move {
                let auth = registry.gateway.guard();
                let mut connection_info = ConnectionInfo::new(FrontEnd::RocketMq, peer.ip());
                let unauthenticated_slot = auth.track_unauthenticated(peer.ip())?;
                let handshake = listeners::accept_tls(
                    auth,
                    stream,
                    &mut connection_info,
                    (tls, &[]),
                    HANDSHAKE_TIME,
                )
                .await;
                let stream = match handshake {
                    Ok(stream) => stream,
                    Err(error) => {
                        tracing::debug!(%peer, %error, "RocketMQ handshake failed");
                        return None;
                    }
                };

                let connection = connection::serve(
                    registry,
                    endpoint,
                    stream,
                    peer,
                    connection_info,
                    unauthenticated_slot,
                );
                let serving: HandshakeOutcome = (Box::pin(connection), None);
                Some(serving)
            }
        });
    }

    /// Ends all connections. Their members stay in their groups, and come back at another node.
    pub async fn stop(self) {
        self.service.stop().await;
    }
}

/// The addresses that clients are told for a listener that is bound to `bound`.
///
/// Without a setting, routes name the bound address. A listener on all interfaces gets the host
/// that Kafka clients are told.
fn advertised_endpoint(config: &BrokerConfig, bound: SocketAddr) -> Endpoint {
    let advertised = config.rocketmq.remoting_address.clone().unwrap_or_else(|| {
        let listeners = || config.advertised_listeners.iter();
        let for_clients = listeners().find(|listener| listener.name != config.node_listener);
        match for_clients.or(listeners().next()) {
            Some(kafka) if bound.ip().is_unspecified() => broker::config::Listener {
                port: bound.port(),
                ..kafka.clone()
            }
            .host_and_port(),
            _ => bound.to_string(),
        }
    });
    // Message ids can hold only an IPv4 address.
    let host = advertised.parse().unwrap_or(match bound.ip() {
        IpAddr::V4(ip) => SocketAddrV4::new(ip, bound.port()),
        IpAddr::V6(_) => SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, bound.port()),
    });
    Endpoint { advertised, host }
}
