//! What a node records about its partitions while a backup holds their high watermarks.

use std::sync::Arc;

use metadata::PartitionAtEpoch;
use records::Offset;
use replication::Partition;
use serde::{Deserialize, Serialize};

/// A partition at its leader during a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedPartition {
    /// The partition and its leader epoch.
    pub led: PartitionAtEpoch,
    /// Its first offset.
    pub start: i64,
    /// The end of its acknowledged records. `None` if that was unknown, or may have moved.
    pub end: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct Pause {
    pub(crate) token: u64,
    pub(crate) partitions: Vec<HeldPartition>,
}

/// One partition as it was when the pause began.
#[derive(Debug)]
pub(crate) struct HeldPartition {
    pub(crate) partition: Arc<Partition>,
    /// What the backup is told. Its `end` is the high watermark.
    pub(crate) report: PausedPartition,
    /// Records with `acks=1` are acknowledged up to here.
    pub(crate) own_end: Offset,
}
