//! Reports the listeners that have left their default ports, where their clients will look for
//! them.

use broker::config::{BrokerConfig, Protocol};
use walser::serve::RunningNode;

/// Formats a warning line for each protocol whose default port was in use, so that its first
/// listener has taken another one.
pub(crate) fn format_port_warnings(config: &BrokerConfig, running: &RunningNode) -> String {
    let console_port = running
        .console_urls
        .first()
        .and_then(|url| port_of_url(url));
    let mut ports = Vec::from_iter(console_port.map(|port| (Protocol::HTTP, port)));
    ports.extend(
        running
            .listeners()
            .iter()
            .map(|listener| (listener.protocol, listener.address.port())),
    );
    ports.dedup_by_key(|(protocol, _)| *protocol);

    let mut lines = String::new();
    for (protocol, port) in ports {
        let default_port = config
            .derived_listener(protocol)
            .map_or(protocol.port, |(listener, _)| listener.port);
        if port != default_port && !config.has_listeners_of(protocol) {
            let name = protocol.name;
            lines +=
                &format!("attention  port {default_port} is taken, so {name} listens on {port}\n");
        }
    }
    lines
}

fn port_of_url(url: &str) -> Option<u16> {
    let authority = url.split('/').nth(2)?;
    let (_, port) = authority.rsplit_once(':')?;
    port.parse().ok()
}
