//! The file of one run (docs/format/keys.md): a head, a table of blocks, and sorted entries.
//!
//! The head's checksum covers the table, which has the checksum of each block. So a lookup reads and
//! checks only the table and the blocks that it needs.

use std::io::{self, IoSlice};
use std::ops::{Range, RangeInclusive};

use env::File;
use records::{Cursor, Offset, crc};

use crate::walk::to_usize;

const MAGIC: [u8; 4] = *b"WKY1";
/// The checksum, the magic, two offsets, two timestamps, a position, a fingerprint and a count.
const HEAD_LEN: usize = 4 + 4 + 16 + 16 + 4 + 4 + 4;
/// The first entry of a block, and the block's checksum.
const ROW_LEN: usize = 8 + 4;
const ENTRY_LEN: usize = 8;
const BLOCK_ENTRIES: usize = if cfg!(test) { 4 } else { 1024 };

/// More than a full run and the largest batch have together.
const ENTRIES_MAX: u32 = 1 << 25;

/// A hash in the upper half, and an offset relative to the start of the run in the lower.
pub(crate) type Entry = u64;

pub(super) fn entry(hash: u32, relative: u32) -> Entry {
    (u64::from(hash) << 32) | u64::from(relative)
}

pub(super) fn relative_of(entry: Entry) -> u32 {
    u32::try_from(entry & u64::from(u32::MAX)).unwrap_or_default()
}

/// What a run covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The offsets that the run covers. The range ends at the end of a batch.
    pub offsets: Range<Offset>,
    /// The lowest and the highest timestamp of the records.
    pub times: RangeInclusive<i64>,
    /// Where the last batch begins in the segment.
    pub last_position: u32,
    pub fingerprint: u32,
    pub entries: u32,
}

/// The beginning of a file.
#[derive(Debug)]
pub(crate) struct Table {
    pub head: Head,
    /// The first entry and the checksum of each block.
    rows: Vec<(Entry, u32)>,
}

pub(super) fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Head {
    /// Decodes the head and the stored checksum. Returns `None` if the magic or a field is invalid.
    fn decode(bytes: &[u8]) -> Option<(Head, u32)> {
        let mut rest = Cursor(bytes);
        let checksum = rest.u32()?;
        rest.array().filter(|magic| *magic == MAGIC)?;
        let mut long = || rest.i64();
        let offsets = Offset(long()?)..Offset(long()?);
        let times = long()?..=long()?;
        let mut int = || rest.u32();
        let head =
            Head { offsets, times, last_position: int()?, fingerprint: int()?, entries: int()? };
        let is_sane = Offset::ZERO <= head.offsets.start && !head.offsets.is_empty();
        (is_sane && head.entries <= ENTRIES_MAX).then_some((head, checksum))
    }

    fn table_len(&self) -> usize {
        HEAD_LEN + to_usize(self.entries).div_ceil(BLOCK_ENTRIES) * ROW_LEN
    }

    /// The position of the entry with this number.
    fn position_of(&self, number: usize) -> u64 {
        (self.table_len() + number * ENTRY_LEN) as u64
    }

    /// Writes a run into an empty file. `entries` are sorted, and as many as the head says.
    pub fn write(&self, file: &dyn File, entries: &[Entry]) -> io::Result<()> {
        let mut table = MAGIC.to_vec();
        let offsets = &self.offsets;
        let times = &self.times;
        let longs = [offsets.start.0, offsets.end.0, *times.start(), *times.end()];
        table.extend(longs.into_iter().flat_map(i64::to_be_bytes));

        let ints = [self.last_position, self.fingerprint, self.entries];
        table.extend(ints.into_iter().flat_map(u32::to_be_bytes));
        for (number, block) in entries.chunks(BLOCK_ENTRIES).enumerate() {
            let bytes: Vec<_> = block.iter().map(|entry| entry.to_be_bytes()).collect();
            let position = self.position_of(number * BLOCK_ENTRIES);
            file.write_all_at(&[IoSlice::new(bytes.as_flattened())], position)?;
            table.extend(bytes.first().into_iter().flatten());
            table.extend(crc::crc32c(bytes.as_flattened()).to_be_bytes());
        }

        // The head comes last, so that a killed process leaves no file that looks whole.
        let checksum = crc::crc32c(&table).to_be_bytes();
        file.write_all_at(&[IoSlice::new(&checksum), IoSlice::new(&table)], 0)
    }
}

impl Table {
    /// Reads and checks the head and the table.
    pub fn read(file: &dyn File) -> io::Result<Table> {
        let mut bytes = vec![0; HEAD_LEN];
        file.read_exact_at(&mut bytes, 0)?;
        let (head, checksum) =
            Head::decode(&bytes).ok_or_else(|| damaged("its head is invalid"))?;
        if file.len()? != head.position_of(to_usize(head.entries)) {
            return Err(damaged("its length is wrong"));
        }

        bytes.resize(head.table_len(), 0);
        file.read_exact_at(&mut bytes, 0)?;
        if crc::crc32c(bytes.get(size_of::<u32>()..).unwrap_or_default()) != checksum {
            return Err(damaged("the checksum of its table is wrong"));
        }

        let mut rest = Cursor(bytes.get(HEAD_LEN..).unwrap_or_default());
        let row = || Some((rest.u64()?, rest.u32()?));
        Ok(Table { head, rows: std::iter::from_fn(row).collect() })
    }

    /// The numbers of the blocks that may have some of these entries.
    pub fn blocks_with(&self, entries: &RangeInclusive<Entry>) -> Range<usize> {
        let after = |entry: &Entry| self.rows.partition_point(|(first, _)| first <= entry);
        after(entries.start()).saturating_sub(1)..after(entries.end())
    }

    /// Reads and checks a block.
    pub fn block(&self, file: &dyn File, number: usize) -> io::Result<Vec<Entry>> {
        let (_, checksum) = self.rows.get(number).ok_or_else(|| damaged("it lacks a block"))?;
        let before = number * BLOCK_ENTRIES;
        let count = BLOCK_ENTRIES.min(to_usize(self.head.entries) - before);
        let mut bytes = vec![[0; ENTRY_LEN]; count];
        file.read_exact_at(bytes.as_flattened_mut(), self.head.position_of(before))?;
        if crc::crc32c(bytes.as_flattened()) != *checksum {
            return Err(damaged("the checksum of a block is wrong"));
        }
        Ok(bytes.into_iter().map(u64::from_be_bytes).collect())
    }

    /// Reads and checks all entries.
    pub fn entries(&self, file: &dyn File) -> io::Result<Vec<Entry>> {
        let mut all = Vec::with_capacity(to_usize(self.head.entries));
        for number in 0..self.rows.len() {
            all.extend(self.block(file, number)?);
        }
        Ok(all)
    }
}
