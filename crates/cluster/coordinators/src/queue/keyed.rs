//! Keyed queues: a group reads the records of each key as a queue of its own.
//!
//! Such a queue is an ordinary one that skips all other records. Its name is that of the group and the key, and
//! its state is in the group's shard. The name with the empty key is the group's *mark*: it shows that the group
//! reads by key, and its start is where the log began when a leader last looked.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use records::Offset;

const SEPARATOR: char = '\u{1f}';

/// The name of a group's queues for a key.
#[must_use]
pub fn name(group: &str, key: &str) -> Arc<str> {
    format!("{group}{SEPARATOR}{key}").into()
}

/// Whether a share group may have this id. One with the separator would name the keyed queues of another group.
#[must_use]
pub fn may_name_group(id: &str) -> bool {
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
/// Invariant: the index may name an offset that does not have the key, but it misses no record below its end. So it can trade
/// precision for memory.
#[derive(Debug, Default)]
pub struct KeyIndex {
    /// The offsets that are indexed. Any key may occur before this range, and nothing is known after it.
    covered: Range<Offset>,
    /// The offset ranges that may have each key, in order, by the hash of the key.
    spans: HashMap<u64, Vec<Range<Offset>>>,
    count: usize,
}

impl KeyIndex {
    /// The first offset that the index has not seen.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.covered.end
    }

    /// Adds all records with a key from [`KeyIndex::end`] up to a new end.
    pub fn extend<'a>(&mut self, records: impl Iterator<Item = (Offset, &'a [u8])>, end: Offset) {
        for (offset, key) in records {
            let spans = self.spans.entry(hash(key)).or_insert_with(|| Vec::with_capacity(1));
            match spans.last_mut().filter(|last| last.end == offset) {
                Some(last) => last.end = offset.next(),
                None => {
                    spans.push(offset..offset.next());
                    self.count += 1;
                }
            }
        }
        self.covered.end = end;
    }

    /// The first offset at or after `from` that may have the key.
    #[must_use]
    pub fn next(&self, key: &str, from: Offset) -> Option<Offset> {
        if from < self.covered.start {
            return Some(from);
        }
        let spans = self.spans.get(&hash(key.as_bytes()))?;
        Some(spans.get(spans.partition_point(|span| span.end <= from))?.start.max(from))
    }

    /// Shrinks the index to at most `spans_max` spans. It merges the old spans of each key, and forgets the keys that were
    /// written longest ago.
    pub fn limit(&mut self, spans_max: usize) {
        if self.count <= spans_max {
            return;
        }

        let recent = self.covered.end - i64::try_from(spans_max / 4).unwrap_or(0);
        let mut ends: Vec<_> = self.spans.values().filter_map(|it| Some(it.last()?.end)).collect();
        if let Some(last_forgotten) = ends.len().checked_sub(spans_max / 2 + 1) {
            self.covered.start = *ends.select_nth_unstable(last_forgotten).1;
        }

        self.spans.retain(|_, spans| {
            spans.dedup_by(|span, before| {
                let is_old = span.end <= recent;
                if is_old {
                    before.end = span.end;
                }
                is_old
            });
            spans.shrink_to_fit();
            spans.last().is_some_and(|last| last.end > self.covered.start)
        });
        self.spans.shrink_to_fit();
        self.count = self.spans.values().map(Vec::len).sum();
    }

    #[cfg(test)]
    pub(super) fn span_count(&self) -> usize {
        self.count
    }
}

fn hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}
