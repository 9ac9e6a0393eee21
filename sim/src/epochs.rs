//! What the nodes know of each other's epochs. A client needs that to tell when a request is void.

use std::collections::BTreeMap;

use broker::NodeId;
use broker::link::NodeEpoch;
use parking_lot::Mutex;

use crate::plan::Site;
use crate::world::World;

/// For each node, the oldest epoch that another node has of it, and the newest that any has had.
static KNOWN: Mutex<BTreeMap<usize, (NodeEpoch, NodeEpoch)>> = Mutex::new(BTreeMap::new());

/// Reads the metadata of all running nodes. A node that starts catches up before it serves.
pub(crate) fn observe(world: &World) {
    let hosts = world.hosts.iter().filter(|(node, _)| Site::of(**node) == Site::Main);
    let images =
        Vec::from_iter(hosts.filter_map(|(node, host)| Some((*node, host.gateway()?.image()))));

    let mut known = KNOWN.lock();
    for node in 1..=world.plan.size {
        let id = NodeId(i32::try_from(node).unwrap_or(i32::MAX));
        let (oldest, newest) = known.entry(node).or_default();
        let of_others = images.iter().filter(|(other, _)| *other != node);
        *oldest = of_others.map(|(_, image)| image.node_epoch(id)).min().unwrap_or_default();
        *newest =
            images.iter().map(|(_, image)| image.node_epoch(id)).fold(*newest, NodeEpoch::max);
    }
}

/// No connection to `node` has begun in a later epoch than this.
pub(crate) fn newest(node: usize) -> NodeEpoch {
    KNOWN.lock().get(&node).map(|(_, newest)| *newest).unwrap_or_default()
}

/// All other nodes know this epoch of `node`, or a later one.
pub(crate) fn known_to_all(node: usize) -> NodeEpoch {
    KNOWN.lock().get(&node).map(|(oldest, _)| *oldest).unwrap_or_default()
}
