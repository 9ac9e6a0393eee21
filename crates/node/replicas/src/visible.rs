//! Removes hidden records from what a consumer is about to get.

use coordinators::delay::{Unreadable, has_hidden, reveal, stand_in};
use log::{AbortedTransaction, Region, Slice};
use records::{Batch, BatchHeader, Offset, batches};

use crate::error::ReadRefusal;

/// The most bytes that one read takes from the log. It holds them in memory, even if they are fresh.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// A read ends once it has unpacked this much.
const UNPACKED_BYTES_MAX: usize = 8 << 20;

/// What a consumer gets of a slice.
pub(crate) struct VisibleSlice {
    pub slice: Slice,
    /// No record is visible, and the slice holds only a [`stand_in`].
    pub is_stand_in: bool,
}

impl VisibleSlice {
    /// A slice that has no hidden records.
    pub fn all_of(slice: Slice) -> VisibleSlice {
        VisibleSlice { slice, is_stand_in: false }
    }
}

/// Removes the hidden records from a slice that was read at `from`. Waits for the disk. A record is *hidden* if it is in the log but
/// not for consumers, such as a delayed message that waits for its time. The batches of the transactions that `rolled_back` finds in a
/// slice are removed too.
///
/// While all records so far are hidden, `read_on` supplies the slice at the next offset. The result has the first visible records. If
/// none are found, it has a [`stand_in`]: a batch without data, which only moves the consumer past the hidden records.
pub(crate) fn only(
    mut slice: Slice,
    from: Offset,
    rolled_back: impl Fn(&Slice) -> Result<Vec<AbortedTransaction>, ReadRefusal>,
    read_on: impl Fn(Offset) -> Option<Slice>,
) -> Result<VisibleSlice, ReadRefusal> {
    let damaged = |error| ReadRefusal::Damaged(format!("a batch from offset {from} on: {error}"));
    let mut found = VisibleBatches::default();
    loop {
        let stored = slice.load().map_err(|error| ReadRefusal::Storage(error.to_string()))?;
        let aborted = rolled_back(&slice)?;
        if aborted.is_empty()
            && batches(&stored).all(|batch| batch.is_ok_and(|batch| !has_hidden(&batch.header)))
        {
            return Ok(VisibleSlice::all_of(slice));
        }

        let copied = batches(&stored).try_for_each(|batch| found.add(&batch?, from, &aborted));
        if let Some((start, next)) = found.offsets {
            // The next read reports damage after these records.
            return Ok(VisibleSlice::all_of(in_memory(found.visible, start, next)));
        }

        copied.map_err(damaged)?;
        let more = if found.unpacked < UNPACKED_BYTES_MAX { read_on(slice.next) } else { None };
        let Some(more) = more.filter(|more| !more.is_empty()) else { break };
        slice = more;
    }

    let Some(last) = found.last else { return Ok(VisibleSlice::all_of(Slice::empty(from))) };
    let stand_in_batch = stand_in(&last).map_err(damaged)?;
    let slice = in_memory(stand_in_batch, last.last_offset(), last.next_offset());
    Ok(VisibleSlice { slice, is_stand_in: true })
}

#[derive(Default)]
struct VisibleBatches {
    visible: Vec<u8>,
    /// Where the batches in `visible` begin and end.
    offsets: Option<(Offset, Offset)>,
    /// The last batch that was looked at.
    last: Option<BatchHeader>,
    unpacked: usize,
}

impl VisibleBatches {
    /// Appends the visible records of a batch, unless the limit on unpacked bytes is reached.
    fn add(
        &mut self,
        batch: &Batch<'_>,
        from: Offset,
        aborted: &[AbortedTransaction],
    ) -> Result<(), Unreadable> {
        if self.unpacked >= UNPACKED_BYTES_MAX {
            return Ok(());
        }

        let header = batch.header;
        let before = self.visible.len();
        if !header.attributes.is_control() && is_aborted(&header, aborted) {
            self.unpacked += batch.bytes.len();
        } else if has_hidden(&header) {
            let (bytes, unpacked) = reveal(batch, from)?;
            self.visible.extend_from_slice(&bytes);
            self.unpacked += unpacked.max(batch.bytes.len());
        } else {
            self.visible.extend_from_slice(batch.bytes);
        }

        if self.visible.len() > before {
            let start = self.offsets.map_or(header.base_offset, |(start, _)| start);
            self.offsets = Some((start, header.next_offset()));
        }

        self.last = Some(header);
        Ok(())
    }
}

fn in_memory(batches: Vec<u8>, start: Offset, next: Offset) -> Slice {
    Slice { start, next, regions: vec![Region::of(batches.into())], disk_bytes: 0 }
}

/// Whether the batch belongs to one of the `aborted` transactions, which are sorted by producer and offset.
#[must_use]
pub fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let Some(producer) = header.producer_id else { return false };
    if !header.attributes.is_transactional() {
        return false;
    }

    let offset = header.base_offset;
    let at = aborted.partition_point(|it| (it.producer_id, it.last) < (producer, offset));
    aborted.get(at).is_some_and(|next| next.producer_id == producer && next.first <= offset)
}

/// Keeps only the last of each run of batches without records, which moves a consumer as far as the whole run.
///
/// Such batches are in rewritten segments. Those are never fresh, so their regions are in memory.
pub(crate) fn join_empty_batches(slice: &mut Slice) {
    let loaded = slice
        .regions
        .iter()
        .take_while(|region| region.is_buffer())
        .map_while(|region| region.load().ok());
    let loaded = Vec::from_iter(loaded);
    let all = || loaded.iter().flat_map(|bytes| batches(bytes).flatten());
    let is_empty = |batch: &Batch<'_>| batch.header.record_count == 0;
    let is_followed_by_empty = || all().skip(1).map(|next| is_empty(&next)).chain([false]);
    let with_verdict =
        || all().zip(is_followed_by_empty()).map(|(batch, next)| (is_empty(&batch) && next, batch));
    if with_verdict().any(|(is_spare, _)| is_spare) {
        let kept = Vec::from_iter(
            with_verdict().filter(|(is_spare, _)| !is_spare).map(|(_, batch)| batch.bytes),
        );
        slice.regions.splice(..loaded.len(), [Region::of(kept.concat().into())]);
    }
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    #[test]
    fn only_the_last_of_adjacent_empty_batches_stays() {
        let batch = |(record_count, offset)| {
            let bytes =
                BatchBuilder::new(Codec::None).push(Timestamp(1), None, None, &[]).build().unwrap();
            let header = BatchHeader {
                record_count,
                base_offset: Offset(offset),
                ..Batch::parse(&bytes).unwrap().header
            };
            [&header.to_bytes()[..], &bytes[records::HEADER_LEN..]].concat()
        };
        let stored = Vec::from_iter([0, 0, 0, 1, 0, 1, 0, 0].into_iter().zip(0..).flat_map(batch));
        let mut slice = in_memory(stored, Offset(0), Offset(8));

        join_empty_batches(&mut slice);
        let offsets = Vec::from_iter(
            batches(&slice.load().unwrap()).map(|it| it.unwrap().header.base_offset.0),
        );
        assert_eq!(offsets, [2, 3, 4, 5, 7]);
    }
}
