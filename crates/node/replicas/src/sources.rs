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
#[deprecated = "RN:pub:8629990:FILTERED_BYTES_MAX:FILTERED_READ_BYTES_MAX"]
pub const FILTERED_BYTES_MAX: usize = 1 << 20;

/// A read ends once it has decompressed this much.
const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;

/// Whether a consumer may see the record with these headers. A dead letter lists the topics that it was copied from, and `filter` must deny none of them.
#[deprecated = "RN:pub:8265748:is_visible:are_sources_allowed"]
pub fn is_visible<'a>(filter: &SourceFilter, headers: impl Iterator<Item = Header<'a>>) -> bool {
    sources_of(headers).all(|source| source != UNKNOWN_SOURCE && !filter.denies(source))
}

/// Removes the dead letters from a fetch result that were copied from topics which the consumer may not read, according to `filter`. `from` is the fetch offset. If no record remains, the result is a stand-in: a marker that moves the consumer past them. Waits for the disk.
#[deprecated = "RN:pub:1363735:filter_sources:remove_denied_dead_letters"]
pub fn filter_sources(
    mut fetched: Fetched,
    from: Offset,
    filter: &SourceFilter,
) -> Result<Fetched, ReadRefusal> {
    let damage_error =
        |error| ReadRefusal::Damaged(format!("a batch from offset {from} on: {error}"));
    let batch_bytes =
        fetched.slice.load().map_err(|error| ReadRefusal::Storage(error.to_string()))?;

    let mut visible = Vec::new();
    let mut decompressed_bytes = 0;
    let mut last_header = None;
    for batch in batches(&batch_bytes) {
        if decompressed_bytes >= DECOMPRESSED_BYTES_MAX {
            fetched.is_cut = true;
            break;
        }
        let batch = batch.map_err(Unreadable::from).map_err(damage_error)?;
        decompressed_bytes +=
            append_allowed_records(&mut visible, &batch, from, filter).map_err(damage_error)?;
        last_header = Some(batch.header);
    }

    let Some(last_header) = last_header else { return Ok(fetched) };
    if visible.is_empty() {
        visible = stand_in(&last_header).map_err(damage_error)?;
        fetched.is_stand_in = true;
    }
    let regions = vec![Region::of(visible.into())];
    fetched.slice = Slice { next: last_header.next_offset(), regions, ..fetched.slice };
    Ok(fetched)
}

/// Appends `batch` to `visible`, without the dead letters from topics that `filter` denies. Returns the number of bytes that it has decompressed.
fn append_allowed_records(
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

    let (selected, decompressed_bytes) =
        select(batch, from, |record| is_visible(filter, record.headers))?;
    visible.extend_from_slice(&selected);
    Ok(decompressed_bytes)
}
