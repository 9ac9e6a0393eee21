//! Reports the listeners that have left their default ports, where their clients will look for them.

use broker::config::{BrokerConfig, Protocol};
use walser::serve::Running;

/// A line for each protocol whose first listener found its default port taken.
pub(crate) fn moved_ports(config: &BrokerConfig, running: &Running) -> String {
    let console_port = running.urls.first().and_then(|url| port_of_url(url));
    let mut ports = Vec::from_iter(console_port.map(|port| (Protocol::HTTP, port)));
    ports.extend(running.listeners().iter().map(|it| (it.protocol, it.address.port())));
    ports.dedup_by_key(|(protocol, _)| *protocol);

    let mut lines = String::new();
    for (protocol, port) in ports {
        let usual =
            config.beside_kafka(protocol).map_or(protocol.port, |(listener, _)| listener.port);
        if port != usual && !config.has_listeners_of(protocol) {
            let name = protocol.name;
            lines += &format!("attention  port {usual} is taken, so {name} listens on {port}\n");
        }
    }
    lines
}

fn port_of_url(url: &str) -> Option<u16> {
    let authority = url.split('/').nth(2)?;
    let (_, port) = authority.rsplit_once(':')?;
    port.parse().ok()
}
