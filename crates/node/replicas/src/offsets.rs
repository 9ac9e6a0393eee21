//! Looks up offsets, and deletes records before an offset.

use std::sync::Arc;

use log::LogError;
use metadata::TierOperation;
use records::{LeaderEpoch, Offset, Timestamp};
use replication::Partition;

use crate::error::PartitionError;
use crate::node::Node;
use crate::read::Isolation;
use crate::replicas::Replicas;

/// Which offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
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

/// Why an offset lookup or a deletion of records has failed.
#[derive(Debug, thiserror::Error)]
pub enum OffsetError {
    /// The partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The log cannot be read or changed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Nothing above the high watermark can be deleted.
    #[error("offset {requested} is outside {start}..={end}")]
    OutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The first offset.
        start: Offset,
        /// The high watermark.
        end: Offset,
    },
    /// The topic's `cleanup.policy` does not include `delete`.
    #[error("records of a topic whose cleanup.policy does not delete cannot be deleted")]
    NotDeletable,
    /// The topic is that of a stream which keeps its messages.
    #[error("records of a stream with deny_purge cannot be deleted")]
    Protected,
    /// The topic is read-only.
    #[error("records of a mirror cannot be deleted before it is promoted")]
    Mirrored,
    /// The bucket or the metadata quorum does not respond, or a backup needs the records for a
    /// moment.
    #[error("{0}")]
    Unavailable(String),
    /// A delayed record would be lost.
    #[error("the record at offset {first} may still wait for its delivery")]
    Undelivered {
        /// Records below this offset can be deleted.
        first: Offset,
    },
}

impl OffsetSpec {
    /// Whether this lookup has to search tiered storage, so that [`find_local_offset`] is not
    /// enough.
    #[must_use]
    pub fn needs_bucket(self, partition: &Partition) -> bool {
        matches!(self, OffsetSpec::Time(_) | OffsetSpec::MaxTimestamp)
            && partition.remote_log().is_some()
    }
}

impl Replicas {
    /// The last stable offset of a partition. Opens a closed log only if it may have an open
    /// transaction.
    pub async fn last_stable_offset(
        &self,
        partition: &Arc<Partition>,
    ) -> Result<Offset, OffsetError> {
        if let Some(log) = partition.log_if_open() {
            return Ok(log.last_stable_offset(partition.high_watermark()));
        }
        // A cleanly closed log without unacknowledged records.
        if let Some((_, end)) = partition.closed_log_offsets() {
            return Ok(end);
        }

        let latest = self
            .find_offset(partition, OffsetSpec::Latest, Isolation::Committed)
            .await?;
        Ok(latest.offset.unwrap_or_default())
    }

