//! Removes hidden records from what a consumer is about to get.

use coordinators::delay::{
    BatchRewriteError, build_placeholder_batch, filter_records, has_hidden_records,
    strip_hidden_records,
};
use log::{AbortedTransaction, LogSlice, OffsetSet, Region};
use records::{Batch, BatchHeader, Offset, batches};

use crate::error::PartitionReadError;

/// The most bytes that one read takes from the log. It holds them in memory, even if they are
/// fresh.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// A read ends once it has decompressed this much.
const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;

/// What a consumer gets of a slice.
pub(crate) struct VisibleSlice {
    pub slice: LogSlice,
    /// No record is visible, and the slice holds only a
    /// [placeholder batch](build_placeholder_batch).
    pub is_stand_in: bool,
}

impl VisibleSlice {
    /// A slice that has no hidden records.
    pub fn from_slice(slice: LogSlice) -> VisibleSlice {
        VisibleSlice {
            slice,
            is_stand_in: false,
        }
    }
}

/// The records of a slice that are hidden without saying so themselves.
pub(crate) struct HiddenRecords {
    /// Sorted for [`is_aborted`].
    pub aborted: Vec<AbortedTransaction>,
    /// The messages that a stream has removed.
    pub removed: OffsetSet,
}

impl HiddenRecords {
    pub fn is_empty(&self) -> bool {
        self.aborted.is_empty() && self.removed.is_empty()
    }
}

/// Removes the hidden records from a slice that was read at `from`. Waits for the disk. A record is
/// *hidden* if it is in the log but not for consumers, such as a delayed message that waits for its
/// time. The records that `find_hidden` finds in a slice are removed too.
///
/// While all records so far are hidden, `read_next` supplies the slice at the next offset. The
/// result has the first visible records. If none are found, it has a
/// [placeholder batch](build_placeholder_batch): a batch without data, which only moves the
/// consumer past the hidden records.
pub(crate) fn remove_hidden_records(
    mut slice: LogSlice,
    from: Offset,
    find_hidden: impl Fn(&LogSlice) -> Result<HiddenRecords, PartitionReadError>,
    read_next: impl Fn(Offset) -> Option<LogSlice>,
) -> Result<VisibleSlice, PartitionReadError> {
    let damage_error =
        |error| PartitionReadError::Damaged(format!("a batch from offset {from} on: {error}"));
    let mut output = VisibleBatches::default();
    loop {
        let batch_bytes = slice
            .load()
            .map_err(|error| PartitionReadError::Storage(error.to_string()))?;
        let hidden = find_hidden(&slice)?;
        if hidden.is_empty()
            && batches(&batch_bytes)
                .all(|batch| batch.is_ok_and(|batch| !has_hidden_records(&batch.header)))
        {
            return Ok(VisibleSlice::from_slice(slice));
        }

        let copy_result =
            batches(&batch_bytes).try_for_each(|batch| output.add_batch(&batch?, from, &hidden));
        if let Some((start, next)) = output.offsets {
            // The next read reports damage after these records.
            return Ok(VisibleSlice::from_slice(slice_from_bytes(
                output.bytes,
                start,
                next,
            )));
        }

        copy_result.map_err(damage_error)?;
        let next_slice = if output.decompressed_bytes < DECOMPRESSED_BYTES_MAX {
            read_next(slice.next_offset)
        } else {
            None
        };
        let Some(next_slice) = next_slice.filter(|next_slice| !next_slice.is_empty()) else {
            break;
        };
        slice = next_slice;
    }

    let Some(last_header) = output.last else {
        return Ok(VisibleSlice::from_slice(LogSlice::empty(from)));
    };
    let stand_in_batch = build_placeholder_batch(&last_header).map_err(damage_error)?;
    let slice = slice_from_bytes(
        stand_in_batch,
        last_header.last_offset(),
        last_header.next_offset(),
    );
    Ok(VisibleSlice {
        slice,
        is_stand_in: true,
    })
}

