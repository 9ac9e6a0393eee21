//! The terms under which the key index lists a record, and their hashes.

use std::ops::RangeInclusive;

use records::{Batch, Offset, Record};

use super::file::{KeyEntry, pack_entry};
use crate::compact::hash::{HashSecret, hash};
use crate::config::IndexedTerms;
use crate::index::to_relative_offset;
use crate::log::Log;

/// Only the first levels of a key are terms. Each costs an entry for every record.
const INDEXED_LEVELS_MAX: usize = 16;

/// The key, and its levels.
pub(super) const TERMS_PER_RECORD_MAX: usize = 1 + INDEXED_LEVELS_MAX;

/// The records of a batch are indexed if they unpack to at most this size. No reader may unpack
/// more, or the index would hide records from it.
pub const INDEXED_SECTION_BYTES_MAX: usize = 128 << 20;

/// Something that the key index can look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyTerm<'a> {
    /// A complete key, or the value of an indexed header.
    Key(&'a [u8]),
    /// One level of a key. See [`crate::LogConfig::key_level_separator`].
    Level {
        /// The number of levels before it.
        depth: usize,
        /// Its text.
        text: &'a [u8],
    },
}

/// The entries of some batches, in the order of their records.
pub(super) struct CollectedEntries {
    /// The offset that the entries are relative to. Earlier records get none.
    pub base_offset: Offset,
    pub entries: Vec<KeyEntry>,
    /// The lowest and the highest timestamp of the records.
    pub timestamps: RangeInclusive<i64>,
}

impl IndexedTerms {
    /// Whether an index with these terms lists every record that has `term`.
    pub(super) fn covers(self, term: KeyTerm<'_>) -> bool {
        match term {
            KeyTerm::Key(_) => true,
            KeyTerm::Level { depth, .. } => {
                self.level_separator.is_some() && depth < INDEXED_LEVELS_MAX
            }
        }
    }

    /// The terms of a record.
    fn of_record(self, record: Record<'_>) -> impl Iterator<Item = KeyTerm<'_>> {
        let is_indexed = move |name: &[u8]| {
            self.headers
                .iter()
                .any(|indexed| indexed.as_bytes() == name)
        };
        let header_values = record
            .headers
            .filter(move |(name, _)| is_indexed(name))
            .filter_map(|(_, value)| value);

        let levels = record
            .key
            .zip(self.level_separator)
            .into_iter()
            .flat_map(|(key, separator)| key.split(move |byte| *byte == separator))
            .take(INDEXED_LEVELS_MAX)
            .enumerate()
            .map(|(depth, text)| KeyTerm::Level { depth, text });

        let complete = record.key.into_iter().chain(header_values);
        complete.map(KeyTerm::Key).chain(levels)
    }
}

impl CollectedEntries {
    pub fn starting_at(base_offset: Offset) -> CollectedEntries {
        CollectedEntries {
            base_offset,
            entries: Vec::new(),
            // An inverted range, which the first record replaces.
            timestamps: RangeInclusive::new(i64::MAX, i64::MIN),
        }
    }
}

impl Log {
    pub(super) fn hash_term(&self, term: KeyTerm<'_>) -> u32 {
        let HashSecret(low, high) = HashSecret::from_bytes(self.topic_id.into_bytes());
        // Each depth has a secret of its own, so the same text at two depths is two terms.
        let (bits, _) = match term {
            KeyTerm::Key(key) => hash(HashSecret(low, high), key),
            KeyTerm::Level { depth, text } => {
                hash(HashSecret(low, high ^ (depth as u64 + 1)), text)
            }
        };
        u32::try_from(bits >> 32).unwrap_or_default()
    }

    /// Adds an entry to `collected` for each term of each record in the batch. Returns the
    /// uncompressed size of its records. Unreadable records and control batches get no entries.
    pub(super) fn collect_batch_entries(
        &self,
        terms: IndexedTerms,
        batch: &Batch<'_>,
        collected: &mut CollectedEntries,
    ) -> usize {
        let header = &batch.header;
        let section = batch.uncompressed_records(INDEXED_SECTION_BYTES_MAX);
        let Some(section) = section.ok().filter(|_| !header.attributes.is_control()) else {
            return 0;
        };

        for record in batch.records(&section).map_while(Result::ok) {
            let offset = header.base_offset.plus(record.offset_delta.into());
            if offset < collected.base_offset {
                continue;
            }

            let timestamp = record.timestamp(header).0;
            collected.timestamps = timestamp.min(*collected.timestamps.start())
                ..=timestamp.max(*collected.timestamps.end());

            let relative_offset = to_relative_offset(collected.base_offset, offset);
            for term in terms.of_record(record) {
                let entry = pack_entry(self.hash_term(term), relative_offset);
                collected.entries.push(entry);
            }
        }
        section.len()
    }
}
