//! What a consumer has from a partition: its records, and the position in it.

use std::sync::Arc;

use bytes::Bytes;
use records::{LeaderEpoch, Offset, Timestamp, TimestampType};

use crate::producer::record::RecordHeader;

/// A record that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumedRecord {
    /// Topic of the record.
    pub topic: Arc<str>,
    /// Partition of the record.
    pub partition: i32,
    /// Offset of the record.
    pub offset: Offset,
    /// Timestamp, in milliseconds since 1970.
    pub timestamp: Timestamp,
    /// Whether the producer or the broker set the timestamp.
    pub timestamp_type: TimestampType,
    /// Key, if the record has one.
    pub key: Option<Bytes>,
    /// Value. `None` marks a deletion in a compacted topic.
    pub value: Option<Bytes>,
    /// Headers, in their order.
    pub headers: Vec<RecordHeader>,
}

/// How far a partition has been read, and how far it goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionState {
    /// The next offset to read.
    pub position: Offset,
    /// Leader epoch of the last record that was read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// High watermark, as of the last response.
    pub high_watermark: Option<Offset>,
    /// Log start offset, as of the last response.
    pub log_start: Option<Offset>,
    /// Whether the partition is paused.
    pub paused: bool,
    /// The leader epoch in which the position was last validated.
    pub(super) validated_epoch: Option<LeaderEpoch>,
    /// The last stable offset, as of the last response.
    pub(super) last_stable_offset: Option<Offset>,
}

impl PartitionState {
    /// Records between the position and the high watermark, if known.
    #[must_use]
    pub fn lag(&self) -> Option<i64> {
        self.high_watermark.map(|end| (end - self.position).max(0))
    }
}

impl PartitionState {
    /// The state of a newly assigned partition, before its first fetch.
    pub(super) fn starting_at(position: Offset) -> Self {
        PartitionState {
            position,
            leader_epoch: None,
            high_watermark: None,
            log_start: None,
            paused: false,
            validated_epoch: None,
            last_stable_offset: None,
        }
    }
}
