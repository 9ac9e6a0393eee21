//! The file of one run (docs/format/keys.md): a header, a table of blocks, and sorted entries.
//!
//! The header's checksum covers the table, which has the checksum of each block. So a lookup reads
//! and checks only the table and the blocks that it needs.

use std::io::{self, IoSlice};
use std::ops::{Range, RangeInclusive};

use env::File;
use records::{Cursor, Offset, crc};

use crate::walk::to_usize;

const MAGIC: [u8; 4] = *b"WKY1";
/// The checksum, the magic, two offsets, two timestamps, a position, a fingerprint and a count.
const RUN_HEADER_LEN: usize = 4 + 4 + 16 + 16 + 4 + 4 + 4;
/// The first entry of a block, and the block's checksum.
const TABLE_ROW_LEN: usize = 8 + 4;
const ENTRY_LEN: usize = 8;
pub(super) const BLOCK_ENTRIES: usize = if cfg!(test) { 4 } else { 1024 };

/// More than a full run and the largest batch have together.
const ENTRIES_MAX: u32 = 1 << 25;

/// A hash in the upper half, and an offset relative to the start of the run in the lower.
pub(crate) type KeyEntry = u64;

pub(super) fn pack_entry(hash: u32, relative_offset: u32) -> KeyEntry {
    (u64::from(hash) << 32) | u64::from(relative_offset)
}

pub(super) fn relative_offset_of(entry: KeyEntry) -> u32 {
    u32::try_from(entry & u64::from(u32::MAX)).unwrap_or_default()
}

/// What a run covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunHeader {
    /// The offsets that the run covers. The range ends at the end of a batch.
    pub offsets: Range<Offset>,
    /// The lowest and the highest timestamp of the records.
    pub timestamps: RangeInclusive<i64>,
    /// Where the last batch begins in the segment.
    pub last_batch_position: u32,
    pub fingerprint: u32,
    pub entry_count: u32,
}

/// The beginning of a file.
#[derive(Debug)]
pub(crate) struct RunTable {
    pub header: RunHeader,
    /// The first entry and the checksum of each block.
    block_rows: Vec<(KeyEntry, u32)>,
}

