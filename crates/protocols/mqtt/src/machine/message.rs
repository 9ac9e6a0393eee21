//! An MQTT message, and offsets in the logs that hold such messages. The order of fields is part of
//! the format.

use bytes::Bytes;
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

/// An offset for each of some partitions, sorted by partition.
pub type PartitionOffsets = Vec<(PartitionId, i64)>;

/// A leader epoch for each of some partitions, sorted by partition. Offsets are right up to the end
/// of their epoch.
pub type Epochs = Vec<(PartitionId, i32)>;

/// Looks up the offset or the epoch of one partition in a list that is sorted by partition.
#[must_use]
pub fn partition_value<T: Copy>(entries: &[(PartitionId, T)], partition: PartitionId) -> Option<T> {
    let index = entries
        .binary_search_by_key(&partition, |(id, _)| *id)
        .ok()?;
    entries.get(index).map(|(_, value)| *value)
}

/// An MQTT message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its MQTT topic name.
    pub name: String,
    /// Its content.
    pub payload: Bytes,
    /// 0 for at most once, 1 for at least once, 2 for exactly once.
    pub qos: u8,
    /// Whether later subscribers get it too, until the next such message of its name.
    pub is_retained: bool,
    /// The client id of its publisher. Empty before it is stored, and for records of other
    /// protocols.
    pub publisher: Bytes,
    /// When nobody gets it any more.
    pub expires_ms: Option<i64>,
    /// Its MQTT 5 properties. They are boxed, because few messages have any.
    pub properties: Option<Box<Properties>>,
}

/// The optional parts of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Properties {
    /// Whether the payload is text, if the publisher has said so.
    pub is_text: Option<bool>,
    /// The media type of the payload.
    pub content_type: Option<String>,
    /// The response topic.
    pub reply_to: Option<String>,
    /// Ties a response to its request.
    pub correlation: Option<Bytes>,
    /// The user properties, as names and values, in order.
    pub user: Vec<(String, String)>,
}
