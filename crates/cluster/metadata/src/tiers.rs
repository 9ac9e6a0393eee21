//! What the metadata knows of records in a bucket: for each partition, the name of one manifest and
//! the offsets that it covers.
//!
//! So the image does not grow with the history, and a start does not wait for the bucket.
//!
//! Invariants: `start <= end`, and neither goes back within a generation. No replica has deleted a
//! record at or after `end`.

use std::sync::Arc;

use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::TopicId;
use crate::placement_control::PartitionAtEpoch;

/// The topic setting that switches tiering on.
pub(crate) const TIERING_ENABLE_KEY: &str = "remote.storage.enable";

/// The setting of a node that has the place where it last ran.
pub const LOCATION_SETTING: &str = "remote.storage.location";

/// The part of a partition that is in the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogRange {
    /// Increases with each new manifest.
    pub revision: u64,
    /// The name of the manifest in the bucket. `None` if `start == end`.
    pub manifest: Option<Arc<str>>,
    /// The first offset of the partition, over both tiers.
    pub start: i64,
    /// The offset after the last uploaded record.
    pub end: i64,
    /// The size of the objects from `start` on.
    pub bytes: u64,
    /// The time from which the age of the first object counts, and its size. After a trim, this is
    /// unknown and `bytes` is too high.
    pub oldest: Option<(i64, u64)>,
    /// No record has a later timestamp.
    pub max_timestamp: i64,
    /// The leader epoch of the last record, if that is known.
    pub last_epoch: Option<i32>,
    /// Leader epochs that may have begun after a loss of records, each with its first offset.
    pub loss_boundaries: Vec<(i32, i64)>,
    /// The transactions whose markers come after `end`.
    pub crossing_transactions: Vec<CrossingTransaction>,
}

/// A transaction that has ended, with records in the bucket and its marker only on the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrossingTransaction {
    /// The id of its producer.
    pub producer: i64,
    /// The producer's epoch.
    pub epoch: i16,
    /// Whether it was committed.
    pub is_committed: bool,
}

impl RemoteLogRange {
    /// An empty range that begins and ends at `offset`.
    #[must_use]
    pub fn empty(revision: u64, offset: Offset) -> RemoteLogRange {
        RemoteLogRange {
            revision,
            start: offset.0,
            end: offset.0,
            max_timestamp: -1,
            ..RemoteLogRange::default()
        }
    }

    /// This range of tiered storage without the records below `new_start`.
    #[must_use]
    pub fn trimmed(&self, new_start: Offset) -> RemoteLogRange {
        match new_start.0 {
            start if start <= self.start => self.clone(),
            // The age and size of the oldest object are unknown after a trim.
            start if start < self.end => RemoteLogRange {
                start,
                oldest: None,
                ..self.clone()
            },
            // Nothing is left, so the manifest goes too, which is a new revision.
            _ => RemoteLogRange::empty(self.revision + 1, new_start),
        }
    }

    /// The offset at which `epoch` ends at the latest, if a loss of records may have followed it.
    #[must_use]
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.loss_boundaries
            .iter()
            .find(|(later, _)| *later > epoch.0)
            .map(|(_, first)| Offset(*first))
    }
}

/// The objects of one topic. Switching its tiering off begins another generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TierGeneration {
    /// The topic.
    pub topic: TopicId,
    /// Counts from 0.
    pub number: u32,
}

/// An operation on the records in the bucket. The order of the variants is part of the messages
/// between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierOperation {
    /// A node has created this key prefix in the bucket. The first claim becomes the cluster's.
    ClaimPrefix(Uuid),
    /// A leader has uploaded records, or applied retention.
    Commit {
        /// The partition.
        partition: PartitionAtEpoch,
        /// The number of the topic's generation.
        generation: u32,
        /// The revision that it has built on.
        previous_revision: Option<u64>,
        /// The new state. A trim that came between stays in force.
        remote: Box<RemoteLogRange>,
    },
    /// A leader deletes the records below an offset.
    Trim(PartitionAtEpoch, i64),
    /// The objects of a discarded generation are deleted.
    ForgetGeneration(TierGeneration),
    /// A complete backup has the cluster as it was at this time.
    BackedUp(i64),
}
