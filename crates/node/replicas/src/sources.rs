//! Leaves out the dead letters from topics that a consumer is denied.
//!
//! The consumer sees a gap in the offsets, as after a compaction.

use coordinators::delay::{BatchRewriteError, build_placeholder_batch, filter_records};
use log::{LogSlice, Region};
use records::stamps::{Header, UNKNOWN_SOURCE, source_topics};
use records::{Batch, Offset, batches};
use security::DeadLetterFilter;

use crate::error::PartitionReadError;
use crate::read::FetchResult;

/// The most bytes to read for [`remove_denied_dead_letters`], which holds them in memory.
pub const FILTERED_READ_BYTES_MAX: usize = 1 << 20;

/// A read ends once it has decompressed this much.
const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;

/// Whether a consumer may see the record with these headers. A dead letter lists the topics that it
/// was copied from, and `filter` must deny none of them.
pub fn are_sources_allowed<'a>(
    filter: &DeadLetterFilter,
    headers: impl Iterator<Item = Header<'a>>,
) -> bool {
    source_topics(headers).all(|source| source != UNKNOWN_SOURCE && !filter.denies(source))
}

/// Removes the dead letters from a fetch result that were copied from topics which the consumer may
/// not read, according to `filter`. `from` is the fetch offset. If no record remains, the result is
/// a stand-in: a marker that moves the consumer past them. Waits for the disk.
pub fn remove_denied_dead_letters(
    mut fetched: FetchResult,
    from: Offset,
    filter: &DeadLetterFilter,
) -> Result<FetchResult, PartitionReadError> {
    let damage_error =
        |error| PartitionReadError::Damaged(format!("a batch from offset {from} on: {error}"));
    let batch_bytes = fetched
        .slice
        .load()
        .map_err(|error| PartitionReadError::Storage(error.to_string()))?;

    let mut visible = Vec::new();
    let mut decompressed_bytes = 0;
    let mut last_header = None;
    for batch in batches(&batch_bytes) {
        if decompressed_bytes >= DECOMPRESSED_BYTES_MAX {
            fetched.is_size_limited = true;
            break;
        }
        let batch = batch
            .map_err(BatchRewriteError::from)
            .map_err(damage_error)?;
        decompressed_bytes +=
            append_allowed_records(&mut visible, &batch, from, filter).map_err(damage_error)?;
        last_header = Some(batch.header);
    }

    let Some(last_header) = last_header else {
        return Ok(fetched);
    };
    if visible.is_empty() {
        visible = build_placeholder_batch(&last_header).map_err(damage_error)?;
        fetched.is_stand_in = true;
    }
    let regions = vec![Region::from_bytes(visible.into())];
    fetched.slice = LogSlice {
        next_offset: last_header.next_offset(),
        regions,
        ..fetched.slice
    };
    Ok(fetched)
}

/// Appends `batch` to `visible`, without the dead letters from topics that `filter` denies. Returns
/// the number of bytes that it has decompressed.
fn append_allowed_records(
    visible: &mut Vec<u8>,
    batch: &Batch<'_>,
    from: Offset,
    filter: &DeadLetterFilter,
) -> Result<usize, BatchRewriteError> {
    // A `read_committed` consumer needs the markers of transactions.
    if batch.header.attributes.is_control() {
        visible.extend_from_slice(batch.bytes);
        return Ok(0);
    }

    let (selected, decompressed_bytes) = filter_records(batch, from, |record| {
        are_sources_allowed(filter, record.headers)
    })?;
    visible.extend_from_slice(&selected);
    Ok(decompressed_bytes)
}
