//! What a step of a shard asks of its driver, and how entities become records.

use std::sync::Arc;

use broker::coordinator::CoordinatorRecord;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::message::PartitionOffsets;
use super::session::SessionTask;
use crate::legacy;

/// The first byte of a value.
const VERSION: u8 = 0;

/// The first byte of a key. A name follows it.
pub(super) const SESSION: u8 = 0;
pub(super) const RETAINED: u8 = 1;
pub(super) const FILTER: u8 = 2;
pub(super) const SCANNED: u8 = 3;
pub(super) const SHARE: u8 = 4;
pub(super) const RETIRED: u8 = 5;
pub(super) const PROGRESS: u8 = 6;
pub(super) const OWNER: u8 = 7;
pub(super) const DELETED: u8 = 8;
pub(super) const MEMBER: u8 = 9;

/// Records to append, and work to begin once they are committed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The records, in order.
    pub records: Vec<CoordinatorRecord>,
    /// The work. Its end is reported with [`super::SessionShard::finish`].
    pub work: Vec<Work>,
}

/// Something to do outside the shard. A new leader of the shard asks for it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// The first task of this client's session.
    SessionTask(Arc<str>, SessionTask),
    /// Delete the queues of a shared subscription that has ended, given its generation and their
    /// starts.
    DeleteShareQueues(u64, PartitionOffsets),
    /// Count the messages that waited for a shared subscription in a partition whose mapping was
    /// removed or changed. It has the generation, the partition, and the offsets from the
    /// subscription's start to the end of the scan.
    CountUnmapped(u64, gateway::PartitionId, std::ops::Range<i64>),
}

impl Changes {
    pub(super) fn put(&mut self, kind: u8, name: &str, value: &impl Serialize) {
        self.put_encoded(kind, name, Some(encode(value)));
    }

    pub(super) fn delete(&mut self, kind: u8, name: &str) {
        self.put_encoded(kind, name, None);
    }

    pub(super) fn put_encoded(&mut self, kind: u8, name: &str, value: Option<Vec<u8>>) {
        self.records.push(CoordinatorRecord {
            key: [&[kind], name.as_bytes()].concat(),
            value,
        });
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(value, vec![VERSION])
        .unwrap_or_else(|error| unreachable!("every length is known, and a vector grows: {error}"))
}

/// `None` for a value that another version wrote.
pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    postcard::from_bytes(value.strip_prefix(&[VERSION])?).ok()
}

/// Decodes a stored value `T`, and the trailer `U` with the fields that later releases have added.
pub(super) fn decode_with_trailer<T: DeserializeOwned, U: DeserializeOwned + Default>(
    value: &[u8],
) -> Option<(T, U)> {
    let (value, trailer) = postcard::take_from_bytes(value.strip_prefix(&[VERSION])?).ok()?;
    Some((value, legacy::trailer_or_default(trailer)))
}
