//! Reads from a follower in the consumer's rack (KIP-392).
//!
//! The leader names the follower, and the consumer goes there. A follower serves only while it is in sync. Otherwise, and for
//! every offset that it does not have, it sends the consumer back: only the leader may say that an offset is out of range.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::{Broker, Image, NodeId, Partition, Service, Topic};

/// Whether consumers should read the replica of `node`. A drained node may stop at any moment.
fn is_readable(image: &Image, topic: &Topic, number: i32, node: NodeId) -> bool {
    let partition = image.topic_by_id(topic.id).and_then(|it| it.partition(number));
    partition.is_some_and(|it| it.leader.is_some() && it.isr.contains(&node))
        && image.is_alive(node)
        && image.service(node) == Service::Serving
        && image.ailing(node).is_empty()
        && !image.is_damaged(node, topic.id, number)
}

/// This node's follower replica of a partition, if consumers may read from it. Otherwise `NotLeader`.
pub(super) fn follower(
    broker: &Broker,
    topic: &Topic,
    number: i32,
) -> Result<Arc<Partition>, PartitionError> {
    let may_serve =
        !broker.member().is_cut_off() && is_readable(&broker.image(), topic, number, broker.node());
    match topic.replica(number) {
        Some(replica) if may_serve && !replica.is_retired() => Ok(replica),
        Some(_) | None => Err(PartitionError::NotLeader),
    }
}

/// The follower to which this leader sends a consumer in `rack`.
pub(super) fn preferred(broker: &Broker, topic: &Topic, number: i32, rack: &str) -> Option<NodeId> {
    let image = broker.image();
    let is_near =
        |node: NodeId| image.broker(node).is_some_and(|it| it.rack.as_deref() == Some(rack));
    let in_sync = &image.topic_by_id(topic.id)?.partition(number)?.isr;
    if is_near(broker.node()) {
        return None;
    }
    in_sync.iter().copied().find(|node| is_near(*node) && is_readable(&image, topic, number, *node))
}