pub(super) fn invalid_data(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl RunHeader {
    /// Decodes the header of a key index file, and returns it with the stored checksum, which is
    /// not verified here. `None` if the magic number or a field is invalid.
    fn decode(bytes: &[u8]) -> Option<(RunHeader, u32)> {
        let mut cursor = Cursor(bytes);
        let checksum = cursor.u32()?;
        cursor.array().filter(|magic| *magic == MAGIC)?;
        let mut read_i64 = || cursor.i64();
        let offsets = Offset(read_i64()?)..Offset(read_i64()?);
        let timestamps = read_i64()?..=read_i64()?;
        let mut read_u32 = || cursor.u32();
        let header = RunHeader {
            offsets,
            timestamps,
            last_batch_position: read_u32()?,
            fingerprint: read_u32()?,
            entry_count: read_u32()?,
        };
        let has_valid_offsets = Offset::ZERO <= header.offsets.start && !header.offsets.is_empty();
        (has_valid_offsets && header.entry_count <= ENTRIES_MAX).then_some((header, checksum))
    }

    fn table_len(&self) -> usize {
        RUN_HEADER_LEN + to_usize(self.entry_count).div_ceil(BLOCK_ENTRIES) * TABLE_ROW_LEN
    }

    /// The position in the file of the entry with this index.
    fn position_of(&self, entry_index: usize) -> u64 {
        (self.table_len() + entry_index * ENTRY_LEN) as u64
    }

    /// Writes one file of the key index into the empty `file`: this header, a table with the first
    /// entry and checksum of each block, and the blocks of `entries`. These are sorted, and as many
    /// as the header says.
    pub fn write(&self, file: &dyn File, entries: &[KeyEntry]) -> io::Result<()> {
        let mut table = MAGIC.to_vec();
        let offsets = &self.offsets;
        let timestamps = &self.timestamps;
        let longs = [
            offsets.start.0,
            offsets.end.0,
            *timestamps.start(),
            *timestamps.end(),
        ];
        table.extend(longs.into_iter().flat_map(i64::to_be_bytes));

        let ints = [self.last_batch_position, self.fingerprint, self.entry_count];
        table.extend(ints.into_iter().flat_map(u32::to_be_bytes));
        for (block_index, block) in entries.chunks(BLOCK_ENTRIES).enumerate() {
            let bytes: Vec<_> = block.iter().map(|entry| entry.to_be_bytes()).collect();
            let position = self.position_of(block_index * BLOCK_ENTRIES);
            file.write_all_at(&[IoSlice::new(bytes.as_flattened())], position)?;
            table.extend(bytes.first().into_iter().flatten());
            table.extend(crc::crc32c(bytes.as_flattened()).to_be_bytes());
        }

        // The header comes last, so that a killed process leaves no file that looks complete.
        let checksum = crc::crc32c(&table).to_be_bytes();
        file.write_all_at(&[IoSlice::new(&checksum), IoSlice::new(&table)], 0)
    }
}

impl RunTable {
    /// Reads the header and the table of blocks of a key index file, and verifies the file's length
    /// and their checksum.
    pub fn read(file: &dyn File) -> io::Result<RunTable> {
        let mut bytes = vec![0; RUN_HEADER_LEN];
        file.read_exact_at(&mut bytes, 0)?;
        let (header, checksum) =
            RunHeader::decode(&bytes).ok_or_else(|| invalid_data("its head is invalid"))?;
        if file.len()? != header.position_of(to_usize(header.entry_count)) {
            return Err(invalid_data("its length is wrong"));
        }

        bytes.resize(header.table_len(), 0);
        file.read_exact_at(&mut bytes, 0)?;
        if crc::crc32c(bytes.get(size_of::<u32>()..).unwrap_or_default()) != checksum {
            return Err(invalid_data("the checksum of its table is wrong"));
        }

        let mut cursor = Cursor(bytes.get(RUN_HEADER_LEN..).unwrap_or_default());
        let read_row = || Some((cursor.u64()?, cursor.u32()?));
        Ok(RunTable {
            header,
            block_rows: std::iter::from_fn(read_row).collect(),
        })
    }

    /// The indexes of the blocks that may have some of these entries.
    pub fn blocks_with(&self, entries: &RangeInclusive<KeyEntry>) -> Range<usize> {
        let first_block_after =
            |entry: &KeyEntry| self.block_rows.partition_point(|(first, _)| first <= entry);
        first_block_after(entries.start()).saturating_sub(1)..first_block_after(entries.end())
    }

    /// Reads one block of sorted entries from a key index file, and verifies its checksum.
    pub fn read_block(&self, file: &dyn File, block_index: usize) -> io::Result<Vec<KeyEntry>> {
        let (_, checksum) = self
            .block_rows
            .get(block_index)
            .ok_or_else(|| invalid_data("it lacks a block"))?;
        let first_entry_index = block_index * BLOCK_ENTRIES;
        let count = BLOCK_ENTRIES.min(to_usize(self.header.entry_count) - first_entry_index);
        let mut bytes = vec![[0; ENTRY_LEN]; count];
        file.read_exact_at(
            bytes.as_flattened_mut(),
            self.header.position_of(first_entry_index),
        )?;
        if crc::crc32c(bytes.as_flattened()) != *checksum {
            return Err(invalid_data("the checksum of a block is wrong"));
        }
        Ok(bytes.into_iter().map(u64::from_be_bytes).collect())
    }

    /// Reads and checks all entries.
    pub fn read_all_entries(&self, file: &dyn File) -> io::Result<Vec<KeyEntry>> {
        let mut entries = Vec::with_capacity(to_usize(self.header.entry_count));
        for block_index in 0..self.block_rows.len() {
            entries.extend(self.read_block(file, block_index)?);
        }
        Ok(entries)
    }
}
