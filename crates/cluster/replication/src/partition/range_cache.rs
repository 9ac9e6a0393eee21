//! What a leader remembers about ranges of its log that it has read, so that it need not read them
//! again.
//!
//! Only a new leader epoch can change the acknowledged records at an offset. So all of it is
//! forgotten then.

use std::collections::BTreeMap;
use std::ops::Range;

use records::{LeaderEpoch, Offset};

use super::Partition;

/// Beyond so many counted ranges, neighbours are joined.
const COUNTED_RANGES_MAX: usize = 512;

/// Beyond so many runs of hidden records, the oldest is forgotten.
const HIDDEN_RUNS_MAX: usize = 64;

/// A range of offsets from a known start, with the number of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountedRange {
    /// Its exclusive end.
    pub end: Offset,
    /// The number of messages that consumers get from it.
    pub messages: i64,
}

/// What is known about ranges of one partition's log.
#[derive(Debug, Default)]
pub struct RangeCache {
    epoch: LeaderEpoch,
    /// By their start. They can overlap.
    counted: BTreeMap<Offset, CountedRange>,
    /// The runs of offsets in which consumers have found only hidden records, oldest first. No two
    /// touch.
    hidden_runs: Vec<Range<Offset>>,
}

impl RangeCache {
    /// The counted range that begins at `start`.
    #[must_use]
    pub fn counted_range_at(&self, start: Offset) -> Option<CountedRange> {
        self.counted.get(&start).copied()
    }

    /// The start of the first counted range after `offset`.
    #[must_use]
    pub fn next_start(&self, offset: Offset) -> Option<Offset> {
        self.counted
            .range(offset.next()..)
            .next()
            .map(|(start, _)| *start)
    }

    /// Remembers a counted range.
    pub fn insert(&mut self, start: Offset, range: CountedRange) {
        if self.counted.len() >= COUNTED_RANGES_MAX {
            self.merge_pairs();
        }
        self.counted.insert(start, range);
    }

    /// The end of the run of hidden records that contains `offset`.
    #[must_use]
    pub fn hidden_run_end(&self, offset: Offset) -> Option<Offset> {
        self.hidden_runs
            .iter()
            .find(|run| run.contains(&offset))
            .map(|run| run.end)
    }

    /// Remembers that the offsets in `run` have only records that consumers must not see, such as
    /// delayed ones. Merges it with the runs that it touches, and forgets the oldest run if there
    /// are too many.
    pub fn insert_hidden_run(&mut self, mut run: Range<Offset>) {
        for other in std::mem::take(&mut self.hidden_runs) {
            if other.start <= run.end && run.start <= other.end {
                run = run.start.min(other.start)..run.end.max(other.end);
            } else {
                self.hidden_runs.push(other);
            }
        }

        if self.hidden_runs.len() >= HIDDEN_RUNS_MAX {
            self.hidden_runs.remove(0);
        }
        self.hidden_runs.push(run);
    }

    /// Halves the number of cached ranges by joining them in pairs, and adds up their message
    /// counts. Of two that are not adjacent, the earlier one goes, because its consumers have
    /// probably moved on.
    fn merge_pairs(&mut self) {
        let mut ranges = std::mem::take(&mut self.counted).into_iter();
        while let Some((start, range)) = ranges.next() {
            let (start, range) = match ranges.next() {
                Some((next_start, next)) if next_start == range.end => (
                    start,
                    CountedRange {
                        end: next.end,
                        messages: range.messages + next.messages,
                    },
                ),
                Some(next) => next,
                None => (start, range),
            };
            self.counted.insert(start, range);
        }
    }
}

impl Partition {
    /// Runs `work` on the cache of what this leader has learned about offset ranges, such as their
    /// message counts. `epoch` is the leader epoch that the caller looked up before it read the
    /// log. `None` unless this node leads in that epoch.
    pub fn with_range_cache<T>(
        &self,
        epoch: LeaderEpoch,
        work: impl FnOnce(&mut RangeCache) -> T,
    ) -> Option<T> {
        if !self.is_leader() || self.leader_epoch() != epoch {
            return None;
        }

        let mut cache = self.range_cache.lock();
        // In a new leader epoch, the same offsets may have other records.
        cache.take_if(|cached| cached.epoch != epoch);
        Some(work(cache.get_or_insert_with(|| {
            Box::new(RangeCache {
                epoch,
                ..RangeCache::default()
            })
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_in_different_hidden_runs_do_not_undo_each_other() {
        let mut spans = RangeCache::default();
        for (start, end) in [(0, 10), (50, 60), (10, 20), (55, 70)] {
            spans.insert_hidden_run(Offset(start)..Offset(end));
        }

        let ends = [0, 20, 50].map(|offset| spans.hidden_run_end(Offset(offset)));
        assert_eq!(ends, [Some(Offset(20)), None, Some(Offset(70))]);
    }

    #[test]
    fn a_long_log_keeps_its_count_in_few_spans() {
        let mut spans = RangeCache::default();
        for start in (0..30_000).step_by(3) {
            spans.insert(
                Offset(start),
                CountedRange {
                    end: Offset(start + 3),
                    messages: 2,
                },
            );
        }

        let chain = std::iter::successors(spans.counted_range_at(Offset::ZERO), |span| {
            spans.counted_range_at(span.end)
        });
        assert_eq!(chain.map(|span| span.messages).sum::<i64>(), 20_000);
        assert!(spans.counted.len() <= COUNTED_RANGES_MAX);
    }
}
