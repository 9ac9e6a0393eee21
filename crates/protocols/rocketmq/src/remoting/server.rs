//! Accepts the connections of classic clients, and makes their TLS handshakes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use broker::config::{BrokerConfig, FrontEnd};
use broker::security::Entrance;
use env::net::Listener;
use gateway::Gateway;
use listeners::{Service, Serving, Tls};

use super::client::{Directory, Door};
use super::connection;
use super::limits::HANDSHAKE_TIME;
use crate::driver::serving::Driver;

/// The front end for RocketMQ's classic clients.
pub struct RemotingServer {
    directory: Arc<Directory>,
    service: Service,
}

impl RemotingServer {
    /// Starts a front end that does not listen yet.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>) -> RemotingServer {
        let directory = Arc::new(Directory::new(gateway));
        let gateway = &directory.gateway;
        let driver = gateway.part::<Driver>();
        driver.checkers.lock().push(Arc::<Directory>::downgrade(&directory));
        let _ = driver.audience.set(Arc::<Directory>::downgrade(&directory));
        let service = Service::new(directory.connections.clone(), gateway.connections())
            .supervised_by(gateway.env().supervisor.clone());
        RemotingServer { directory, service }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, listener: Listener, tls: Tls) {
        let Ok(bound) = listener.local_address() else { return };
        let directory = self.directory.clone();
        let door = Arc::new(door(&self.directory.gateway.config(), bound));
        self.service.listen(listener, move |stream, peer| {
            let directory = directory.clone();
            let door = door.clone();
            async move {
                let guard = directory.gateway.guard();
                let mut entrance = Entrance::new(FrontEnd::RocketMq, peer.ip());
                let stranger = guard.count_stranger(peer.ip())?;
                let secured =
                    listeners::secure(guard, stream, &mut entrance, (tls, &[]), HANDSHAKE_TIME)
                        .await;
                let stream = secured
                    .inspect_err(
                        |error| tracing::debug!(%peer, %error, "RocketMQ handshake failed"),
                    )
                    .ok()?;
                let serving: Serving = (
                    Box::pin(connection::serve(
                        (directory, door),
                        (stream, peer),
                        entrance,
                        stranger,
                    )),
                    None,
                );
                Some(serving)
            }
        });
    }

    /// Ends all connections. Their members stay in their groups, and come back at another node.
    pub async fn stop(self) {
        self.service.stop().await;
    }
}

/// Without a setting, routes name the listener. One for all interfaces gets the host that Kafka clients are told.
fn door(config: &BrokerConfig, bound: SocketAddr) -> Door {
    let advertised = config.rocketmq.remoting_address.clone().unwrap_or_else(|| {
        let all = || config.advertised_listeners.iter();
        match all().find(|it| it.name != config.node_listener).or(all().next()) {
            Some(kafka) if bound.ip().is_unspecified() => {
                broker::config::Listener { port: bound.port(), ..kafka.clone() }.host_and_port()
            }
            _ => bound.to_string(),
        }
    });
    let host = advertised.parse().unwrap_or(match bound.ip() {
        IpAddr::V4(ip) => SocketAddrV4::new(ip, bound.port()),
        IpAddr::V6(_) => SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, bound.port()),
    });
    Door { advertised, host }
}
