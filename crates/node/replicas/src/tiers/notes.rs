//! What one round leaves for the next, and for health. A new leader needs none of it.

use std::time::Duration;

use archive::Loss;
use bucket::BucketError;
use metadata::Remote;
use records::Offset;
use serde::{Deserialize, Serialize};

/// What a node last found when it read the marker. A failed request changes nothing, so neither does an outage of the bucket.
///
/// The order of the variants is part of the messages between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Marker {
    /// The node has not read it since its start.
    Unknown,
    /// The node's bucket is the cluster's.
    Found,
    /// The node has another bucket, or none.
    Missing,
}

/// What a partition's job remembers between rounds, to save work.
#[derive(Debug, Default)]
pub(super) struct JobState {
    pub(super) backlog: Backlog,
    /// The monotonic time of the next look for lost objects.
    pub(super) next_check: Option<Duration>,
    /// The monotonic time before which no listing looks for the objects of a hole.
    pub(super) next_listing: Duration,
    /// The lowest epoch to use in the names of new objects. `None` until the bucket was asked.
    pub(super) rank: Option<i32>,
    /// Whether this leader has looked for uploads that the metadata does not know.
    pub(super) has_compared: bool,
}

/// The records of a partition that wait for their upload.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The end offset of the uploaded records when the backlog was measured.
    pub(super) uploaded: Option<i64>,
    /// The offset up to which records can be uploaded now.
    pub(super) end: Offset,
    /// Its size by whole segments, with those that an open transaction or a delayed record holds up.
    pub(super) bytes: u64,
    /// The size of the segments that have no uploaded record.
    pub(super) local_bytes: u64,
    /// The high watermark, if nothing was waiting.
    pub(super) empty_at: Option<Offset>,
}

impl Backlog {
    /// The size of the local segments that are certainly not in `remote`. Zero if `remote` has grown since the measurement.
    pub(super) fn bytes_beside(&self, remote: &Remote) -> u64 {
        if self.uploaded == Some(remote.end) { self.local_bytes } else { 0 }
    }
}

/// The outcome of the last round of deletions.
#[derive(Debug, Default)]
pub(super) struct SweepStatus {
    pub(super) failure: Option<BucketError>,
    /// The monotonic time until which health says that another cluster uses the folder.
    pub(super) shared_until: Duration,
    /// While this cluster is read-only: the wall time of the oldest announcement that covers its records.
    pub(super) announced_ms: Option<i64>,
}

/// The state after the last round.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The size of the segments that wait for their upload.
    pub lag_bytes: u64,
    /// Set while the rounds or the downloads fail.
    pub failure: Option<Failure>,
    /// What readers have not found in the bucket, one for each partition.
    pub losses: Vec<Loss>,
    /// Whether this cluster and a clone have lately disagreed about a deletion.
    pub is_shared: bool,
    /// How long ago another cluster announced the deletion of records that this read-only cluster has.
    pub deletion_announced_ago: Option<Duration>,
}

/// Why records do not reach the bucket, or do not come back.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The last error.
    pub reason: String,
    /// When the first disk will be full, at its rate since the failure began. `None` while none is filling.
    pub disks_last: Option<Duration>,
    /// The monotonic time at which the failure began.
    pub(super) began_at: Duration,
    /// The free bytes of each disk at that time.
    pub(super) free_at_first: Vec<u64>,
}
