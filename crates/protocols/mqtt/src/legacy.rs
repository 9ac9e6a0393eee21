//! Reads the MQTT state of old releases.
//!
//! A stored value never changes its fields. A release that needs more appends a trailer, which
//! older values lack.

use std::sync::Arc;

use broker::{Image, Node};
use gateway::PartitionId;
use serde::de::DeserializeOwned;

/// Decodes the bytes after a stored value. A missing trailer has its defaults.
pub(crate) fn trailer_or_default<T: DeserializeOwned + Default>(trailer: &[u8]) -> T {
    postcard::from_bytes(trailer).unwrap_or_default()
}

/// The leader epoch of offsets that were stored without one. `None` if the partition has never lost
/// records, so that they need no check.
pub(crate) fn offset_epoch(node: &Node, id: PartitionId) -> Option<i32> {
    let image = node.image();
    let epoch = id.in_image(&image)?.election_state.assumed_offset_epoch()?;
    Some(epoch.0)
}

/// The topic of a retained message that release 4a70d7a has stored with only its `partition`.
/// `None` if that topic is deleted.
pub(crate) fn retained_topic(image: &Image, partition: PartitionId) -> Option<&Arc<str>> {
    Some(&image.topic_by_id(partition.topic_id())?.name)
}
