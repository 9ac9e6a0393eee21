//! Tells of the listeners that have left their default ports, where their clients will look for them.

use std::net::SocketAddr;

use broker::config::{BrokerConfig, Protocol};
use walser::serve::Running;

/// A line for each.
pub(crate) fn moved_ports(config: &BrokerConfig, running: &Running) -> String {
    let port = |addresses: &[SocketAddr]| addresses.first().map(SocketAddr::port);
    let of_url = |url: &String| url.split('/').nth(2)?.rsplit_once(':')?.1.parse().ok();
    let all = [
        (Protocol::HTTP, running.urls.first().and_then(of_url)),
        (Protocol::ROCKETMQ, port(&running.rocketmq)),
        (Protocol::ROCKETMQ_REMOTING, port(&running.rocketmq_remoting)),
        (Protocol::MQTT, port(&running.mqtt)),
        (Protocol::AMQP, port(&running.amqp)),
        (Protocol::AMQP_MANAGEMENT, port(&running.amqp_management)),
        (Protocol::STOMP, port(&running.stomp)),
        (Protocol::NATS, port(&running.nats)),
    ];

    let line = |(protocol, port): (Protocol, Option<u16>)| {
        let usual = config.beside_kafka(protocol).map_or(protocol.port, |it| it.0.port);
        let port = port.filter(|it| *it != usual && !config.has_listeners_of(protocol))?;
        Some(format!("attention  port {usual} is taken, so {} listens on {port}\n", protocol.name))
    };
    all.into_iter().filter_map(line).collect()
}
