//! Removes hidden records from what a consumer is about to get.

use coordinators::delay::{Unreadable, has_hidden, reveal, stand_in};
use log::{Region, Slice};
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
/// not for consumers, such as a delayed message that waits for its time.
///
/// While all records so far are hidden, `read_on` supplies the slice at the next offset. The result has the first visible records. If
/// none are found, it has a [`stand_in`]: a batch without data, which only moves the consumer past the hidden records.
pub(crate) fn only(
    mut slice: Slice,
    from: Offset,
    read_on: impl Fn(Offset) -> Option<Slice>,
) -> Result<VisibleSlice, ReadRefusal> {
    let damaged = |error| ReadRefusal::Damaged(format!("a batch from offset {from} on: {error}"));
    let mut found = VisibleBatches::default();
    loop {
        let stored = slice.load().map_err(|error| ReadRefusal::Storage(error.to_string()))?;
        if batches(&stored).all(|batch| batch.is_ok_and(|batch| !has_hidden(&batch.header))) {
            return Ok(VisibleSlice::all_of(slice));
        }

        let copied = batches(&stored).try_for_each(|batch| found.add(&batch?, from));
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
    fn add(&mut self, batch: &Batch<'_>, from: Offset) -> Result<(), Unreadable> {
        if self.unpacked >= UNPACKED_BYTES_MAX {
            return Ok(());
        }

        let header = batch.header;
        let before = self.visible.len();
        if has_hidden(&header) {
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
