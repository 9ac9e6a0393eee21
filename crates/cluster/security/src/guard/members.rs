//! The hosts of the cluster's members, in the form in which certificates are compared with them.

use std::net::IpAddr;
use std::sync::OnceLock;

use config::BrokerConfig;
use parking_lot::Mutex;

type Addresses = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// The members of the cluster, as far as this node knows them.
pub(super) struct Members {
    /// The hosts of this node and of those that it joins.
    at_start: Vec<String>,
    pub(super) known: OnceLock<Addresses>,
    /// The refusal that was logged last. It is not logged again, because a refused node keeps retrying.
    pub(super) told: Mutex<String>,
}

impl std::fmt::Debug for Members {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Members").field("at_start", &self.at_start).finish_non_exhaustive()
    }
}

impl Members {
    pub(super) fn new(config: &BrokerConfig) -> Members {
        let own = config.advertised_listeners.iter().filter(|it| it.name == config.node_listener);
        let joined = config.cluster_join.iter().map(|it| host_of(it));
        let at_start = own.map(|it| normal(&it.host)).chain(joined).collect();
        Members { at_start, known: OnceLock::new(), told: Mutex::default() }
    }

    /// Whether this node is known to be the only member.
    pub(super) fn is_alone(&self) -> bool {
        self.known.get().is_some_and(|addresses| addresses().is_empty())
    }

    pub(super) fn hosts(&self) -> Vec<String> {
        let known = self.known.get().map(|addresses| addresses()).unwrap_or_default();
        known.iter().map(|it| host_of(it)).chain(self.at_start.iter().cloned()).collect()
    }
}

fn host_of(address: &str) -> String {
    normal(address.rsplit_once(':').map_or(address, |(host, _)| host))
}

/// Normalizes a host for comparison: a name to lower case, and an IP address to its standard form without brackets.
pub(super) fn normal(host: &str) -> String {
    let host = host.trim_matches(['[', ']']);
    host.parse::<IpAddr>().map_or_else(|_| host.to_lowercase(), |it| it.to_string())
}
