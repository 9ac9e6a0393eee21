//! What one iteration of tiered storage leaves for the next, and for health. A new leader needs
//! none of it.

use std::time::Duration;

use archive::ReadFailure;
use bucket::BucketError;
use metadata::RemoteLogRange;
use records::Offset;
use serde::{Deserialize, Serialize};

/// What a node last found when it read the cluster's marker object. A failed request changes
/// nothing, so neither does an outage of the bucket.
///
/// The order of the variants is part of the messages between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MarkerState {
    /// The node has not read it since its start.
    Unknown,
    /// The node's bucket is the cluster's.
    Found,
    /// The node has another bucket, or none.
    Missing,
}

/// What a partition's job remembers between iterations, to save work.
#[derive(Debug, Default)]
pub(super) struct JobState {
    pub(super) backlog: UploadBacklog,
    /// The monotonic time of the next look for lost objects.
    pub(super) next_check: Option<Duration>,
    /// The monotonic time before which no listing looks for the objects of a hole.
    pub(super) next_listing: Duration,
    /// The lowest epoch to use in the names of new objects. `None` until the bucket was listed.
    pub(super) object_epoch_min: Option<i32>,
    /// Whether this leader has looked for uploads that the metadata does not know.
    pub(super) has_checked_unknown_uploads: bool,
}

/// The records of a partition that wait for their upload.
#[derive(Debug, Default)]
pub(super) struct UploadBacklog {
    /// The end offset of the uploaded records when the backlog was measured.
    pub(super) uploaded_end: Option<i64>,
    /// The offset up to which records can be uploaded now.
    pub(super) end: Offset,
    /// Its size by whole segments, with those that an open transaction or a delayed record holds
    /// up.
    pub(super) bytes: u64,
    /// The size of the segments that have no uploaded record.
    pub(super) local_bytes: u64,
    /// The high watermark, if nothing was waiting.
    pub(super) empty_at: Option<Offset>,
}

impl UploadBacklog {
    /// The size of the local segments that are certainly not in tiered storage, whose state is
    /// `remote`. Zero if `remote` has grown since the measurement.
    pub(super) fn local_only_bytes(&self, remote: &RemoteLogRange) -> u64 {
        if self.uploaded_end == Some(remote.end) {
            self.local_bytes
        } else {
            0
        }
    }
}

/// The outcome of the last iteration that deletes objects.
#[derive(Debug, Default)]
pub(super) struct SweepStatus {
    pub(super) failure: Option<BucketError>,
    /// The monotonic time until which health says that another cluster uses the same prefix.
    pub(super) clone_warning_until: Duration,
    /// While this cluster is read-only: the wall time of the oldest announced deletion that covers
    /// its records.
    pub(super) deletion_announced_ms: Option<i64>,
}

/// The state of tiered storage on this node after the last iteration.
#[derive(Clone, Debug, Default)]
pub struct TieringStatus {
    /// The size of the segments that wait for their upload.
    pub lag_bytes: u64,
    /// Set while the uploads or the downloads fail.
    pub failure: Option<BucketFailure>,
    /// What readers have not found in the bucket, one for each partition.
    pub losses: Vec<ReadFailure>,
    /// Whether this cluster and a clone have lately disagreed about a deletion.
    pub is_disputed_by_clone: bool,
    /// How long ago another cluster announced the deletion of records that this read-only cluster
    /// has.
    pub deletion_announced_ago: Option<Duration>,
}

/// Why records do not reach the bucket, or do not come back.
#[derive(Clone, Debug)]
pub struct BucketFailure {
    /// The last error.
    pub reason: String,
    /// When the first disk will be full, at its rate since the failure began. `None` while none is
    /// filling.
    pub time_until_disk_full: Option<Duration>,
    /// The monotonic time at which the failure began.
    pub(super) began_at: Duration,
    /// The free bytes of each disk at that time.
    pub(super) initial_free_bytes: Vec<u64>,
}
