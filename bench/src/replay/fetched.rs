//! Parses the partitions of a fetch response and the headers of their batches. Records and
//! checksums are not checked here; a sample is read back after the run for that.

use records::{HEADER_LEN, LOG_OVERHEAD};

use crate::cursor::Cursor;

/// Position of the last offset delta in a batch.
const LAST_OFFSET_DELTA_POSITION: usize = 23;

/// A partition in a fetch response.
#[derive(Debug)]
pub(super) struct FetchedPartition<'a> {
    pub(super) error_code: i16,
    pub(super) index: u32,
    pub(super) high_watermark: i64,
    pub(super) log_start: i64,
    pub(super) records: &'a [u8],
}

/// The relevant header fields of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FetchedBatch {
    pub(super) base_offset: i64,
    pub(super) next_offset: i64,
    pub(super) bytes: u64,
}

/// Calls `visit` for every partition of a Fetch response of version 11. Returns `None` if the
/// response is truncated. An error of the whole response is reported as one of partition 0.
pub(super) fn for_each_partition<'a>(
    body: &'a [u8],
    mut visit: impl FnMut(FetchedPartition<'a>),
) -> Option<()> {
    let mut body = Cursor::new(body);
    let _throttle = body.int32()?;
    let error_code = body.int16()?;
    let _session = body.int32()?;
    if error_code != 0 {
        visit(FetchedPartition {
            error_code,
            index: 0,
            high_watermark: -1,
            log_start: -1,
            records: &[],
        });
    }

    for _ in 0..body.length()? {
        body.string()?;
        for _ in 0..body.length()? {
            let index = u32::try_from(body.int32()?).ok()?;
            let error_code = body.int16()?;
            let high_watermark = body.int64()?;
            let _last_stable = body.int64()?;
            let log_start = body.int64()?;
            // Skips the aborted transactions.
            for _ in 0..body.length()? {
                body.take(16)?;
            }

            let _preferred_replica = body.int32()?;
            let len = body.length()?;
            let records = body.take(len)?;
            visit(FetchedPartition {
                error_code,
                index,
                high_watermark,
                log_start,
                records,
            });
        }
    }
    Some(())
}

/// Iterates over the complete batches at the start of a partition's records. The last batch may be
/// truncated.
pub(super) fn batches(mut records: &[u8]) -> impl Iterator<Item = FetchedBatch> {
    std::iter::from_fn(move || {
        let header: &[u8; HEADER_LEN] = records.first_chunk()?;
        let base_offset = i64::from_be_bytes(*header.first_chunk()?);
        let len = i32::from_be_bytes(*header.get(8..)?.first_chunk()?);
        let delta = i32::from_be_bytes(*header.get(LAST_OFFSET_DELTA_POSITION..)?.first_chunk()?);
        let (batch, rest) =
            records.split_at_checked(usize::try_from(len).ok()?.checked_add(LOG_OVERHEAD)?)?;
        records = rest;
        Some(FetchedBatch {
            base_offset,
            next_offset: base_offset + i64::from(delta) + 1,
            bytes: batch.len() as u64,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames;
    use crate::workload::BatchShape;

    #[test]
    fn truncated_batches_are_skipped() {
        let shape = BatchShape {
            records: 3,
            value_bytes: 10,
        };
        let batch = frames::build_batch(shape, 1).unwrap();
        let mut records = [&batch[..], &batch[..], &batch[..]].concat();
        records[batch.len() + 7] = 3;

        let len = batch.len() as u64;
        let expected = [
            FetchedBatch {
                base_offset: 0,
                next_offset: 3,
                bytes: len,
            },
            FetchedBatch {
                base_offset: 3,
                next_offset: 6,
                bytes: len,
            },
        ];
        for cut in 1..=batch.len() {
            let found: Vec<FetchedBatch> = batches(&records[..3 * batch.len() - cut]).collect();
            assert_eq!(found, expected, "without the last {cut} bytes");
        }
        assert_eq!(batches(&records).count(), 3);
    }
}
