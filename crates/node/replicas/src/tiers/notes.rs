//! What one round leaves for the next, and for health. A new leader needs none of it.

use std::collections::BTreeMap;
use std::time::Duration;

use archive::Loss;
use metadata::{Generation, Remote};
use records::Offset;

/// What spares later rounds some work.
#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) backlog: Backlog,
    pub(super) sweeping: Sweeping,
    /// The monotonic time before which no listing looks for the objects of a hole.
    pub(super) next_listing: Duration,
    /// The least epoch in the names of new objects, once the bucket was asked.
    pub(super) rank: Option<i32>,
}

/// What waits for its upload.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The end of the part in the bucket when it was measured.
    pub(super) uploaded: Option<i64>,
    /// The offset up to which it can be uploaded now.
    pub(super) end: Offset,
    /// Its size by whole segments, with those that an open transaction or a delayed record holds up.
    pub(super) bytes: u64,
    /// The size of the segments that have no uploaded record.
    pub(super) local_bytes: u64,
    /// The high watermark, if nothing was waiting.
    pub(super) empty_at: Option<Offset>,
}

impl Backlog {
    /// Bytes on the disk that are certainly not in this part.
    pub(super) fn bytes_beside(&self, remote: &Remote) -> u64 {
        if self.uploaded == Some(remote.end) { self.local_bytes } else { 0 }
    }
}

/// A partition's start and revision.
type Marks = (i64, u64);

/// How far the deletions of a partition are.
#[derive(Debug, Default)]
pub(super) struct Sweeping {
    pub(super) done: Marks,
    /// What is deleted once readers have had their time, and the monotonic time at which it was seen.
    pub(super) next: Option<(Marks, Duration)>,
}

/// Since when each discarded folder is known to be empty.
pub(super) type Discarding = BTreeMap<Generation, Duration>;

/// The state after the last round.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The size of the segments that wait for their upload.
    pub lag_bytes: u64,
    /// Set while the rounds or the downloads fail.
    pub failure: Option<Failure>,
    /// What readers have not found in the bucket, one for each partition.
    pub losses: Vec<Loss>,
}

/// Why records do not reach the bucket, or do not come back.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The last error.
    pub reason: String,
    /// When the first disk will be full, at its rate since the failure began. `None` while none is filling.
    pub disks_last: Option<Duration>,
    /// The monotonic time at which it began, and the free bytes of each disk then.
    pub(super) began: (Duration, Vec<u64>),
}
