//! What a leader remembers about ranges of its log that it has read, so that it need not read them again.
//!
//! Only a new leader epoch can change the acknowledged records at an offset. So all of it is forgotten then.

use std::collections::BTreeMap;
use std::ops::Range;

use records::{LeaderEpoch, Offset};

use super::Partition;

/// Beyond so many spans, neighbours are joined.
const SPANS_MAX: usize = 512;

/// Beyond so many runs of hidden records, the oldest is forgotten.
const HIDDEN_RUNS_MAX: usize = 64;

/// A range of offsets from a known start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Its exclusive end.
    pub end: Offset,
    /// The messages that consumers get from it.
    pub messages: i64,
}

/// The ranges of one partition.
#[derive(Debug, Default)]
pub struct Spans {
    epoch: LeaderEpoch,
    /// By their start. They can overlap.
    counted: BTreeMap<Offset, Span>,
    /// The runs of offsets in which consumers have found only hidden records, oldest first. No two touch.
    hidden: Vec<Range<Offset>>,
}

impl Spans {
    /// The span that begins at `start`.
    #[must_use]
    pub fn at(&self, start: Offset) -> Option<Span> {
        self.counted.get(&start).copied()
    }

    /// The start of the first span after `offset`.
    #[must_use]
    pub fn next_start(&self, offset: Offset) -> Option<Offset> {
        self.counted.range(offset.next()..).next().map(|(start, _)| *start)
    }

    /// Remembers a span.
    pub fn insert(&mut self, start: Offset, span: Span) {
        if self.counted.len() >= SPANS_MAX {
            self.halve();
        }
        self.counted.insert(start, span);
    }

    /// The end of the run of hidden records that contains `offset`.
    #[must_use]
    pub fn hidden_run_end(&self, offset: Offset) -> Option<Offset> {
        self.hidden.iter().find(|run| run.contains(&offset)).map(|run| run.end)
    }

    /// Remembers that `run` has only hidden records, and merges it with the runs that it touches.
    pub fn insert_hidden_run(&mut self, mut run: Range<Offset>) {
        for other in std::mem::take(&mut self.hidden) {
            if other.start <= run.end && run.start <= other.end {
                run = run.start.min(other.start)..run.end.max(other.end);
            } else {
                self.hidden.push(other);
            }
        }

        if self.hidden.len() >= HIDDEN_RUNS_MAX {
            self.hidden.remove(0);
        }
        self.hidden.push(run);
    }

    /// Joins the spans in pairs. Of two that are no neighbours, the earlier one goes, because its readers have probably moved on.
    fn halve(&mut self) {
        let mut all = std::mem::take(&mut self.counted).into_iter();
        while let Some((start, span)) = all.next() {
            let (start, span) = match all.next() {
                Some((next_start, next)) if next_start == span.end => {
                    (start, Span { end: next.end, messages: span.messages + next.messages })
                }
                Some(next) => next,
                None => (start, span),
            };
            self.counted.insert(start, span);
        }
    }
}

impl Partition {
    /// Runs `work` with the spans of `epoch`, which the caller has looked up before it read the log. `None` unless this node leads in that
    /// epoch.
    pub fn with_spans<T>(
        &self,
        epoch: LeaderEpoch,
        work: impl FnOnce(&mut Spans) -> T,
    ) -> Option<T> {
        if !self.is_leader() || self.leader_epoch() != epoch {
            return None;
        }

        let mut spans = self.spans.lock();
        spans.take_if(|it| it.epoch != epoch);
        Some(work(spans.get_or_insert_with(|| Box::new(Spans { epoch, ..Spans::default() }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_in_different_hidden_runs_do_not_undo_each_other() {
        let mut spans = Spans::default();
        for (start, end) in [(0, 10), (50, 60), (10, 20), (55, 70)] {
            spans.insert_hidden_run(Offset(start)..Offset(end));
        }

        let ends = [0, 20, 50].map(|offset| spans.hidden_run_end(Offset(offset)));
        assert_eq!(ends, [Some(Offset(20)), None, Some(Offset(70))]);
    }

    #[test]
    fn a_long_log_keeps_its_count_in_few_spans() {
        let mut spans = Spans::default();
        for start in (0..30_000).step_by(3) {
            spans.insert(Offset(start), Span { end: Offset(start + 3), messages: 2 });
        }

        let chain = std::iter::successors(spans.at(Offset::ZERO), |span| spans.at(span.end));
        assert_eq!(chain.map(|span| span.messages).sum::<i64>(), 20_000);
        assert!(spans.counted.len() <= SPANS_MAX);
    }
}
