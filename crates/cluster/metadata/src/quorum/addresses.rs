//! Where the other nodes are, and what else the link has to know about the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use link::{ClusterMembership, NodeEpoch, TrafficClass};
use parking_lot::Mutex;

use super::published::PublishedImage;
use super::types::{StoredMembership, Voter};
use crate::ids::NodeId;
use crate::image::broker::Endpoint;

/// What every message says of this node.
#[derive(Clone, Debug)]
pub(super) struct LocalIdentity {
    pub(super) node: Option<NodeId>,
    pub(super) address: String,
    /// The cluster's id, as long as the image does not have it.
    pub(super) cluster_id: String,
}

/// The addresses of the nodes. Its locks are held for a look-up.
#[derive(Debug)]
pub(super) struct Addresses {
    pub(super) local: LocalIdentity,
    published: Arc<PublishedImage>,
    node_listener: String,
    /// Where each node last said it is.
    advertised: Mutex<BTreeMap<NodeId, String>>,
    /// Where each node was when it joined.
    at_join: Mutex<BTreeMap<NodeId, String>>,
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub(super) fn format_address(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Splits `host:port`.
pub(super) fn parse_voter(address: &str) -> Voter {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    Voter {
        host: host.to_owned(),
        port: port.parse().unwrap_or(0),
    }
}

/// The address for other nodes among the endpoints of a registration.
pub(super) fn inter_node_address(endpoints: &[Endpoint], node_listener: &str) -> Option<String> {
    let named = endpoints
        .iter()
        .find(|endpoint| endpoint.name == node_listener);
    named
        .or(endpoints.first())
        .map(|endpoint| format_address(&endpoint.host, endpoint.port))
}

impl Addresses {
    pub(super) fn new(
        local: LocalIdentity,
        published: Arc<PublishedImage>,
        node_listener: String,
    ) -> Addresses {
        Addresses {
            local,
            published,
            node_listener,
            advertised: Mutex::default(),
            at_join: Mutex::default(),
        }
    }

    /// Records the address that a node advertises in its messages. Returns whether it is new or has
    /// changed.
    pub(super) fn record_advertised(&self, node: NodeId, address: &str) -> bool {
        let mut advertised = self.advertised.lock();
        let is_new = !address.is_empty()
            && advertised
                .get(&node)
                .is_none_or(|current| current != address);
        if is_new {
            advertised.insert(node, address.to_owned());
        }
        is_new
    }

    /// Records where the members of the quorum were when they joined.
    pub(super) fn set_joined(&self, members: &StoredMembership) {
        let listening = members.nodes().filter(|(_, voter)| voter.port != 0);
        self.at_join.lock().extend(
            listening.map(|(node, voter)| (*node, format_address(&voter.host, voter.port))),
        );
    }

    /// The address at which the quorum reaches a node. A node that has moved needs the quorum
    /// before it can register, so the address in its own messages comes before its registration.
    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        if Some(node) == self.local.node {
            return Some(self.local.address.clone());
        }
        let advertised = self.advertised.lock().get(&node).cloned();
        advertised
            .or_else(|| self.registered_address(node))
            .or_else(|| self.at_join.lock().get(&node).cloned())
    }

    fn registered_address(&self, node: NodeId) -> Option<String> {
        inter_node_address(
            &self.published.image().broker(node)?.endpoints,
            &self.node_listener,
        )
    }
}

impl ClusterMembership for Addresses {
    fn cluster_id(&self) -> String {
        let image = self.published.image();
        let stored_id = Some(image.cluster_id()).filter(|id| !id.is_empty());
        stored_id.unwrap_or(&self.local.cluster_id).to_owned()
    }

    fn address(&self, node: NodeId, class: TrafficClass) -> Option<String> {
        match class {
            // A node without a vote may never hear from another one that has moved.
            TrafficClass::Data => self.registered_address(node),
            _ => self.address_of(node),
        }
    }

    fn epoch(&self, node: NodeId) -> NodeEpoch {
        self.published.image().node_epoch(node)
    }
}
