//! Reads batches as they are stored, from either tier, for a backup. Hidden and aborted records are
//! among them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::RemoteLogCache;
use bytes::Bytes;
use log::{FirstBatch, ReadError};
use records::{BatchHeader, LeaderEpoch, Offset};
use replication::Partition;
use serde::{Deserialize, Serialize};

use crate::error::{PartitionError, PartitionReadError};
use crate::read::{DOWNLOAD_TIMEOUT, read_with_download, to_read_error};
use crate::replicas::Replicas;
use crate::tiers;

/// The size of one response, unless its first batch is larger.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Identifies the last batch of a backup's copy of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBatch {
    /// Its leader epoch.
    pub epoch: i32,
    /// Its checksum.
    pub crc: u32,
}

impl LastBatch {
    /// The epoch and the checksum of the batch with this header.
    #[must_use]
    pub fn from_header(header: &BatchHeader) -> LastBatch {
        LastBatch {
            epoch: header.leader_epoch.0,
            crc: header.crc,
        }
    }
}

/// Some batches, and the current offsets of their partition.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredBatches {
    /// Whether the log has lost the records before the requested offset. There are no batches then.
    pub has_diverged: bool,
    /// The first offset. There are no batches if it lies after the requested offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// Compaction has dropped records only in favour of ones that were committed before this
    /// offset.
    pub compacted_end: i64,
    /// The offsets before the batches that no replica has intact.
    pub damaged: Option<Range<i64>>,
    /// Whole batches.
    pub batches: Bytes,
}

impl Replicas {
    /// Rejects deletions of records and begins no compaction for `duration`, because a backup still
    /// needs the records.
    pub fn block_deletions_for(&self, duration: Duration) {
        *self.deletions_blocked_until.lock() = self.node.env.clock.monotonic() + duration;
    }

    /// Whether this node rejects deletions of records now, because a backup needs them.
    #[must_use]
    pub fn are_deletions_blocked(&self) -> bool {
        self.node.env.clock.monotonic() < *self.deletions_blocked_until.lock()
    }

    /// Records in the metadata that a backup is complete, and covers the cluster as it was at
    /// `time_ms`.
    pub async fn record_backup(&self, time_ms: i64) -> Result<(), String> {
        tiers::submit_tier_change(
            &self.node,
            metadata::TierOperation::BackedUp(time_ms.min(self.node.env.clock.wall_ms())),
        )
        .await
    }

    /// Reads batches from `from` on for a backup, as the leader and exactly as they are stored.
    /// Then pauses as long as the disk's budget for background work demands.
    ///
    /// `last` is the final batch of the backup's copy. It is compared with the log if that may have
    /// been truncated since, and always if the copy `is_old`, because the rollback of a disk to a
    /// snapshot leaves no trace.
    #[env::boxed]
    pub async fn read_for_backup(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        last: Option<LastBatch>,
        is_old: bool,
    ) -> Result<StoredBatches, PartitionReadError> {
        if self.node.may_have_lost_leadership() {
            return Err(PartitionError::NotLeader.into());
        }

        let image = self.node.image();
        let id = partition.id();
        let loss_history = image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.partition(id.index))
            .map(|partition_image| &partition_image.election_state);
        let batch_to_verify = last.filter(|last| {
            is_old
                || loss_history
                    .is_none_or(|history| history.may_be_truncated_after(LeaderEpoch(last.epoch)))
        });

        let downloads = self.downloads.clone();
        let replica = partition.clone();
        let clock = self.node.env.clock.clone();
        let read_task = read_with_download(&self.cold_reads, DOWNLOAD_TIMEOUT, move || {
            let start_time = clock.monotonic();
            let stored = read_stored_batches(&downloads, &replica, from, batch_to_verify)?;
            let now = clock.monotonic();
            let pause = replica.storage().dir.disk_budget().pause_after(
                stored.batches.len() as u64,
                now.saturating_sub(start_time),
                now,
            );
            Ok((stored, pause))
        });

        let (stored, pause) = read_task.await?;
        if !pause.is_zero() {
            env::clock::sleep(pause).await;
        }
        Ok(stored)
    }
}

