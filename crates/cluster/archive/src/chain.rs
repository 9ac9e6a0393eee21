//! Finds the objects of one log history under a prefix that also has those of others, such as a
//! clone's.

use std::collections::HashSet;
use std::ops::Range;

use crate::manifest::ManifestEntry;

/// Histories that share many bounds have more combinations than a search could try.
const TRIES_PER_OBJECT: usize = 16;

/// An object that may come before the last `depth` objects of the chain.
struct Candidate<'a> {
    entry: &'a ManifestEntry,
    depth: usize,
    /// The size of those objects and this one.
    bytes: u64,
}

/// Finds a chain of tiered-storage objects with contiguous offsets that covers `offsets` and has a
/// total size of exactly `bytes`. It searches depth-first, backwards from the end, and gives up
/// after a bounded number of tries.
///
/// `sorted` is ordered by end offset. Among objects with the same end, the last is tried first.
pub(crate) fn find_chain(
    sorted: &[ManifestEntry],
    offsets: Range<i64>,
    bytes: u64,
) -> Option<Vec<ManifestEntry>> {
    let ending_at = |end: i64, depth: usize, later_bytes: u64| {
        let same_end = sorted
            .iter()
            .skip(sorted.partition_point(|entry| entry.end < end))
            .take_while(move |entry| entry.end == end);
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
    let mut visited = HashSet::new();
    let mut stack = Vec::from_iter(ending_at(offsets.end, 0, 0));
    while let Some(candidate) = stack.pop()
        && visited.len() < TRIES_PER_OBJECT * sorted.len()
    {
        chain.truncate(candidate.depth);
        chain.push(candidate.entry);

        let first_offset = candidate.entry.first;
        if first_offset <= offsets.start && candidate.bytes == bytes {
            return Some(chain.into_iter().rev().cloned().collect());
        }
        if first_offset > offsets.start
            && candidate.bytes < bytes
            && visited.insert((first_offset, candidate.bytes))
        {
            stack.extend(ending_at(first_offset, chain.len(), candidate.bytes));
        }
    }
    None
}
