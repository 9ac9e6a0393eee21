//! Keyed queues: a group reads the records of each key as a queue of its own.
//!
//! Such a queue is an ordinary one that skips all other records. Its name is that of the group and
//! the key, and its state is in the group's shard. The name with the empty key is the group's
//! *marker queue*: it shows that the group reads by key, and its start is where the log began when
//! a leader last looked.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use records::Offset;

const SEPARATOR: char = '\u{1f}';

/// The name of a group's queues for a key.
#[must_use]
pub fn queue_name(group: &str, key: &str) -> Arc<str> {
    format!("{group}{SEPARATOR}{key}").into()
}

/// Whether a share group may have this id. One with the separator would name the keyed queues of
/// another group.
#[must_use]
pub fn is_valid_group_id(id: &str) -> bool {
    !id.contains(SEPARATOR)
}

/// The group in the name of any queue.
#[must_use]
pub fn group_of(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(group, _)| group)
}

/// The key in the name of a keyed queue.
#[must_use]
pub fn key_of(name: &str) -> Option<&str> {
    Some(name.split_once(SEPARATOR)?.1)
}

/// Where the records of each key are in one partition.
///
/// Invariant: the index may name an offset that does not have the key, but it misses no record
/// below its end. So it can trade precision for memory.
#[derive(Debug, Default)]
pub struct KeyIndex {
    /// The offsets that are indexed. Any key may occur before this range, and nothing is known
    /// after it.
    covered: Range<Offset>,
    /// The offset ranges that may have each key, in order, by the hash of the key.
    ranges_by_key: HashMap<u64, Vec<Range<Offset>>>,
    range_count: usize,
}

impl KeyIndex {
    /// The first offset that the index has not seen.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.covered.end
    }

    /// Extends the index from record keys to offset ranges. `records` has the offset and key of
    /// each keyed record from the current end of the index up to the offset `end`. Consecutive
    /// offsets with one key share a range.
    pub fn extend<'a>(&mut self, records: impl Iterator<Item = (Offset, &'a [u8])>, end: Offset) {
        for (offset, key) in records {
            let ranges = self
                .ranges_by_key
                .entry(hash(key))
                .or_insert_with(|| Vec::with_capacity(1));
            match ranges.last_mut().filter(|last| last.end == offset) {
                Some(last) => last.end = offset.next(),
                None => {
                    ranges.push(offset..offset.next());
                    self.range_count += 1;
                }
            }
        }
        self.covered.end = end;
    }

    /// The first offset at or after `from` that may have `key`. `None` if no indexed record from
    /// there on has it.
    #[must_use]
    pub fn next_candidate_offset(&self, key: &str, from: Offset) -> Option<Offset> {
        // Before the indexed range, any record may have the key.
        if from < self.covered.start {
            return Some(from);
        }
        let ranges = self.ranges_by_key.get(&hash(key.as_bytes()))?;
        Some(
            ranges
                .get(ranges.partition_point(|range| range.end <= from))?
                .start
                .max(from),
        )
    }

    /// Shrinks the index to at most `ranges_max` offset ranges. It merges the old ranges of each
    /// key, and forgets the keys that were written longest ago.
    pub fn shrink_to(&mut self, ranges_max: usize) {
        if self.range_count <= ranges_max {
            return;
        }

        // Half of the limit is for one merged range per key. A quarter is for the ranges of the
        // latest offsets, which stay exact.
        let recent_start = self.covered.end - i64::try_from(ranges_max / 4).unwrap_or(0);
        let mut ends: Vec<_> = self
            .ranges_by_key
            .values()
            .filter_map(|key_ranges| Some(key_ranges.last()?.end))
            .collect();
        // Keep the keys with the latest ends, at most half of the limit.
        if let Some(last_forgotten) = ends.len().checked_sub(ranges_max / 2 + 1) {
            // The index no longer covers the offsets of the forgotten keys, so any key may occur
            // there.
            self.covered.start = *ends.select_nth_unstable(last_forgotten).1;
        }

        self.ranges_by_key.retain(|_, ranges| {
            ranges.dedup_by(|range, previous| {
                let is_old = range.end <= recent_start;
                if is_old {
                    previous.end = range.end;
                }
                is_old
            });
            ranges.shrink_to_fit();
            ranges
                .last()
                .is_some_and(|last| last.end > self.covered.start)
        });
        self.ranges_by_key.shrink_to_fit();
        self.range_count = self.ranges_by_key.values().map(Vec::len).sum();
    }

    #[cfg(test)]
    pub(super) fn span_count(&self) -> usize {
        self.range_count
    }
}

fn hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}