    /// Looks up an offset as `ListOffsets` does, among the records that `isolation` allows to see.
    /// A search by timestamp covers tiered storage too, and prefers its records because they are
    /// older.
    #[env::boxed]
    pub async fn find_offset(
        &self,
        partition: &Arc<Partition>,
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<TimedOffset, OffsetError> {
        let replica = partition.clone();
        let local_result = self
            .cold_reads
            .run(move || find_local_offset(&replica, spec, isolation))
            .await;
        let local_result = local_result.map_err(|_| PartitionError::Offline)??;

        // Read after the local search, so that records which left the disk during it are searched
        // in the bucket.
        let local_start = partition.local_start();
        let remote_log = partition.remote_log();
        let Some(remote_log) = remote_log else {
            return Ok(local_result);
        };
        let remote_start = Offset(remote_log.start);
        let remote_max_timestamp = Timestamp(remote_log.max_timestamp);
        let time = match spec {
            OffsetSpec::Time(time) => Some(time),
            // The largest timestamp is searched in tiered storage only if no local record has a
            // larger one.
            OffsetSpec::MaxTimestamp => Some(remote_max_timestamp).filter(|timestamp| {
                timestamp.is_some() && Some(*timestamp) >= local_result.timestamp
            }),
            _ => return Ok(local_result),
        };

        let remote_result = match time
            .zip(remote_log.manifest.as_ref())
            .filter(|(time, _)| *time <= remote_max_timestamp && remote_start < local_start)
        {
            Some((time, manifest)) => {
                self.downloads
                    .offset_for_timestamp(manifest, remote_start..local_start, time)
                    .await
            }
            None => Ok(None),
        };

        Ok(
            match remote_result.map_err(|error| OffsetError::Unavailable(error.to_string()))? {
                None => TimedOffset {
                    offset: local_result.offset.map(|offset| offset.max(remote_start)),
                    ..local_result
                },
                remote_result => to_timed_offset(remote_result),
            },
        )
    }
}

fn to_timed_offset(record: Option<log::TimestampAndOffset>) -> TimedOffset {
    record.map_or_else(TimedOffset::default, |record| TimedOffset {
        offset: Some(record.offset),
        timestamp: Some(record.timestamp),
        leader_epoch: record.leader_epoch,
    })
}

/// Looks up an offset as `ListOffsets` does, among the records that `isolation` allows to see. A
/// search by timestamp covers only the local disk. Fails while a new leader does not know its high
/// watermark.
pub fn find_local_offset(
    partition: &Arc<Partition>,
    spec: OffsetSpec,
    isolation: Isolation,
) -> Result<TimedOffset, OffsetError> {
    if let Some(result) = find_in_closed_log(partition, spec) {
        return Ok(result);
    }

    let log = partition.log()?;
    if !partition.is_high_watermark_current() {
        return Err(PartitionError::HighWatermarkUnknown.into());
    }

    let end = isolation.readable_end(partition);
    let local_offset = |offset: Offset| TimedOffset {
        offset: Some(offset),
        timestamp: None,
        leader_epoch: log.epoch_for_offset(offset).or_else(|| log.latest_epoch()),
    };
    let local_start = log.log_start();
    let remote_log = partition
        .remote_log()
        .filter(|remote_log| remote_log.manifest.is_some());
    let log_start = partition.log_start_given_local(local_start);
    let remote_offset = |offset: Offset, leader_epoch| TimedOffset {
        offset: Some(offset),
        timestamp: None,
        leader_epoch,
    };

    Ok(match spec {
        OffsetSpec::Earliest if log_start < local_start => remote_offset(log_start, None),
        OffsetSpec::Earliest | OffsetSpec::EarliestLocal => {
            local_offset(log_start.max(local_start))
        }
        OffsetSpec::Latest => local_offset(end),
        OffsetSpec::MaxTimestamp => to_timed_offset(log.max_timestamp(end)?),
        OffsetSpec::Time(time) => to_timed_offset(log.offset_for_time(time, end)?),
        OffsetSpec::LastTiered => remote_log
            .map(|remote_log| {
                remote_offset(
                    Offset(remote_log.end - 1),
                    remote_log.last_epoch.map(LeaderEpoch),
                )
            })
            .unwrap_or_default(),
        OffsetSpec::EarliestPendingUpload => remote_log
            .map(|remote_log| local_offset(Offset(remote_log.end)))
            .unwrap_or_default(),
    })
}

/// Looks up an offset of a closed log without opening it. That works for the end offset, and for
/// empty partitions. `None` if the log has to be read.
fn find_in_closed_log(partition: &Partition, spec: OffsetSpec) -> Option<TimedOffset> {
    let (start, end) = partition.closed_log_offsets()?;
    let end_offset = TimedOffset {
        offset: Some(end),
        timestamp: None,
        leader_epoch: Some(partition.leader_epoch()),
    };
    match spec {
        OffsetSpec::Latest => Some(end_offset),
        OffsetSpec::Earliest | OffsetSpec::EarliestLocal => (start == end).then_some(end_offset),
        OffsetSpec::MaxTimestamp | OffsetSpec::Time(_) => (start == end).then(TimedOffset::default),
        OffsetSpec::LastTiered | OffsetSpec::EarliestPendingUpload => {
            partition.remote_log().is_none().then(TimedOffset::default)
        }
    }
}

/// Deletes all records below the offset `before`, as `DeleteRecords` does; `None` deletes all
/// acknowledged records. Returns the new log start. The caller checks the topic's `cleanup.policy`,
/// and `check` may reject the offset. Waits for the disk, and on a tiered topic for the metadata.
pub fn delete_records(
    node: &Node,
    partition: &Arc<Partition>,

    before: Option<Offset>,
    check: impl FnOnce(Offset) -> Result<(), OffsetError>,
) -> Result<Offset, OffsetError> {
    if partition.is_mirror() {
        return Err(OffsetError::Mirrored);
    }
    // Another node may lead by now, and would never learn of the new log start.
    if node.is_cut_off_from_quorum() {
        return Err(PartitionError::NotLeader.into());
    }

    let log = partition.log()?;
    let high_watermark = partition.high_watermark();
    let new_start = before.unwrap_or(high_watermark);
    if new_start > high_watermark || new_start < Offset::ZERO {
        return Err(OffsetError::OutOfRange {
            requested: new_start,
            start: partition.log_start(),
            end: high_watermark,
        });
    }

    if new_start > partition.log_start().min(log.log_start()) {
        check(new_start)?;
        // The log start of a tiered partition is in the metadata, and has to move there first.
        if new_start > partition.log_start()
            && (partition.remote_log().is_some() || partition.config().tiering.is_some())
        {
            let trim = crate::tiers::submit_tier_change(
                node,
                TierOperation::Trim(crate::tiers::partition_at_epoch(partition), new_start.0),
            );
            env::thread::block_on(trim).map_err(OffsetError::Unavailable)?;
        }
        match log.advance_log_start(new_start) {
            // The log was closed as idle in the meantime.
            Err(LogError::Closed) => partition.log()?.advance_log_start(new_start)?,
            result => result?,
        }
    }

    // Tells the followers, which then delete the records too.
    partition.announce_log_start();
    Ok(partition.log_start())
}
