//! Finds where a partition of a backup ends at a time: before its first record with a later
//! timestamp.

use archive::ManifestEntry;
use bucket::Bucket;
use records::{Batch, BatchBuilder, batches};

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;
use crate::reader::{DECOMPRESSED_BYTES_MAX, OnLostObject, PartitionReader};

/// Which records of a partition are restored.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RestorePoint {
    /// The backup's batches are restored unchanged up to this offset.
    pub(super) unchanged_end: i64,
    /// New batches that follow the stored ones: the early part of a split batch, and commit
    /// markers.
    pub(super) extra_batches: Vec<u8>,
    /// The offset after `extra_batches`.
    pub(super) end_offset: i64,
    /// Whether it leaves out a record or a marker of a transaction.
    pub(super) drops_transactions: bool,
}

impl RestorePoint {
    pub(super) fn at_offset(end: i64) -> RestorePoint {
        RestorePoint {
            unchanged_end: end,
            end_offset: end,
            ..RestorePoint::default()
        }
    }

    /// Finds where a point-in-time restore of a partition ends: before the first record with a
    /// timestamp after `time_ms`. Reads on from there to learn whether that leaves out
    /// transactional batches. `entries` are the partition's objects.
    pub(super) async fn at_time(
        bucket: &Bucket,
        saved_partition: &SavedPartition,
        entries: &[ManifestEntry],
        time_ms: i64,
        on_loss: OnLostObject,
    ) -> Result<RestorePoint, BackupError> {
        let Some(first_late_object) = entries.iter().find(|entry| entry.max_timestamp > time_ms)
        else {
            return Ok(RestorePoint::at_offset(saved_partition.end));
        };
        let mut point = RestorePoint::at_offset(first_late_object.first.max(saved_partition.start));
        let mut is_found = false;

        let progress = Progress::default();
        let mut reader = PartitionReader::open(
            bucket,
            saved_partition,
            point.end_offset..saved_partition.end,
            on_loss,
            &progress,
        )
        .await?;
        while !point.drops_transactions
            && let Some(bytes) = reader.next_batches().await?
        {
            for batch in batches(&bytes).flatten() {
                if !is_found && batch.header.max_timestamp.0 <= time_ms {
                    point = RestorePoint::at_offset(batch.header.next_offset().0);
                    continue;
                }
                if !is_found {
                    is_found = true;
                    point.split_batch(&batch, time_ms)?;
                }
                point.drops_transactions |= batch.header.attributes.is_transactional();
            }
        }
        Ok(point)
    }

    /// Handles the batch in which a point-in-time restore ends. Builds a shorter batch from its
    /// leading records with timestamps up to `time_ms`, stores that in `extra_batches`, and
    /// advances `end_offset`.
    fn split_batch(&mut self, batch: &Batch<'_>, time_ms: i64) -> Result<(), BackupError> {
        let header = &batch.header;
        // The new batch would lose every attribute but the compression, such as the transactional
        // flag. So such a batch is left out entirely.
        if header.attributes.with_codec(records::Codec::None).bits() != 0 {
            return Ok(());
        }

        let record_bytes = batch
            .uncompressed_records(DECOMPRESSED_BYTES_MAX)
            .map_err(malformed)?;
        let mut builder = BatchBuilder::new(header.codec())
            .base_offset(header.base_offset)
            .leader_epoch(header.leader_epoch);
        for record in batch
            .records(&record_bytes)
            .flatten()
            .take_while(|record| record.timestamp(header).0 <= time_ms)
        {
            builder.push_record(record.timestamp(header), &record);
            self.end_offset = self
                .end_offset
                .max(header.base_offset.0 + i64::from(record.offset_delta) + 1);
        }
        if self.end_offset > self.unchanged_end {
            self.extra_batches = builder.build().map_err(malformed)?.into();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::list_objects;
    use crate::reader::tests::store;

    #[tokio::test]
    async fn a_cut_knows_whether_it_may_tear_a_transaction() {
        let (bucket, saved) = store(&["rr", "rt", "crr"]).await;
        let entries = list_objects(&bucket, &saved).await.unwrap();
        for (time_ms, end, drops_transactions) in
            [(0, 1, true), (3, 4, true), (4, 5, false), (9, 7, false)]
        {
            let cut = RestorePoint::at_time(&bucket, &saved, &entries, time_ms, OnLostObject::Fail)
                .await
                .unwrap();
            assert_eq!(
                cut,
                RestorePoint {
                    drops_transactions,
                    ..RestorePoint::at_offset(end)
                },
                "at {time_ms}"
            );
        }
    }
}
