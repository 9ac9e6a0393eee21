//! Where the other nodes are, and what else the link has to know about the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use link::{Members, NodeEpoch, TrafficClass};
use parking_lot::Mutex;

use super::published::PublishedImage;
use super::types::{StoredMembership, Voter};
use crate::ids::NodeId;
use crate::image::broker::Endpoint;

/// What every message says of this node.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    pub(super) node: Option<NodeId>,
    pub(super) address: String,
    /// The cluster's id, as long as the image does not have it.
    pub(super) cluster_id: String,
}

/// The addresses of the nodes. Its locks are held for a look-up.
#[derive(Debug)]
pub(super) struct Addresses {
    pub(super) sender: Sender,
    published: Arc<PublishedImage>,
    node_listener: String,
    /// Where each node last said it is.
    heard: Mutex<BTreeMap<NodeId, String>>,
    /// Where each node was when it joined.
    joined: Mutex<BTreeMap<NodeId, String>>,
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub(super) fn join(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Splits `host:port`.
pub(super) fn voter(address: &str) -> Voter {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    Voter { host: host.to_owned(), port: port.parse().unwrap_or(0) }
}

/// The address for other nodes among the endpoints of a registration.
pub(super) fn for_nodes(endpoints: &[Endpoint], node_listener: &str) -> Option<String> {
    let named = endpoints.iter().find(|endpoint| endpoint.name == node_listener);
    named.or(endpoints.first()).map(|endpoint| join(&endpoint.host, endpoint.port))
}

impl Addresses {
    pub(super) fn new(
        sender: Sender,
        published: Arc<PublishedImage>,
        node_listener: String,
    ) -> Addresses {
        Addresses {
            sender,
            published,
            node_listener,
            heard: Mutex::default(),
            joined: Mutex::default(),
        }
    }

    /// Records the address that a node gives itself. Returns whether that is news.
    pub(super) fn hear(&self, node: NodeId, address: &str) -> bool {
        let mut heard = self.heard.lock();
        let is_new = !address.is_empty() && heard.get(&node).is_none_or(|known| known != address);
        if is_new {
            heard.insert(node, address.to_owned());
        }
        is_new
    }

    /// Records where the members of the quorum were when they joined.
    pub(super) fn set_joined(&self, members: &StoredMembership) {
        let listening = members.nodes().filter(|(_, voter)| voter.port != 0);
        self.joined
            .lock()
            .extend(listening.map(|(node, voter)| (*node, join(&voter.host, voter.port))));
    }

    /// Where the quorum reaches a node. A node that has moved needs the quorum before it can
    /// register, so its own word comes first.
    pub(super) fn of(&self, node: NodeId) -> Option<String> {
        if Some(node) == self.sender.node {
            return Some(self.sender.address.clone());
        }
        let heard = self.heard.lock().get(&node).cloned();
        heard.or_else(|| self.registered(node)).or_else(|| self.joined.lock().get(&node).cloned())
    }

    fn registered(&self, node: NodeId) -> Option<String> {
        for_nodes(&self.published.image().broker(node)?.endpoints, &self.node_listener)
    }
}

impl Members for Addresses {
    fn cluster_id(&self) -> String {
        let image = self.published.image();
        let known = Some(image.cluster_id()).filter(|id| !id.is_empty());
        known.unwrap_or(&self.sender.cluster_id).to_owned()
    }

    fn address(&self, node: NodeId, class: TrafficClass) -> Option<String> {
        match class {
            // A node without a vote may never hear from another one that has moved.
            TrafficClass::Data => self.registered(node),
            _ => self.of(node),
        }
    }

    fn epoch(&self, node: NodeId) -> NodeEpoch {
        self.published.image().node_epoch(node)
    }
}
