//! Leaves out the dead letters from topics that a consumer is denied.
//!
//! The consumer sees a gap in the offsets, as after a compaction.

use coordinators::delay::{Unreadable, select, stand_in};
use log::{Region, Slice};
use records::stamps::{Header, UNKNOWN_SOURCE, sources_of};
use records::{Batch, Offset, batches};
use security::SourceFilter;

use crate::error::ReadRefusal;
use crate::read::Fetched;

/// The most bytes to read for [`filter_sources`], which holds them in memory.
pub const FILTERED_BYTES_MAX: usize = 1 << 20;

/// A read ends once it has decompressed this much.
const UNPACKED_BYTES_MAX: usize = 8 << 20;

/// Whether a consumer with this filter may see the record with these headers.
pub fn is_visible<'a>(filter: &SourceFilter, headers: impl Iterator<Item = Header<'a>>) -> bool {
    sources_of(headers).all(|source| source != UNKNOWN_SOURCE && !filter.denies(source))
}

/// Removes the records that `filter` hides from what was read at `from`. Waits for the disk.
pub fn filter_sources(
    mut fetched: Fetched,
    from: Offset,
    filter: &SourceFilter,
) -> Result<Fetched, ReadRefusal> {
    let damaged = |error| ReadRefusal::Damaged(format!("a batch from offset {from} on: {error}"));
    let stored = fetched.slice.load().map_err(|error| ReadRefusal::Storage(error.to_string()))?;

    let mut visible = Vec::new();
    let mut unpacked = 0;
    let mut last = None;
    for batch in batches(&stored) {
        if unpacked >= UNPACKED_BYTES_MAX {
            fetched.is_cut = true;
            break;
        }
        let batch = batch.map_err(Unreadable::from).map_err(damaged)?;
        unpacked += add_visible(&mut visible, &batch, from, filter).map_err(damaged)?;
        last = Some(batch.header);
    }

    let Some(last) = last else { return Ok(fetched) };
    if visible.is_empty() {
        visible = stand_in(&last).map_err(damaged)?;
        fetched.is_stand_in = true;
    }
    let regions = vec![Region::of(visible.into())];
    fetched.slice = Slice { next: last.next_offset(), regions, ..fetched.slice };
    Ok(fetched)
}

/// Appends the visible records of `batch` to `visible`. Returns the bytes that it has decompressed.
fn add_visible(
    visible: &mut Vec<u8>,
    batch: &Batch<'_>,
    from: Offset,
    filter: &SourceFilter,
) -> Result<usize, Unreadable> {
    // A `read_committed` consumer needs the markers of transactions.
    if batch.header.attributes.is_control() {
        visible.extend_from_slice(batch.bytes);
        return Ok(0);
    }

    let (selected, unpacked) = select(batch, from, |record| is_visible(filter, record.headers))?;
    visible.extend_from_slice(&selected);
    Ok(unpacked)
}
