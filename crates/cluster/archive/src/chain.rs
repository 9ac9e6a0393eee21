//! Finds the objects of one history in a folder that also has those of others, such as a clone's.

use std::collections::HashSet;
use std::ops::Range;

use crate::manifest::Entry;

/// Histories that share many bounds have more combinations than a search could try.
const TRIES_PER_OBJECT: usize = 16;

/// An object that may come before the last `depth` objects of the chain.
struct Candidate<'a> {
    entry: &'a Entry,
    depth: usize,
    /// The size of those objects and this one.
    bytes: u64,
}

/// Finds a chain of contiguous objects that covers `offsets` and has a total size of exactly `bytes`.
///
/// `sorted` is in the order of the ends. Among objects with the same end, the last is tried first.
pub(crate) fn find(sorted: &[Entry], offsets: Range<i64>, bytes: u64) -> Option<Vec<Entry>> {
    let ending_at = |end: i64, depth: usize, later_bytes: u64| {
        let same_end = sorted
            .iter()
            .skip(sorted.partition_point(|it| it.end < end))
            .take_while(move |it| it.end == end);
        same_end.map(move |entry| Candidate {
            entry,
            depth,
            bytes: later_bytes.saturating_add(entry.bytes),
        })
    };
    if offsets.is_empty() {
        return (bytes == 0).then(Vec::new);
    }

    let mut chain = Vec::new();
    let mut tried = HashSet::new();
    let mut untried = Vec::from_iter(ending_at(offsets.end, 0, 0));
    while let Some(next) = untried.pop()
        && tried.len() < TRIES_PER_OBJECT * sorted.len()
    {
        chain.truncate(next.depth);
        chain.push(next.entry);

        let first = next.entry.first;
        if first <= offsets.start && next.bytes == bytes {
            return Some(chain.into_iter().rev().cloned().collect());
        }
        if first > offsets.start && next.bytes < bytes && tried.insert((first, next.bytes)) {
            untried.extend(ending_at(first, chain.len(), next.bytes));
        }
    }
    None
}