/// Collects copies of batches without their hidden records.
#[derive(Default)]
struct VisibleBatches {
    bytes: Vec<u8>,
    /// The first offset of the batches in `bytes`, and the offset after them.
    offsets: Option<(Offset, Offset)>,
    /// The last batch that was looked at.
    last: Option<BatchHeader>,
    decompressed_bytes: usize,
}

impl VisibleBatches {
    /// Appends a copy of `batch` without the records that consumers must not see: the `hidden`
    /// ones, and the delayed ones that still wait. `from` is the fetch offset. Does nothing once the
    /// limit on decompressed bytes is reached.
    fn add_batch(
        &mut self,
        batch: &Batch<'_>,
        from: Offset,
        hidden: &HiddenRecords,
    ) -> Result<(), BatchRewriteError> {
        if self.decompressed_bytes >= DECOMPRESSED_BYTES_MAX {
            return Ok(());
        }

        let header = batch.header;
        let len_before = self.bytes.len();
        let has_removed_records = !header.attributes.is_control()
            && hidden
                .removed
                .overlaps(&(header.base_offset..header.next_offset()));
        if !header.attributes.is_control() && is_aborted(&header, &hidden.aborted) {
            self.decompressed_bytes += batch.bytes.len();
        } else if has_hidden_records(&header) || has_removed_records {
            // A stream has no delayed records.
            let (bytes, decompressed_bytes) = if has_removed_records {
                filter_records(batch, from, |record| {
                    let offset = header.base_offset.plus(record.offset_delta.into());
                    !hidden.removed.contains(&offset)
                })?
            } else {
                strip_hidden_records(batch, from)?
            };
            self.bytes.extend_from_slice(&bytes);
            self.decompressed_bytes += decompressed_bytes.max(batch.bytes.len());
        } else {
            self.bytes.extend_from_slice(batch.bytes);
        }

        if self.bytes.len() > len_before {
            let start = self.offsets.map_or(header.base_offset, |(start, _)| start);
            self.offsets = Some((start, header.next_offset()));
        }

        self.last = Some(header);
        Ok(())
    }
}

fn slice_from_bytes(batches: Vec<u8>, start: Offset, next: Offset) -> LogSlice {
    LogSlice {
        start_offset: start,
        next_offset: next,
        regions: vec![Region::from_bytes(batches.into())],
        disk_bytes: 0,
    }
}

/// Whether the batch belongs to one of the `aborted` transactions, which are sorted by producer id
/// and last offset.
#[must_use]
pub fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let Some(producer) = header.producer_id else {
        return false;
    };
    if !header.attributes.is_transactional() {
        return false;
    }

    let offset = header.base_offset;
    let index = aborted.partition_point(|transaction| {
        (transaction.producer_id, transaction.marker_offset) < (producer, offset)
    });
    aborted.get(index).is_some_and(|transaction| {
        transaction.producer_id == producer && transaction.first_offset <= offset
    })
}

