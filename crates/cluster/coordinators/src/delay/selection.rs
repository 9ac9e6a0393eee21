//! Selects the timers to handle next, in order and within a memory budget.
//!
//! The driver asks for an offset range, offers every timer that it finds there, and repeats that
//! until there is no range left. It then appends the selected timers. If a read or an append fails,
//! the [`DelayTimers`] no longer match the log and have to be loaded again.
//!
//! Invariant: the selection is a prefix of the waiting timers in its order. So one checkpoint
//! covers any prefix of the selection, and nothing that still waits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use records::{Offset, Timestamp};

use super::key::FiringKey;
use super::timers::{DelayTimer, DelayTimers, TimerCheckpoint, TimerSpan};

/// What happens to the selected timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerAction {
    /// Fires the timers that are due at this time, in the order of their keys.
    Fire(Timestamp),
    /// Moves the timers below this offset to the end of the log, in the order of their offsets.
    Move(Offset),
}

/// A timer that was selected to fire or to move.
#[derive(Debug)]
pub struct SelectedTimer<T> {
    /// The timer.
    pub timer: DelayTimer,
    /// The content that the driver offered with the timer.
    pub content: T,
    /// Covers this timer and those that were selected before it.
    pub checkpoint: TimerCheckpoint,
}

#[derive(Debug)]
struct Candidate<T> {
    timer: DelayTimer,
    content: T,
    span_index: usize,
    memory_bytes: usize,
}

/// One pass that selects a batch of timers to fire or to move.
#[derive(Debug)]
pub struct TimerSelection<'a, T> {
    timers: &'a mut DelayTimers,
    action: TimerAction,
    /// The spans still to visit, each as its lowest rank and its index. The next span is the last
    /// element.
    unvisited_spans: Vec<(FiringKey, usize)>,
    current_span_index: usize,
    /// Only timers of a lower rank are selected. The bound is lowered when the budget is used up.
    rank_limit: FiringKey,
    candidates: BTreeMap<FiringKey, Candidate<T>>,
    memory_bytes: usize,
    memory_bytes_max: usize,
}

impl TimerAction {
    /// The sort key of a timer in a selection: its own key for firing, and its offset for moving.
    fn rank(self, key: FiringKey, offset: Offset) -> FiringKey {
        match self {
            TimerAction::Fire(_) => key,
            TimerAction::Move(_) => FiringKey {
                due_time: Timestamp(0),
                original_offset: offset,
            },
        }
    }
}

