//! Finds the batches that a queue delivers next. Of fresh batches it reads only the
//! headers, so their records are never copied.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use log::{Region, Wait};
use records::batch::HEADER_LEN;
use records::{BatchHeader, Offset};
use replication::Partition;

use replicas::error::ReadRefusal;
use replicas::read::{Cache, Fetched, Isolation, is_aborted, load, read};

/// After a batch up to this size, one read of [`WINDOW_BYTES`] costs less than a read for each header.
const SMALL_BATCH_BYTES: usize = 2 * 1024;
const WINDOW_BYTES: usize = 16 * 1024;

/// One scan covers at most so many bytes, or one larger batch.
const SCAN_BYTES_MAX: usize = 1024 * 1024;

/// The log verifies all that it returns, and a consumer often takes few records. So a scan begins
/// with a read of this size, and each further read is four times as large.
const FIRST_READ_BYTES: usize = 64 * 1024;

/// The range and the limits of one scan.
#[derive(Clone, Copy)]
pub(super) struct Scan {
    pub(super) from: Offset,
    /// The scan ends with the batch in which it reaches this number of records.
    pub(super) records: i64,
    pub(super) bytes_max: usize,
    pub(super) at_least_one: bool,
    pub(super) isolation: Isolation,
}

/// A batch that a scan has found.
pub(super) struct ScannedBatch {
    pub(super) offsets: Range<Offset>,
    /// `None` if it has nothing to deliver: it is empty, a transaction marker, or aborted.
    pub(super) region: Option<Region>,
    /// How many of its offsets have no record. Compaction leaves such holes, and so do hidden records.
    pub(super) holes: i64,
}

impl Scan {
    /// Finds the batches from `from` on, in order. The log has no other record between `from` and the last of them.
    pub(super) fn run(
        self,
        downloads: &Cache,
        partition: &Arc<Partition>,
        wait: Wait,
    ) -> Result<Vec<ScannedBatch>, ReadRefusal> {
        let mut found = Vec::new();
        let mut records = 0;
        let mut from = self.from;
        let mut bytes_left = self.bytes_max.min(SCAN_BYTES_MAX);
        let mut step = FIRST_READ_BYTES;
        loop {
            let bytes_max = step.min(bytes_left);
            let at_least_one = self.at_least_one && found.is_empty();
            let outcome =
                read(downloads, partition, from, bytes_max, at_least_one, wait, self.isolation);
            let fetched = match outcome {
                Ok(fetched) => fetched,
                Err(ReadRefusal::NotInMemory) => return Err(ReadRefusal::NotInMemory),
                // The next scan reports a failure that came after these batches.
                Err(_) if !found.is_empty() => return Ok(found),
                Err(refusal) => return Err(refusal),
            };

            let is_last = !fetched.is_cut || bytes_max == bytes_left;
            from = from.max(fetched.slice.next);
            bytes_left = bytes_left.saturating_sub(fetched.slice.len());
            self.collect(fetched, wait, &mut found, &mut records)?;
            if is_last || records >= self.records {
                return Ok(found);
            }
            step *= 4;
        }
    }

    /// Adds the batches of one read to `found`, and counts their records, until there are enough.
    fn collect(
        self,
        mut fetched: Fetched,
        wait: Wait,
        found: &mut Vec<ScannedBatch>,
        records: &mut i64,
    ) -> Result<(), ReadRefusal> {
        fetched.aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.last));
        for mut rest in fetched.slice.regions {
            let mut window = Bytes::new();
            let mut last_len = usize::MAX;
            while rest.len > 0 && *records < self.records {
                if window.len() < HEADER_LEN {
                    let wanted =
                        if last_len <= SMALL_BATCH_BYTES { WINDOW_BYTES } else { HEADER_LEN };
                    window = load(&rest.prefix(wanted), wait)?;
                }

                let header = BatchHeader::parse(&window).ok().filter(|header| {
                    header.size_in_bytes() <= rest.len && header.next_offset() <= fetched.slice.next
                });
                let Some(header) = header else {
                    let what = format!("a batch at or after offset {} is damaged", self.from);
                    return Err(ReadRefusal::Damaged(what));
                };

                let len = header.size_in_bytes();
                let offsets = header.base_offset.max(self.from)..header.next_offset();
                let is_data =
                    !header.attributes.is_control() && !is_aborted(&header, &fetched.aborted);
                let has_records = is_data && header.record_count > 0;
                if has_records {
                    *records += offsets.end - offsets.start;
                }

                let region = has_records.then(|| rest.prefix(len));
                let holes =
                    header.next_offset() - header.base_offset - i64::from(header.record_count);
                found.push(ScannedBatch {
                    offsets,
                    region,
                    holes: if is_data { holes } else { 0 },
                });

                last_len = len;
                window = window.slice(len.min(window.len())..);
                rest.position += len as u64;
                rest.len -= len;
            }
        }
        Ok(())
    }
}