/// Reads the committed batches from `from` on as they are stored, from the local log or tiered
/// storage, for a backup. Skips damaged offsets that no replica can repair, and names them in the
/// result.
///
/// With `batch_to_verify`, first checks that the batch before `from` is that one. If not, the log
/// has diverged from the backup, and no batches are returned.
fn read_stored_batches(
    downloads: &RemoteLogCache,
    partition: &Arc<Partition>,
    from: Offset,
    batch_to_verify: Option<LastBatch>,
) -> Result<StoredBatches, PartitionReadError> {
    let storage_error =
        |error: &dyn std::error::Error| PartitionReadError::Storage(error.to_string());
    // A closed log that has nothing to return need not be opened.
    if let Some((start, end)) = partition
        .closed_log_offsets()
        .filter(|(start, end)| from == *end || start == end)
        && batch_to_verify.is_none()
        && partition.is_high_watermark_current()
    {
        return Ok(StoredBatches {
            has_diverged: from > end,
            start: start.0,
            end: end.0,
            ..StoredBatches::default()
        });
    }

    let log = partition.log().map_err(|error| storage_error(&error))?;
    if !partition.is_high_watermark_current() {
        return Err(PartitionError::HighWatermarkUnknown.into());
    }

    let start = partition.log_start();
    let end = partition.high_watermark();
    let batches_at = |offset: Offset, bytes_max| {
        let slice = match log.read(offset, end, bytes_max) {
            // The records were deleted meanwhile. The caller retries after this error, and learns
            // the new start offset.
            Err(ReadError::OutOfRange { .. }) if offset < partition.log_start() => {
                return Err(PartitionError::HighWatermarkUnknown.into());
            }
            Err(ReadError::OutOfRange { .. }) => {
                tiers::reads::read_remote(
                    downloads,
                    partition,
                    offset..end,
                    bytes_max,
                    FirstBatch::AnySize,
                )?
                .0
            }
            Err(error) if partition.report_read_error(&error) => {
                return Err(PartitionReadError::Repairing);
            }
            // The next attempt finds the range quarantined, and continues behind it.
            Err(error @ ReadError::Storage(_)) if error.is_damage() => {
                return Err(PartitionReadError::Repairing);
            }
            slice => slice.map_err(|error| to_read_error(&error))?,
        };
        slice.load().map_err(|error| storage_error(&error))
    };

    // Two logs that have a batch with the same end, epoch and checksum are the same up to there.
    let is_expected_batch = |header: BatchHeader| {
        (header.next_offset(), Some(LastBatch::from_header(&header))) == (from, batch_to_verify)
    };
    let is_damaged = |offset| {
        log.damaged_ranges()
            .iter()
            .any(|damage| (damage.start_offset..damage.end_offset).contains(&offset))
    };
    let has_diverged = match batch_to_verify {
        _ if from > end => true,
        None => false,
        // Without that batch, nothing shows that the log continues the copy.
        Some(_) if from <= start || is_damaged(from - 1) => true,
        Some(_) => !BatchHeader::parse(&batches_at(from - 1, 1)?).is_ok_and(is_expected_batch),
    };
    let empty_result = StoredBatches {
        has_diverged,
        start: start.0,
        end: end.0,
        ..StoredBatches::default()
    };
    if has_diverged || from < start {
        return Ok(empty_result);
    }

    let mut first_intact = from;
    for damage in log.damaged_ranges() {
        if (damage.start_offset..damage.end_offset).contains(&first_intact)
            && log
                .read(first_intact, end, 0)
                .is_err_and(|error| !partition.report_read_error(&error))
        {
            first_intact = damage.end_offset.min(end);
        }
    }

    let damaged = (first_intact > from).then_some(from.0..first_intact.0);
    let batches = batches_at(first_intact, RESPONSE_BYTES_MAX)?;
    // Computed after the batches are read, because the cleaner may have run just before that.
    let may_be_cleaned = log.config().cleanup.compact && from < log.active_base_offset();
    let compacted_end = if may_be_cleaned {
        partition.high_watermark().0
    } else {
        0
    };
    Ok(StoredBatches {
        compacted_end,
        damaged,
        batches,
        ..empty_result
    })
}
