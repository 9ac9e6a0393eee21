//! Reads from a follower in the consumer's rack (KIP-392).
//!
//! The leader names the follower, and the consumer goes there. A follower serves only while it is
//! in sync. Otherwise, and for every offset that it does not have, it sends the consumer back: only
//! the leader may say that an offset is out of range.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::{Broker, Image, NodeId, Partition, ServiceState, Topic};

/// Whether consumers should fetch from the replica on `node`: it is in sync and undamaged, and its
/// node is alive, healthy and not being drained. A drained node may stop at any moment.
fn is_readable(image: &Image, topic: &Topic, partition_index: i32, node: NodeId) -> bool {
    let partition = image
        .topic_by_id(topic.id)
        .and_then(|topic| topic.partition(partition_index));
    partition.is_some_and(|partition| partition.leader.is_some() && partition.isr.contains(&node))
        && image.is_alive(node)
        && image.service_state(node) == ServiceState::Serving
        && image.unwritable_directories(node).is_empty()
        && !image.is_damaged(node, topic.id, partition_index)
}

/// This node's follower replica of a partition, if consumers may fetch from it (KIP-392). Otherwise
/// `NotLeader`, which sends the consumer back to the leader.
pub(super) fn readable_follower(
    broker: &Broker,
    topic: &Topic,
    partition_index: i32,
) -> Result<Arc<Partition>, PartitionError> {
    let can_serve = !broker.local_node().is_cut_off_from_quorum()
        && is_readable(&broker.image(), topic, partition_index, broker.node_id());
    match topic.replica(partition_index) {
        Some(replica) if can_serve && !replica.is_stopped() => Ok(replica),
        Some(_) | None => Err(PartitionError::NotLeader),
    }
}

/// The in-sync follower in the consumer's `rack` that this leader redirects it to (KIP-392). `None`
/// if there is none, or if the leader itself is in that rack.
pub(super) fn preferred_read_replica(
    broker: &Broker,
    topic: &Topic,
    partition_index: i32,
    rack: &str,
) -> Option<NodeId> {
    let image = broker.image();
    let is_in_rack = |node: NodeId| {
        image
            .broker(node)
            .is_some_and(|registration| registration.rack.as_deref() == Some(rack))
    };
    let in_sync = &image.topic_by_id(topic.id)?.partition(partition_index)?.isr;
    // Only the leader of a stream knows which of its messages are removed.
    if is_in_rack(broker.node_id()) || image.streams().contains_key(&topic.name) {
        return None;
    }
    in_sync
        .iter()
        .copied()
        .find(|node| is_in_rack(*node) && is_readable(&image, topic, partition_index, *node))
}
