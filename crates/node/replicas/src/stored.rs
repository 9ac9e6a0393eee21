//! Reads batches as they are stored, from either tier, for a backup. Hidden and aborted records are among them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::Cache;
use bytes::Bytes;
use log::ReadError;
use records::{BatchHeader, LeaderEpoch, Offset};
use replication::Partition;
use serde::{Deserialize, Serialize};

use crate::error::{PartitionError, ReadRefusal};
use crate::read::{BUCKET_WAIT, downloaded, refusal};
use crate::replicas::Replicas;
use crate::tiers;

/// The size of one answer, unless its first batch is larger.
const READ_BYTES: usize = 1 << 20;

/// The last batch of the caller's copy.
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
    pub fn of(header: &BatchHeader) -> LastBatch {
        LastBatch { epoch: header.leader_epoch.0, crc: header.crc }
    }
}

/// Some batches, and the current offsets of their partition.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredBatches {
    /// Whether the log has lost the records before the offset that was asked for. There are no batches then.
    pub has_diverged: bool,
    /// The first offset. There are no batches if it lies after the offset that was asked for.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// Compaction has dropped records only in favour of ones that were committed before this offset.
    pub compacted_end: i64,
    /// The offsets before the batches that no replica has intact.
    pub damaged: Option<Range<i64>>,
    /// Whole batches.
    pub batches: Bytes,
}

impl Replicas {
    /// Refuses trims and begins no compaction for `time`, because a backup still needs the records.
    pub fn hold_trims(&self, time: Duration) {
        *self.trims_held_until.lock() = self.node.env.clock.monotonic() + time;
    }

    /// Whether this node refuses trims now.
    #[must_use]
    pub fn holds_trims(&self) -> bool {
        self.node.env.clock.monotonic() < *self.trims_held_until.lock()
    }

    /// Records in the metadata that a backup is complete, and covers the cluster as it was at `time_ms`.
    pub async fn note_backup(&self, time_ms: i64) -> Result<(), String> {
        tiers::submit(
            &self.node,
            metadata::Tier::BackedUp(time_ms.min(self.node.env.clock.wall_ms())),
        )
        .await
    }

    /// Reads stored batches from `from` on, as the leader. `last` is the final batch of the caller's copy. It is compared with the log
    /// after a recovery, and always if the copy `is_old`, because the rollback of a disk to a snapshot leaves no trace.
    #[env::boxed]
    pub async fn read_stored(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        last: Option<LastBatch>,
        is_old: bool,
    ) -> Result<StoredBatches, ReadRefusal> {
        if self.node.may_be_deposed() {
            return Err(PartitionError::NotLeader.into());
        }

        let image = self.node.image();
        let id = partition.id();
        let safety = image
            .topic_by_id(id.topic_id)
            .and_then(|it| it.partition(id.index))
            .map(|it| &it.safety);
        let doubted = last.filter(|last| {
            is_old || safety.is_none_or(|it| it.may_be_cut_after(LeaderEpoch(last.epoch)))
        });

        let downloads = self.downloads.clone();
        let replica = partition.clone();
        let clock = self.node.env.clock.clone();
        let reading = downloaded(&self.cold_reads, BUCKET_WAIT, move || {
            let began = clock.monotonic();
            let stored = read(&downloads, &replica, from, doubted)?;
            let now = clock.monotonic();
            let pause = replica.storage().dir.budget().pause_after(
                stored.batches.len() as u64,
                now.saturating_sub(began),
                now,
            );
            Ok((stored, pause))
        });

        let (stored, pause) = reading.await?;
        if !pause.is_zero() {
            env::clock::sleep(pause).await;
        }
        Ok(stored)
    }
}

/// Reads the batches from `from` on. With `doubted`, first checks that the batch before `from` is that one, and reports a divergence if
/// not.
fn read(
    downloads: &Cache,
    partition: &Arc<Partition>,
    from: Offset,
    doubted: Option<LastBatch>,
) -> Result<StoredBatches, ReadRefusal> {
    let storage = |error: &dyn std::error::Error| ReadRefusal::Storage(error.to_string());
    if let Some((start, end)) =
        partition.at_rest().filter(|(start, end)| from == *end || start == end)
        && doubted.is_none()
        && partition.knows_high_watermark()
    {
        return Ok(StoredBatches {
            has_diverged: from > end,
            start: start.0,
            end: end.0,
            ..StoredBatches::default()
        });
    }

    let log = partition.log().map_err(|error| storage(&error))?;
    if !partition.knows_high_watermark() {
        return Err(PartitionError::EndUnknown.into());
    }

    let start = partition.log_start();
    let end = partition.high_watermark();
    let batches_at = |at: Offset, bytes_max| {
        let slice = match log.read(at, end, bytes_max, true) {
            // The records were deleted meanwhile. The caller asks again, and learns the new start offset.
            Err(ReadError::OutOfRange { .. }) if at < partition.log_start() => {
                return Err(PartitionError::EndUnknown.into());
            }
            Err(ReadError::OutOfRange { .. }) => {
                tiers::reads::read(downloads, partition, at..end, bytes_max, true)?.0
            }
            Err(error) if partition.awaits_repair(&error) => return Err(ReadRefusal::Repairing),
            // The next attempt finds the range quarantined, and goes on behind it.
            Err(error @ ReadError::Storage(_)) if error.is_damage() => {
                return Err(ReadRefusal::Repairing);
            }
            slice => slice.map_err(|error| refusal(&error))?,
        };
        slice.load().map_err(|error| storage(&error))
    };

    // Two logs that have a batch with the same end, epoch and checksum are the same up to there.
    let is_last = |it: BatchHeader| (it.next_offset(), Some(LastBatch::of(&it))) == (from, doubted);
    let is_damaged = |offset| log.damages().iter().any(|it| (it.first..it.end).contains(&offset));
    let has_diverged = match doubted {
        _ if from > end => true,
        None => false,
        // Without that batch, nothing shows that the log continues the copy.
        Some(_) if from <= start || is_damaged(from - 1) => true,
        Some(_) => !BatchHeader::parse(&batches_at(from - 1, 1)?).is_ok_and(is_last),
    };
    let stored =
        StoredBatches { has_diverged, start: start.0, end: end.0, ..StoredBatches::default() };
    if has_diverged || from < start {
        return Ok(stored);
    }

    let mut intact = from;
    for damage in log.damages() {
        if (damage.first..damage.end).contains(&intact)
            && log.read(intact, end, 0, true).is_err_and(|error| !partition.awaits_repair(&error))
        {
            intact = damage.end.min(end);
        }
    }

    let damaged = (intact > from).then_some(from.0..intact.0);
    let batches = batches_at(intact, READ_BYTES)?;
    // Computed after the batches are read, because the cleaner may have run just before that.
    let may_be_cleaned = log.config().cleanup.compact && from < log.active_segment();
    let compacted_end = if may_be_cleaned { partition.high_watermark().0 } else { 0 };
    Ok(StoredBatches { compacted_end, damaged, batches, ..stored })
}
