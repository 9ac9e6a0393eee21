//! The hosts of the cluster's members, in the form in which certificates are compared with them.

use std::net::IpAddr;
use std::sync::OnceLock;

use config::BrokerConfig;
use parking_lot::Mutex;

type AddressSource = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// The members of the cluster, as far as this node knows them.
pub(super) struct ClusterNodes {
    /// The hosts of this node and of those that it joins.
    configured_hosts: Vec<String>,
    pub(super) peer_addresses: OnceLock<AddressSource>,
    /// The rejection that was logged last. It is not logged again, because a rejected node keeps
    /// retrying.
    pub(super) last_logged_rejection: Mutex<String>,
}

impl std::fmt::Debug for ClusterNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Members")
            .field("at_start", &self.configured_hosts)
            .finish_non_exhaustive()
    }
}

impl ClusterNodes {
    /// Starts with the hosts that the config names as nodes: this node's advertised inter-broker
    /// host, and those of the nodes that it joins.
    pub(super) fn new(config: &BrokerConfig) -> ClusterNodes {
        let inter_broker_listeners = config
            .advertised_listeners
            .iter()
            .filter(|listener| listener.name == config.node_listener);
        let join_hosts = config.cluster_join.iter().map(|address| host_of(address));
        let configured_hosts = inter_broker_listeners
            .map(|listener| normalize_host(&listener.host))
            .chain(join_hosts)
            .collect();
        ClusterNodes {
            configured_hosts,
            peer_addresses: OnceLock::new(),
            last_logged_rejection: Mutex::default(),
        }
    }

    /// Whether this node is known to be the only member.
    pub(super) fn is_alone(&self) -> bool {
        self.peer_addresses
            .get()
            .is_some_and(|addresses| addresses().is_empty())
    }

    /// The normalized hosts of all known nodes: the current members, and those from this node's
    /// config.
    pub(super) fn hosts(&self) -> Vec<String> {
        let peer_addresses = self
            .peer_addresses
            .get()
            .map(|addresses| addresses())
            .unwrap_or_default();
        peer_addresses
            .iter()
            .map(|address| host_of(address))
            .chain(self.configured_hosts.iter().cloned())
            .collect()
    }
}

fn host_of(address: &str) -> String {
    normalize_host(address.rsplit_once(':').map_or(address, |(host, _)| host))
}

/// Normalizes a host for comparison: a name to lower case, and an IP address to its standard form
/// without brackets.
pub(super) fn normalize_host(host: &str) -> String {
    let host = host.trim_matches(['[', ']']);
    host.parse::<IpAddr>()
        .map_or_else(|_| host.to_lowercase(), |address| address.to_string())
}
