//! Finds where a partition of a backup ends at a time: before its first record with a later timestamp.

use archive::Entry;
use bucket::Bucket;
use records::{Batch, BatchBuilder, batches};

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;
use crate::reader::{OnLoss, Reader, UNPACKED_BYTES_MAX};

/// Which records of a partition are restored.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Cut {
    /// The backup's batches are restored unchanged up to this offset.
    pub(super) stored_end: i64,
    /// New batches that follow the stored ones: the early part of a split batch, and commit markers.
    pub(super) tail: Vec<u8>,
    /// The offset after `tail`.
    pub(super) end: i64,
    /// Whether it leaves out a record or a marker of a transaction.
    pub(super) drops_transactions: bool,
}

impl Cut {
    pub(super) fn at(end: i64) -> Cut {
        Cut { stored_end: end, end, ..Cut::default() }
    }

    /// Finds the cut before the first record with a timestamp after `time_ms`. `entries` are the partition's objects.
    pub(super) async fn at_time(
        bucket: &Bucket,
        saved: &SavedPartition,
        entries: &[Entry],
        time_ms: i64,
        on_loss: OnLoss,
    ) -> Result<Cut, BackupError> {
        let Some(late) = entries.iter().find(|it| it.max_timestamp > time_ms) else {
            return Ok(Cut::at(saved.end));
        };
        let mut cut = Cut::at(late.first.max(saved.start));
        let mut is_found = false;

        let progress = Progress::default();
        let mut reader =
            Reader::open(bucket, saved, cut.end..saved.end, on_loss, &progress).await?;
        while !cut.drops_transactions
            && let Some(all) = reader.next().await?
        {
            for batch in batches(&all).flatten() {
                if !is_found && batch.header.max_timestamp.0 <= time_ms {
                    cut = Cut::at(batch.header.next_offset().0);
                    continue;
                }
                if !std::mem::replace(&mut is_found, true) {
                    cut.take_beginning(&batch, time_ms)?;
                }
                cut.drops_transactions |= batch.header.attributes.is_transactional();
            }
        }
        Ok(cut)
    }

    /// Splits the batch at the cut: its leading records up to `time_ms` become `tail`. A batch with any attribute besides its
    /// compression, such as a transactional one, is not split.
    fn take_beginning(&mut self, batch: &Batch<'_>, time_ms: i64) -> Result<(), BackupError> {
        let header = &batch.header;
        if header.attributes.with_codec(records::Codec::None).bits() != 0 {
            return Ok(());
        }

        let section = batch.uncompressed_records(UNPACKED_BYTES_MAX).map_err(malformed)?;
        let mut early = BatchBuilder::new(header.codec())
            .base_offset(header.base_offset)
            .leader_epoch(header.leader_epoch);
        for record in
            batch.records(&section).flatten().take_while(|it| it.timestamp(header).0 <= time_ms)
        {
            early.push_record(record.timestamp(header), &record);
            self.end = self.end.max(header.base_offset.0 + i64::from(record.offset_delta) + 1);
        }
        if self.end > self.stored_end {
            self.tail = early.build().map_err(malformed)?.into();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::entries;
    use crate::reader::tests::store;

    #[tokio::test]
    async fn a_cut_knows_whether_it_may_tear_a_transaction() {
        let (bucket, saved) = store(&["rr", "rt", "crr"]).await;
        let entries = entries(&bucket, &saved).await.unwrap();
        for (time_ms, end, drops_transactions) in
            [(0, 1, true), (3, 4, true), (4, 5, false), (9, 7, false)]
        {
            let cut = Cut::at_time(&bucket, &saved, &entries, time_ms, OnLoss::Fail).await.unwrap();
            assert_eq!(cut, Cut { drops_transactions, ..Cut::at(end) }, "at {time_ms}");
        }
    }
}
