//! What a node records about its partitions while a backup holds their high watermarks.

use std::sync::Arc;

use metadata::PartitionAtEpoch;
use records::Offset;
use replication::Partition;
use serde::{Deserialize, Serialize};

/// The offsets of a partition at its leader, while a backup has paused its high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedPartition {
    /// The partition and its leader epoch.
    pub leader_partition: PartitionAtEpoch,
    /// Its first offset.
    pub start: i64,
    /// The end of its acknowledged records. `None` if that was unknown, or may have moved.
    pub end: Option<i64>,
}

/// The time in which a backup keeps the high watermarks of this node's partitions from moving.
#[derive(Debug)]
pub(crate) struct Pause {
    pub(crate) token: u64,
    pub(crate) partitions: Vec<PartitionSnapshot>,
}

/// One partition as it was when the pause began.
#[derive(Debug)]
pub(crate) struct PartitionSnapshot {
    pub(crate) partition: Arc<Partition>,
    /// What the backup is told. Its `end` is the high watermark.
    pub(crate) report: PausedPartition,
    /// Records with `acks=1` are acknowledged up to here.
    pub(crate) leader_end: Offset,
}
