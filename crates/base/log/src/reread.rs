//! Decodes the small files of a log and encodes them again, for fuzz targets and tests in other
//! crates. Each function returns `None` if the input is invalid. This keeps the types of the files
//! private.

use env::File;
use records::Offset;
use uuid::Uuid;

use crate::catalogue::{Catalogue, CleanClose};
use crate::checkpoint;
use crate::index::SegmentIndex;
use crate::keys::file::RunTable;
use crate::partition_metadata::{format_partition_metadata, parse_topic_id};

/// Both index files of a segment with `size` bytes.
#[must_use]
pub fn index(offsets: &[u8], times: &[u8], size: u32) -> Option<(Vec<u8>, Vec<u8>)> {
    Some(SegmentIndex::decode(offsets, times, size)?.encode())
}

/// For fuzzing: decodes the key index file `source`, and encodes it again into the empty file
/// `target`. `None` if it is invalid.
pub fn keys(source: &dyn File, target: &dyn File) -> Option<()> {
    let table = RunTable::read(source).ok()?;
    let entries = table.read_all_entries(source).ok()?;
    for entry in entries.iter().take(8) {
        let _ = table.blocks_with(&(*entry..=*entry));
    }
    table.header.write(target, &entries).ok()
}

/// Creates a journal entry with any body.
#[must_use]
pub fn journal_entry(directory_id: Uuid, sequence: u64, body: &[u8]) -> Vec<u8> {
    crate::journal::build_entry(directory_id, sequence, body)
}

/// A checkpoint file.
#[must_use]
pub fn checkpoint(bytes: &[u8]) -> Option<String> {
    let entries = checkpoint::decode(bytes).ok()?;
    Some(checkpoint::encode(
        entries.iter().map(|(key, offset)| (key, *offset)),
    ))
}

/// The catalogue.
#[must_use]
pub fn catalogue(bytes: &[u8]) -> Option<Vec<u8>> {
    Catalogue::decode(bytes)
        .ok()
        .map(|catalogue| catalogue.encode())
}

/// For tests: changes an encoded catalogue (the file with every partition's state) so that it needs
/// nothing from the journal, and every partition looks closed cleanly, with this log end and last
/// segment. `None` if the input is invalid.
#[must_use]
pub fn catalogue_at_rest(
    bytes: &[u8],
    log_end: Offset,
    last_base_offset: Offset,
    last_segment_size: u32,
) -> Option<Vec<u8>> {
    let mut catalogue = Catalogue::decode(bytes).ok()?;
    catalogue.journal_start = u64::MAX / 2;
    for entry in catalogue
        .topics
        .values_mut()
        .flat_map(|topic| topic.partitions.values_mut())
    {
        entry.offsets.recovery_point = log_end;
        entry.epochs_valid_end = log_end;
        entry.offsets.durable_end = log_end;
        entry.clean_close = Some(CleanClose {
            last_base_offset,
            last_segment_size,
            total_bytes: u64::from(last_segment_size),
            retention_timestamp: None,
            has_open_transaction: false,
        });
    }
    Some(catalogue.encode())
}

/// A `partition.metadata` file.
#[must_use]
pub fn partition_metadata(bytes: &[u8]) -> Option<String> {
    parse_topic_id(bytes).map(format_partition_metadata)
}
