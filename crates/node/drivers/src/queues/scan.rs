//! Finds the batches that a queue delivers next. Of fresh batches it reads only the
//! headers, so their records are never copied.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use log::{DiskWait, FirstBatch, Region};
use records::batch::HEADER_LEN;
use records::{BatchHeader, Offset};
use replication::Partition;

use replicas::error::PartitionReadError;
use replicas::read::{
    FetchResult, Isolation, RemoteLogCache, is_aborted, load_region, read_for_consumer,
};

/// After a batch up to this size, one read of [`WINDOW_BYTES`] costs less than a read for each
/// header.
const SMALL_BATCH_BYTES: usize = 2 * 1024;
const WINDOW_BYTES: usize = 16 * 1024;

/// One scan covers at most so many bytes, or one larger batch.
const SCAN_BYTES_MAX: usize = 1024 * 1024;

/// The log verifies all that it returns, and a consumer often takes few records. So a scan begins
/// with a read of this size, and each further read is four times as large.
const FIRST_READ_BYTES: usize = 64 * 1024;

/// The range and the limits of one scan.
#[derive(Clone, Copy)]
pub(super) struct BatchScan {
    pub(super) from: Offset,
    /// The scan ends with the batch in which it reaches this number of records.
    pub(super) records_max: i64,
    pub(super) bytes_max: usize,
    pub(super) at_least_one: bool,
    pub(super) isolation: Isolation,
}

/// A batch that a scan has found.
pub(super) struct ScannedBatch {
    pub(super) offsets: Range<Offset>,
    /// `None` if it has nothing to deliver: it is empty, a transaction marker, or aborted.
    pub(super) region: Option<Region>,
    /// How many of its offsets have no record. Compaction leaves such holes, and so do hidden
    /// records.
    pub(super) missing_records: i64,
}

impl BatchScan {
    /// Finds the batches of a partition from `self.from` on, in order, up to the scan's limits. The
    /// log has no other record between that offset and the last of them. `downloads` caches reads
    /// from tiered storage.
    pub(super) fn run(
        self,
        downloads: &RemoteLogCache,
        partition: &Arc<Partition>,
        wait: DiskWait,
    ) -> Result<Vec<ScannedBatch>, PartitionReadError> {
        let mut batches = Vec::new();
        let mut record_count = 0;
        let mut from = self.from;
        let mut bytes_left = self.bytes_max.min(SCAN_BYTES_MAX);
        let mut read_bytes = FIRST_READ_BYTES;
        loop {
            let bytes_max = read_bytes.min(bytes_left);
            let first_batch = if self.at_least_one && batches.is_empty() {
                FirstBatch::AnySize
            } else {
                FirstBatch::WithinLimit
            };
            let outcome = read_for_consumer(
                downloads,
                partition,
                from,
                bytes_max,
                first_batch,
                wait,
                self.isolation,
            );
            let fetched = match outcome {
                Ok(fetched) => fetched,
                // The caller repeats the whole scan on a thread that may wait for the disk.
                Err(PartitionReadError::NotInMemory) => {
                    return Err(PartitionReadError::NotInMemory);
                }
                // The next scan reports a failure that came after these batches.
                Err(_) if !batches.is_empty() => return Ok(batches),
                Err(error) => return Err(error),
            };

            let is_last_read = !fetched.is_size_limited || bytes_max == bytes_left;
            from = from.max(fetched.slice.next_offset);
            bytes_left = bytes_left.saturating_sub(fetched.slice.len());
            self.collect_batches(fetched, wait, &mut batches, &mut record_count)?;
            if is_last_read || record_count >= self.records_max {
                return Ok(batches);
            }
            // The log verifies all that it returns, and a consumer often takes few records. So the
            // reads start small.
            read_bytes *= 4;
        }
    }

    /// Adds the batches of one read to `batches`, and their records to `record_count`, until there
    /// are enough. Loads only the batch headers, so that the records are not copied.
    fn collect_batches(
        self,
        mut fetched: FetchResult,
        wait: DiskWait,
        batches: &mut Vec<ScannedBatch>,
        record_count: &mut i64,
    ) -> Result<(), PartitionReadError> {
        // The order that `is_aborted` needs.
        fetched
            .aborted
            .sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.marker_offset));
        for mut remaining in fetched.slice.regions {
            let mut buffer = Bytes::new();
            let mut previous_batch_len = usize::MAX;
            while remaining.len > 0 && *record_count < self.records_max {
                if buffer.len() < HEADER_LEN {
                    // After a small batch, one larger read costs less than a read for each header.
                    let load_bytes = if previous_batch_len <= SMALL_BATCH_BYTES {
                        WINDOW_BYTES
                    } else {
                        HEADER_LEN
                    };
                    buffer = load_region(&remaining.prefix(load_bytes), wait)?;
                }

                let header = BatchHeader::parse(&buffer).ok().filter(|header| {
                    header.size_in_bytes() <= remaining.len
                        && header.next_offset() <= fetched.slice.next_offset
                });
                let Some(header) = header else {
                    let message = format!("a batch at or after offset {} is damaged", self.from);
                    return Err(PartitionReadError::Damaged(message));
                };

                let len = header.size_in_bytes();
                let offsets = header.base_offset.max(self.from)..header.next_offset();
                let is_data =
                    !header.attributes.is_control() && !is_aborted(&header, &fetched.aborted);
                let has_records = is_data && header.record_count > 0;
                if has_records {
                    *record_count += offsets.end - offsets.start;
                }

                let region = has_records.then(|| remaining.prefix(len));
                // Offsets without a record, such as those that compaction has removed.
                let missing_records =
                    header.next_offset() - header.base_offset - i64::from(header.record_count);
                batches.push(ScannedBatch {
                    offsets,
                    region,
                    missing_records: if is_data { missing_records } else { 0 },
                });

                previous_batch_len = len;
                buffer = buffer.slice(len.min(buffer.len())..);
                remaining.position += len as u64;
                remaining.len -= len;
            }
        }
        Ok(())
    }
}
