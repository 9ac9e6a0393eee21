//! Brokers as responses show them: id, host and port.
//!
//! A client gets the endpoints of the listener that it connected to (`via`), because it may not reach another one. A broker
//! without an endpoint of that name is shown with its first endpoint.

use broker::{BrokerImage, Image, NodeId};
use wire::Str;

/// A broker that clients can connect to.
pub(super) struct Node {
    pub(super) id: i32,
    pub(super) host: Str,
    pub(super) port: i32,
    pub(super) rack: Option<Str>,
    pub(super) fenced: bool,
}

/// The id for "no broker".
pub(super) const NOBODY: i32 = -1;

/// All registered brokers, by id.
pub(super) fn registered(image: &Image, via: &str) -> Vec<Node> {
    image.brokers().filter_map(|broker| node(broker, via)).collect()
}

/// The brokers that are alive, by id.
pub(super) fn alive(image: &Image, via: &str) -> Vec<Node> {
    let alive = image.brokers().filter(|broker| !broker.fenced);
    alive.filter_map(|broker| node(broker, via)).collect()
}

/// The brokers that a client should know: those that are alive, or all while the whole cluster stops. After an
/// empty list, librdkafka forgets every address and never connects again.
pub(super) fn to_connect_to(image: &Image, via: &str) -> Vec<Node> {
    let alive = alive(image, via);
    if alive.is_empty() { registered(image, via) } else { alive }
}

/// A broker, if it is alive.
pub(super) fn find(image: &Image, via: &str, id: NodeId) -> Option<Node> {
    image.broker(id).filter(|broker| !broker.fenced).and_then(|broker| node(broker, via))
}

/// The broker that clients send changes of the cluster to. Any broker accepts them. Prefers the leader
/// of the quorum, which saves a hop.
pub(super) fn controller(image: &Image) -> i32 {
    let leader = image.controller().filter(|leader| image.is_alive(*leader));
    let anybody = || image.brokers().find(|broker| !broker.fenced).map(|broker| broker.id);
    leader.or_else(anybody).map_or(NOBODY, |id| id.0)
}

/// A broker with its endpoint for the listener `via`, or else its first one. `None` if it has no endpoint.
fn node(broker: &BrokerImage, via: &str) -> Option<Node> {
    let named = broker.endpoints.iter().find(|endpoint| endpoint.name == via);
    let endpoint = named.or(broker.endpoints.first())?;
    Some(Node {
        id: broker.id.0,
        host: Str::from(endpoint.host.as_str()),
        port: i32::from(endpoint.port),
        rack: broker.rack.as_deref().map(Str::from),
        fenced: broker.fenced,
    })
}