/// Keeps only the last of each run of batches without records, which moves a consumer as far as the
/// whole run. Some old clients cannot read several empty batches in a row.
///
/// Only the leading regions of the slice that are in memory are examined. Such batches come from
/// compaction, and compacted segments are always read into memory.
pub(crate) fn collapse_empty_batches(slice: &mut LogSlice) {
    let buffers = slice
        .regions
        .iter()
        .take_while(|region| region.is_buffer())
        .map_while(|region| region.load().ok());
    let buffers = Vec::from_iter(buffers);
    let all_batches = || buffers.iter().flat_map(|bytes| batches(bytes).flatten());
    let is_empty = |batch: &Batch<'_>| batch.header.record_count == 0;
    let is_followed_by_empty = || {
        all_batches()
            .skip(1)
            .map(|next| is_empty(&next))
            .chain([false])
    };
    let batches_with_redundancy = || {
        all_batches()
            .zip(is_followed_by_empty())
            .map(|(batch, next)| (is_empty(&batch) && next, batch))
    };
    if batches_with_redundancy().any(|(is_redundant, _)| is_redundant) {
        let retained = Vec::from_iter(
            batches_with_redundancy()
                .filter(|(is_redundant, _)| !is_redundant)
                .map(|(_, batch)| batch.bytes),
        );
        slice.regions.splice(
            ..buffers.len(),
            [Region::from_bytes(retained.concat().into())],
        );
    }
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    #[test]
    fn only_the_last_of_adjacent_empty_batches_stays() {
        let batch = |(record_count, offset)| {
            let bytes = BatchBuilder::new(Codec::None)
                .push(Timestamp(1), None, None, &[])
                .build()
                .unwrap();
            let header = BatchHeader {
                record_count,
                base_offset: Offset(offset),
                ..Batch::parse(&bytes).unwrap().header
            };
            [&header.to_bytes()[..], &bytes[records::HEADER_LEN..]].concat()
        };
        let stored = Vec::from_iter(
            [0, 0, 0, 1, 0, 1, 0, 0]
                .into_iter()
                .zip(0..)
                .flat_map(batch),
        );
        let mut slice = slice_from_bytes(stored, Offset(0), Offset(8));

        collapse_empty_batches(&mut slice);
        let offsets = Vec::from_iter(
            batches(&slice.load().unwrap()).map(|batch| batch.unwrap().header.base_offset.0),
        );
        assert_eq!(offsets, [2, 3, 4, 5, 7]);
    }

    /// Reads a log with the offsets 0 to 5, whose two slices have one batch each.
    fn read_without(removed: &[i64]) -> VisibleSlice {
        let slice_at = |start: Offset| {
            let mut batch = BatchBuilder::new(Codec::None).base_offset(start);
            for _ in 0..3 {
                batch.push(Timestamp(1), None, None, &[]);
            }
            slice_from_bytes(batch.build().unwrap().to_vec(), start, Offset(start.0 + 3))
        };
        let find_hidden = |_: &LogSlice| {
            let ranges = removed
                .iter()
                .map(|&offset| Offset(offset)..Offset(offset + 1));
            Ok(HiddenRecords {
                aborted: Vec::new(),
                removed: ranges.collect(),
            })
        };
        let read_next = |next: Offset| (next == Offset(3)).then(|| slice_at(next));
        remove_hidden_records(slice_at(Offset(0)), Offset(0), find_hidden, read_next).unwrap()
    }

    fn record_offsets(slice: &LogSlice) -> Vec<i64> {
        let bytes = slice.load().unwrap();
        let mut offsets = Vec::new();
        for batch in batches(&bytes) {
            let batch = batch.unwrap();
            batch.check_crc().unwrap();
            for record in batch.records(batch.record_section()) {
                offsets.push(batch.header.base_offset.0 + i64::from(record.unwrap().offset_delta));
            }
        }
        offsets
    }

    #[test]
    fn removed_records_are_gaps_and_the_others_keep_their_offsets() {
        let check = |removed: &[i64], expected: &[i64], next: i64| {
            let visible = read_without(removed);
            assert!(!visible.is_stand_in);
            assert_eq!(record_offsets(&visible.slice), expected);
            assert_eq!(visible.slice.next_offset, Offset(next));
        };

        check(&[], &[0, 1, 2], 3);
        check(&[1], &[0, 2], 3);
        check(&[0, 2], &[1], 3);
        check(&[0, 1, 2], &[3, 4, 5], 6);
        check(&[0, 1, 2, 4], &[3, 5], 6);
    }

    #[test]
    fn a_placeholder_moves_a_consumer_past_records_that_are_all_removed() {
        let visible = read_without(&[0, 1, 2, 3, 4, 5]);
        assert!(visible.is_stand_in);
        assert_eq!(record_offsets(&visible.slice), [5]);
        assert_eq!(visible.slice.next_offset, Offset(6));
    }
}
