//! Looks up offsets, and deletes records before an offset.

use std::sync::Arc;

use log::LogError;
use records::{LeaderEpoch, Offset, Timestamp};
use replication::Partition;

use crate::error::PartitionError;
use crate::read::Isolation;

/// Which offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetAt {
    /// The first offset, wherever it is stored.
    Earliest,
    /// The end of what the reader may see.
    Latest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The first offset on this broker's disk.
    EarliestLocal,
    /// The last offset in tiered storage. There is none.
    LastTiered,
    /// The first offset that is not in tiered storage yet. There is none.
    EarliestPendingUpload,
    /// The first record with at least this timestamp.
    Time(Timestamp),
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimedOffset {
    /// The offset; `None` if there is none.
    pub offset: Option<Offset>,
    /// The record's timestamp, when searching by time.
    pub timestamp: Option<Timestamp>,
    /// The epoch of the leader that wrote it.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Why a lookup or a deletion was refused.
#[derive(Debug, thiserror::Error)]
pub enum OffsetRefusal {
    /// The partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The log cannot be read or changed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Nothing above the high watermark can be deleted.
    #[error("offset {asked} is outside {start}..={end}")]
    OutOfRange {
        /// The requested offset.
        asked: Offset,
        /// The first offset.
        start: Offset,
        /// The high watermark.
        end: Offset,
    },
    /// The topic's `cleanup.policy` does not include `delete`.
    #[error("records of a topic whose cleanup.policy does not delete cannot be deleted")]
    NotDeletable,
    /// A delayed record would be lost.
    #[error("the record at offset {first} may still wait for its delivery")]
    Undelivered {
        /// Records below this offset can be deleted.
        first: Offset,
    },
}

/// Looks up an offset among what the isolation allows to see.
pub fn find(
    partition: &Arc<Partition>,
    at: OffsetAt,
    isolation: Isolation,
) -> Result<TimedOffset, OffsetRefusal> {
    if let Some(found) = find_at_rest(partition, at) {
        return Ok(found);
    }
    let log = partition.log()?;
    if !partition.knows_high_watermark() {
        return Err(PartitionError::EndUnknown.into());
    }
    let end = isolation.end(partition);
    let at_offset = |offset: Offset| TimedOffset {
        offset: Some(offset),
        timestamp: None,
        leader_epoch: log.epoch_of(offset).or_else(|| log.latest_epoch()),
    };
    let timed = |found: Option<log::TimedOffset>| {
        found.map_or_else(TimedOffset::default, |found| TimedOffset {
            offset: Some(found.offset),
            timestamp: Some(found.timestamp),
            leader_epoch: found.leader_epoch,
        })
    };
    Ok(match at {
        OffsetAt::Earliest | OffsetAt::EarliestLocal => at_offset(log.log_start()),
        OffsetAt::Latest => at_offset(end),
        OffsetAt::MaxTimestamp => timed(log.max_timestamp(end)?),
        OffsetAt::Time(time) => timed(log.offset_for_time(time, end)?),
        OffsetAt::LastTiered | OffsetAt::EarliestPendingUpload => TimedOffset::default(),
    })
}

/// Answers without opening the log, if possible: for the end offset, and for empty partitions.
fn find_at_rest(partition: &Partition, at: OffsetAt) -> Option<TimedOffset> {
    let (start, end) = partition.at_rest()?;
    let found = TimedOffset {
        offset: Some(end),
        timestamp: None,
        leader_epoch: Some(partition.leader_epoch()),
    };
    match at {
        OffsetAt::Latest => Some(found),
        OffsetAt::Earliest | OffsetAt::EarliestLocal => (start == end).then_some(found),
        OffsetAt::MaxTimestamp | OffsetAt::Time(_) => (start == end).then(TimedOffset::default),
        OffsetAt::LastTiered | OffsetAt::EarliestPendingUpload => Some(TimedOffset::default()),
    }
}

/// Deletes all records below an offset; `None` deletes all acknowledged records. Returns the new log
/// start. `check` may refuse it.
pub fn delete_records(
    partition: &Arc<Partition>,
    deletable: bool,
    before: Option<Offset>,
    check: impl FnOnce(Offset) -> Result<(), OffsetRefusal>,
) -> Result<Offset, OffsetRefusal> {
    if !deletable {
        return Err(OffsetRefusal::NotDeletable);
    }
    let log = partition.log()?;
    let end = partition.high_watermark();
    let to = before.unwrap_or(end);
    if to > end || to < Offset::ZERO {
        return Err(OffsetRefusal::OutOfRange { asked: to, start: log.log_start(), end });
    }
    if to > log.log_start() {
        check(to)?;
        match log.advance_log_start(to) {
            // The log was closed as idle in the meantime.
            Err(LogError::Closed) => partition.log()?.advance_log_start(to)?,
            advanced => advanced?,
        }
    }
    partition.announce_log_start();
    Ok(partition.log_start())
}
