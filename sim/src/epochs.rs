//! Tracks the broker epoch that each node's metadata has for the other nodes. A client uses that to
//! tell when a request can no longer take effect, because its node has been fenced.

use std::collections::BTreeMap;

use broker::NodeId;
use broker::link::NodeEpoch;
use parking_lot::Mutex;

use crate::host::Host;
use crate::plan::Site;

/// What the cluster knows of one node's broker epoch.
#[derive(Default)]
struct ObservedEpochs {
    /// The oldest epoch that another running node has for it.
    oldest: NodeEpoch,
    /// The newest epoch that any node has ever had for it.
    newest: NodeEpoch,
}

static EPOCHS_BY_NODE: Mutex<BTreeMap<usize, ObservedEpochs>> = Mutex::new(BTreeMap::new());

/// Records the broker epochs of the nodes `1..=node_count`, from the metadata of the main cluster's
/// running nodes. A stopped node can be left out, because it catches up on metadata before it
/// serves.
pub(crate) fn observe(hosts: &BTreeMap<usize, Host>, node_count: usize) {
    let hosts = hosts
        .iter()
        .filter(|(node, _)| Site::of(**node) == Site::Main);
    let images =
        Vec::from_iter(hosts.filter_map(|(node, host)| Some((*node, host.gateway()?.image()))));

    let mut epochs = EPOCHS_BY_NODE.lock();
    for node in 1..=node_count {
        let id = NodeId(i32::try_from(node).unwrap_or(i32::MAX));
        let ObservedEpochs { oldest, newest } = epochs.entry(node).or_default();
        let peer_images = images.iter().filter(|(other, _)| *other != node);
        *oldest = peer_images
            .map(|(_, image)| image.node_epoch(id))
            .min()
            .unwrap_or_default();
        *newest = images
            .iter()
            .map(|(_, image)| image.node_epoch(id))
            .fold(*newest, NodeEpoch::max);
    }
}

/// No connection to `node` has begun in a later epoch than this.
pub(crate) fn newest_epoch(node: usize) -> NodeEpoch {
    EPOCHS_BY_NODE
        .lock()
        .get(&node)
        .map(|epochs| epochs.newest)
        .unwrap_or_default()
}

/// All other nodes know this epoch of `node`, or a later one.
pub(crate) fn epoch_known_to_all(node: usize) -> NodeEpoch {
    EPOCHS_BY_NODE
        .lock()
        .get(&node)
        .map(|epochs| epochs.oldest)
        .unwrap_or_default()
}
