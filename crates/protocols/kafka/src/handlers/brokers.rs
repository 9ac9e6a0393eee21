//! Brokers as responses show them: id, host and port.
//!
//! A client gets the endpoints of the listener that it connected to, because it may not reach
//! another one. A broker without an endpoint of that name is shown with its first endpoint.

use broker::{BrokerImage, Image, NodeId};
use wire::Str;

/// A broker that clients can connect to.
pub(super) struct BrokerEndpoint {
    pub(super) id: i32,
    pub(super) host: Str,
    pub(super) port: i32,
    pub(super) rack: Option<Str>,
    pub(super) fenced: bool,
}

/// The id for "no broker".
pub(super) const NO_BROKER_ID: i32 = -1;

/// All registered brokers, by id.
pub(super) fn registered(image: &Image, listener_name: &str) -> Vec<BrokerEndpoint> {
    image
        .brokers()
        .filter_map(|broker| endpoint_of(broker, listener_name))
        .collect()
}

/// The brokers that are alive, by id.
pub(super) fn alive(image: &Image, listener_name: &str) -> Vec<BrokerEndpoint> {
    let alive = image.brokers().filter(|broker| !broker.fenced);
    alive
        .filter_map(|broker| endpoint_of(broker, listener_name))
        .collect()
}

/// The brokers that a client should know: those that are alive, or all while the whole cluster
/// stops. After an empty list, librdkafka forgets every address and never connects again.
pub(super) fn advertised(image: &Image, listener_name: &str) -> Vec<BrokerEndpoint> {
    let alive = alive(image, listener_name);
    if alive.is_empty() {
        registered(image, listener_name)
    } else {
        alive
    }
}

/// A broker, if it is alive.
pub(super) fn find_alive(image: &Image, listener_name: &str, id: NodeId) -> Option<BrokerEndpoint> {
    image
        .broker(id)
        .filter(|broker| !broker.fenced)
        .and_then(|broker| endpoint_of(broker, listener_name))
}

/// The broker that clients send changes of the cluster to. Any broker accepts them. Prefers the
/// leader of the quorum, which saves a hop.
pub(super) fn controller_id(image: &Image) -> i32 {
    let leader = image.controller().filter(|leader| image.is_alive(*leader));
    let any_alive_broker = || {
        image
            .brokers()
            .find(|broker| !broker.fenced)
            .map(|broker| broker.id)
    };
    leader
        .or_else(any_alive_broker)
        .map_or(NO_BROKER_ID, |id| id.0)
}

/// A broker with its endpoint for the listener `listener_name`, or else its first one. `None` if it
/// has no endpoint.
fn endpoint_of(broker: &BrokerImage, listener_name: &str) -> Option<BrokerEndpoint> {
    let on_listener = broker
        .endpoints
        .iter()
        .find(|endpoint| endpoint.name == listener_name);
    let endpoint = on_listener.or(broker.endpoints.first())?;
    Some(BrokerEndpoint {
        id: broker.id.0,
        host: Str::from(endpoint.host.as_str()),
        port: i32::from(endpoint.port),
        rack: broker.rack.as_deref().map(Str::from),
        fenced: broker.fenced,
    })
}
