//! Decodes the small files of a log and encodes them again, for fuzz targets and tests in other
//! crates. Each function returns `None` if the input is invalid. This keeps the types of the files
//! private.

use env::File;
use records::Offset;
use uuid::Uuid;

use crate::catalogue::{Catalogue, CleanClose};
use crate::checkpoint;
use crate::index::Index;
use crate::keys::file::Table;
use crate::partition_metadata::{metadata_text, parse_metadata};

/// Both index files of a segment with `size` bytes.
#[must_use]
pub fn index(offsets: &[u8], times: &[u8], size: u32) -> Option<(Vec<u8>, Vec<u8>)> {
    Some(Index::decode(offsets, times, size)?.encode())
}

/// Writes a run of the index of keys again, into an empty file.
pub fn keys(from: &dyn File, to: &dyn File) -> Option<()> {
    let table = Table::read(from).ok()?;
    let entries = table.entries(from).ok()?;
    for entry in entries.iter().take(8) {
        let _ = table.blocks_with(&(*entry..=*entry));
    }
    table.head.write(to, &entries).ok()
}

/// Creates a journal entry with any body.
#[must_use]
pub fn journal_entry(directory: Uuid, sequence: u64, body: &[u8]) -> Vec<u8> {
    crate::journal::entry_of(directory, sequence, body)
}

/// A checkpoint file.
#[must_use]
pub fn checkpoint(bytes: &[u8]) -> Option<String> {
    let entries = checkpoint::decode(bytes).ok()?;
    Some(checkpoint::encode(entries.iter().map(|(key, offset)| (key, *offset))))
}

/// The catalogue.
#[must_use]
pub fn catalogue(bytes: &[u8]) -> Option<Vec<u8>> {
    Catalogue::decode(bytes).ok().map(|known| known.encode())
}

/// Changes a catalogue so that it needs nothing from the journal, and every partition is at rest
/// with the log end `end` and the given last segment.
#[must_use]
pub fn catalogue_at_rest(
    bytes: &[u8],
    end: Offset,
    last_base: Offset,
    last_size: u32,
) -> Option<Vec<u8>> {
    let mut known = Catalogue::decode(bytes).ok()?;
    known.journal_start = u64::MAX / 2;
    for listed in known.topics.values_mut().flat_map(|topic| topic.partitions.values_mut()) {
        listed.marks.recovery_point = end;
        listed.epochs_to = end;
        listed.marks.durable_end = end;
        listed.rest = Some(CleanClose {
            last_base,
            last_size,
            bytes: u64::from(last_size),
            oldest: None,
            has_open_transaction: false,
        });
    }
    Some(known.encode())
}

/// A `partition.metadata` file.
#[must_use]
pub fn partition_metadata(bytes: &[u8]) -> Option<String> {
    parse_metadata(bytes).map(metadata_text)
}