impl<'a, T> TimerSelection<'a, T> {
    /// Begins to select the delayed records that `action` applies to: those that are due (`Fire`),
    /// or those below an offset, which have to be copied to the end of the log (`Move`). The
    /// selection takes at most `memory_bytes_max`, or a single record.
    ///
    /// A rank is the sort key of the selection: the due time for `Fire`, the offset for `Move`.
    /// Only ranks below `rank_limit` qualify. A span is an offset range with delayed records.
    pub fn new(
        timers: &'a mut DelayTimers,
        action: TimerAction,
        memory_bytes_max: usize,
    ) -> TimerSelection<'a, T> {
        let rank_limit = match action {
            TimerAction::Fire(now) => FiringKey {
                due_time: now,
                original_offset: Offset::MAX,
            },
            TimerAction::Move(end_offset) => action.rank(FiringKey::MAX, end_offset),
        };
        let ranks = timers
            .spans
            .iter()
            .map(|span| action.rank(span.earliest_key, span.start));
        let mut unvisited_spans: Vec<_> = ranks
            .zip(0..)
            .filter(|(rank, _)| *rank < rank_limit)
            .collect();
        // Spans are popped from the end, so the lowest rank goes last.
        unvisited_spans.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
        let candidates = BTreeMap::new();
        TimerSelection {
            timers,
            action,
            unvisited_spans,
            current_span_index: 0,
            rank_limit,
            candidates,
            memory_bytes: 0,
            memory_bytes_max,
        }
    }

    /// The next offset range of the log whose delayed records the caller has to read and pass to
    /// `offer`. `None` once no remaining span (offset range with delayed records) sorts before
    /// `rank_limit`.
    pub fn next_range(&mut self) -> Option<Range<Offset>> {
        (_, self.current_span_index) = self
            .unvisited_spans
            .pop()
            .filter(|(rank, _)| *rank < self.rank_limit)?;
        // Empty the span. `put_back` rebuilds it from the timers that are not selected.
        let span = std::mem::replace(
            self.timers.spans.get_mut(self.current_span_index)?,
            TimerSpan::EMPTY,
        );
        Some(span.start..span.end)
    }

    /// Whether a timer was recalled. It is offered like any other, so that a checkpoint covers it.
    #[must_use]
    pub fn is_recalled(&self, timer: DelayTimer) -> bool {
        self.timers.pending.is_recalled(timer.key)
    }

    /// Considers one delayed record (`timer`) for the next batch to deliver or to move. `load`
    /// returns the record's content and its size in bytes.
    ///
    /// The batch takes the records that sort first, up to its memory limit. Any other record is put
    /// back into its span (offset range with waiting records) for a later batch.
    pub fn offer(&mut self, timer: DelayTimer, load: impl FnOnce() -> (T, usize)) {
        if self.timers.is_done(timer) {
            return;
        }

        let rank = self.action.rank(timer.key, timer.offset);
        if rank >= self.rank_limit {
            return self.put_back(timer, self.current_span_index);
        }

        let (content, bytes) = load();
        let memory_bytes = bytes + size_of::<(FiringKey, Candidate<T>)>();
        self.memory_bytes += memory_bytes;
        self.candidates.insert(
            rank,
            Candidate {
                timer,
                content,
                span_index: self.current_span_index,
                memory_bytes,
            },
        );
        while self.memory_bytes > self.memory_bytes_max
            && self.candidates.len() > 1
            && let Some((rank, evicted)) = self.candidates.pop_last()
        {
            // Lower the limit, so that the selection stays a prefix of the sort order.
            self.rank_limit = rank;
            self.memory_bytes -= evicted.memory_bytes;
            self.put_back(evicted.timer, evicted.span_index);
        }
    }

    /// Puts a timer that is not selected back into the span with index `span`.
    fn put_back(&mut self, timer: DelayTimer, span: usize) {
        if let Some(span) = self.timers.spans.get_mut(span) {
            span.add(timer);
        }
    }

    /// Ends the selection, and returns the selected delayed records in order. From now on,
    /// [`DelayTimers`] counts them as done.
    ///
    /// Each comes with the checkpoint to store with its copy. That checkpoint says that this record
    /// and all earlier ones of the selection are done. For delivery (`Fire`) it names the last due
    /// time, and for a `Move` the last offset.
    #[must_use]
    pub fn finish(self) -> Vec<SelectedTimer<T>> {
        let TimerSelection {
            timers,
            action,
            candidates,
            ..
        } = self;
        // Drop the offset spans whose timers are all selected or done.
        timers.spans.retain(|span| *span != TimerSpan::EMPTY);
        timers.spans.shrink_to(2 * timers.spans.len());
        let with_checkpoint = |Candidate { timer, content, .. }| {
            let checkpoint = match action {
                TimerAction::Fire(_) => TimerCheckpoint {
                    end_offset: timers.scanned_end(),
                    last_key: timer.key,
                },
                TimerAction::Move(_) => TimerCheckpoint::all_below(timer.offset.next()),
            };
            SelectedTimer {
                timer,
                content,
                checkpoint,
            }
        };

        let selected: Vec<SelectedTimer<T>> =
            candidates.into_values().map(with_checkpoint).collect();
        if let Some(last) = selected.last() {
            timers.apply_checkpoint(last.checkpoint);
        }
        selected
    }
}
