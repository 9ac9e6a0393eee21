//! Looks up offsets, and deletes records before an offset.

use std::sync::Arc;

use log::LogError;
use metadata::Tier;
use records::{LeaderEpoch, Offset, Timestamp};
use replication::Partition;

use crate::error::PartitionError;
use crate::node::Node;
use crate::read::Isolation;
use crate::replicas::Replicas;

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
    /// The last offset in the bucket.
    LastTiered,
    /// The first offset that waits for its upload.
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
    /// The topic is read-only.
    #[error("records of a mirror cannot be deleted before it is promoted")]
    Mirrored,
    /// The bucket or the metadata quorum does not answer, or a backup needs the records for a moment.
    #[error("{0}")]
    Unavailable(String),
    /// A delayed record would be lost.
    #[error("the record at offset {first} may still wait for its delivery")]
    Undelivered {
        /// Records below this offset can be deleted.
        first: Offset,
    },
}

impl OffsetAt {
    /// Whether [`find`] is not enough for a partition, because it does not look into the bucket.
    #[must_use]
    pub fn needs_bucket(self, partition: &Partition) -> bool {
        matches!(self, OffsetAt::Time(_) | OffsetAt::MaxTimestamp) && partition.remote().is_some()
    }
}

impl Replicas {
    /// The last stable offset. Opens the log if it may have an open transaction.
    pub async fn stable_end(&self, partition: &Arc<Partition>) -> Result<Offset, OffsetRefusal> {
        if let Some(log) = partition.open_log() {
            return Ok(log.last_stable(partition.high_watermark()));
        }
        if let Some((_, end)) = partition.at_rest() {
            return Ok(end);
        }

        let found = self.find_offset(partition, OffsetAt::Latest, Isolation::Committed).await?;
        Ok(found.offset.unwrap_or_default())
    }

    /// Looks up an offset over both tiers, among what the isolation allows to see.
    #[env::boxed]
    pub async fn find_offset(
        &self,
        partition: &Arc<Partition>,
        at: OffsetAt,
        isolation: Isolation,
    ) -> Result<TimedOffset, OffsetRefusal> {
        let replica = partition.clone();
        let local = self.cold_reads.run(move || find(&replica, at, isolation)).await;
        let local = local.map_err(|_| PartitionError::Offline)??;

        // Read after the local search, so that records which left the disk during it are searched in the bucket.
        let local_start = partition.local_start();
        let remote = partition.remote();
        let Some(remote) = remote else { return Ok(local) };
        let start = Offset(remote.start);
        let latest = Timestamp(remote.max_timestamp);
        let time = match at {
            OffsetAt::Time(time) => Some(time),
            OffsetAt::MaxTimestamp => {
                Some(latest).filter(|it| it.is_some() && Some(*it) >= local.timestamp)
            }
            _ => return Ok(local),
        };

        let found = match time
            .zip(remote.manifest.as_ref())
            .filter(|(time, _)| *time <= latest && start < local_start)
        {
            Some((time, manifest)) => {
                self.downloads.first_since(manifest, start..local_start, time).await
            }
            None => Ok(None),
        };

        Ok(match found.map_err(|error| OffsetRefusal::Unavailable(error.to_string()))? {
            None => TimedOffset { offset: local.offset.map(|it| it.max(start)), ..local },
            found => timed(found),
        })
    }
}

fn timed(found: Option<log::TimedOffset>) -> TimedOffset {
    found.map_or_else(TimedOffset::default, |found| TimedOffset {
        offset: Some(found.offset),
        timestamp: Some(found.timestamp),
        leader_epoch: found.leader_epoch,
    })
}

/// Looks up an offset among the records that the isolation allows to see. A search by timestamp covers only the local disk.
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
    let local_start = log.log_start();
    let remote = partition.remote().filter(|it| it.manifest.is_some());
    let start = partition.start_beside(local_start);
    let in_bucket = |offset: Offset, leader_epoch| TimedOffset {
        offset: Some(offset),
        timestamp: None,
        leader_epoch,
    };

    Ok(match at {
        OffsetAt::Earliest if start < local_start => in_bucket(start, None),
        OffsetAt::Earliest | OffsetAt::EarliestLocal => at_offset(start.max(local_start)),
        OffsetAt::Latest => at_offset(end),
        OffsetAt::MaxTimestamp => timed(log.max_timestamp(end)?),
        OffsetAt::Time(time) => timed(log.offset_for_time(time, end)?),
        OffsetAt::LastTiered => remote
            .map(|it| in_bucket(Offset(it.end - 1), it.last_epoch.map(LeaderEpoch)))
            .unwrap_or_default(),
        OffsetAt::EarliestPendingUpload => {
            remote.map(|it| at_offset(Offset(it.end))).unwrap_or_default()
        }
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
        OffsetAt::LastTiered | OffsetAt::EarliestPendingUpload => {
            partition.remote().is_none().then(TimedOffset::default)
        }
    }
}

/// Deletes all records below an offset; `None` deletes all acknowledged records. Returns the new log start. `deletable` says whether
/// the topic's `cleanup.policy` allows that, and `check` may refuse the offset. Waits for the disk, and on a tiered topic for the
/// metadata.
pub fn delete_records(
    node: &Node,
    partition: &Arc<Partition>,
    deletable: bool,
    before: Option<Offset>,
    check: impl FnOnce(Offset) -> Result<(), OffsetRefusal>,
) -> Result<Offset, OffsetRefusal> {
    if !deletable {
        return Err(OffsetRefusal::NotDeletable);
    }
    if partition.is_mirror() {
        return Err(OffsetRefusal::Mirrored);
    }

    let log = partition.log()?;
    let end = partition.high_watermark();
    let to = before.unwrap_or(end);
    if to > end || to < Offset::ZERO {
        return Err(OffsetRefusal::OutOfRange { asked: to, start: partition.log_start(), end });
    }

    if to > partition.log_start().min(log.log_start()) {
        check(to)?;
        if to > partition.log_start()
            && (partition.remote().is_some() || partition.config().tiering.is_some())
        {
            let trimming =
                crate::tiers::submit(node, Tier::Trim(crate::tiers::led(partition), to.0));
            env::thread::block_on(trimming).map_err(OffsetRefusal::Unavailable)?;
        }
        match log.advance_log_start(to) {
            // The log was closed as idle in the meantime.
            Err(LogError::Closed) => partition.log()?.advance_log_start(to)?,
            advanced => advanced?,
        }
    }

    partition.announce_log_start();
    Ok(partition.log_start())
}
