//! Selects the timers to handle next, in order and within a memory budget.
//!
//! The driver asks for an offset range, offers every timer that it finds there, and repeats that until there
//! is no range left. It then appends what the round took. If a read or an append fails, the [`Timers`] no
//! longer match the log and have to be loaded again.
//!
//! Invariant: the round takes a prefix of the waiting timers in its order. So one mark covers any prefix of
//! what it took, and nothing that still waits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use records::{Offset, Timestamp};

use super::key::Key;
use super::timers::{Mark, Span, Timer, Timers};

/// What a round does with the timers that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Fires the timers that are due at this time, in the order of their keys.
    Fire(Timestamp),
    /// Moves the timers below this offset to the end of the log, in the order of their offsets.
    Move(Offset),
}

/// A timer that a round has selected.
#[derive(Debug)]
pub struct SelectedTimer<T> {
    /// The timer.
    pub timer: Timer,
    /// The content that the driver offered with the timer.
    pub content: T,
    /// Covers this timer and those that the round took before it.
    pub mark: Mark,
}

#[derive(Debug)]
struct Candidate<T> {
    timer: Timer,
    content: T,
    span: usize,
    cost: usize,
}

/// One pass that selects a batch of timers to fire or to move.
#[derive(Debug)]
pub struct Round<'a, T> {
    timers: &'a mut Timers,
    purpose: Purpose,
    /// The spans still to visit, each as its lowest rank and its index. The next span is the last element.
    ahead: Vec<(Key, usize)>,
    visiting: usize,
    /// Only timers of a lower rank are selected. The bound is lowered when the budget is used up.
    bound: Key,
    candidates: BTreeMap<Key, Candidate<T>>,
    cost: usize,
    budget: usize,
}

impl Purpose {
    /// The sort key of a timer in a round: its own key for firing, and its offset for moving.
    fn rank(self, key: Key, offset: Offset) -> Key {
        match self {
            Purpose::Fire(_) => key,
            Purpose::Move(_) => Key { due: Timestamp(0), origin: offset },
        }
    }
}

impl<'a, T> Round<'a, T> {
    /// Begins a round that holds at most `budget` bytes, or a single timer.
    pub fn new(timers: &'a mut Timers, purpose: Purpose, budget: usize) -> Round<'a, T> {
        let bound = match purpose {
            Purpose::Fire(now) => Key { due: now, origin: Offset::MAX },
            Purpose::Move(below) => purpose.rank(Key::MAX, below),
        };
        let ranks = timers.spans.iter().map(|span| purpose.rank(span.first, span.start));
        let mut ahead: Vec<_> = ranks.zip(0..).filter(|(rank, _)| *rank < bound).collect();
        ahead.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
        let candidates = BTreeMap::new();
        Round { timers, purpose, ahead, visiting: 0, bound, candidates, cost: 0, budget }
    }

    /// The offsets to read next.
    pub fn next_range(&mut self) -> Option<Range<Offset>> {
        (_, self.visiting) = self.ahead.pop().filter(|(rank, _)| *rank < self.bound)?;
        // Empty the span. `leave` rebuilds it from the timers that the round does not select.
        let span = std::mem::replace(self.timers.spans.get_mut(self.visiting)?, Span::EMPTY);
        Some(span.start..span.end)
    }

    /// Whether a timer was recalled. It is offered like any other, so that a mark covers it.
    #[must_use]
    pub fn is_recalled(&self, timer: Timer) -> bool {
        self.timers.pending.is_recalled(timer.key)
    }

    /// Offers a timer of the current range. `load` returns its content and how many bytes that takes.
    pub fn offer(&mut self, timer: Timer, load: impl FnOnce() -> (T, usize)) {
        if self.timers.is_done(timer) {
            return;
        }

        let rank = self.purpose.rank(timer.key, timer.offset);
        if rank >= self.bound {
            return self.leave(timer, self.visiting);
        }

        let (content, bytes) = load();
        let cost = bytes + size_of::<(Key, Candidate<T>)>();
        self.cost += cost;
        self.candidates.insert(rank, Candidate { timer, content, span: self.visiting, cost });
        while self.cost > self.budget
            && self.candidates.len() > 1
            && let Some((rank, last)) = self.candidates.pop_last()
        {
            self.bound = rank;
            self.cost -= last.cost;
            self.leave(last.timer, last.span);
        }
    }

    /// Puts a timer that the round does not select back into the span with index `span`.
    fn leave(&mut self, timer: Timer, span: usize) {
        if let Some(span) = self.timers.spans.get_mut(span) {
            span.add(timer);
        }
    }

    /// Ends the round and returns the selected timers in order. From now on, [`Timers`] counts them as done.
    #[must_use]
    pub fn finish(self) -> Vec<SelectedTimer<T>> {
        let Round { timers, purpose, candidates, .. } = self;
        timers.spans.retain(|span| *span != Span::EMPTY);
        timers.spans.shrink_to(2 * timers.spans.len());
        let take = |Candidate { timer, content, .. }| {
            let mark = match purpose {
                Purpose::Fire(_) => Mark { below: timers.scanned(), through: timer.key },
                Purpose::Move(_) => Mark::all_below(timer.offset.next()),
            };
            SelectedTimer { timer, content, mark }
        };

        let taken: Vec<SelectedTimer<T>> = candidates.into_values().map(take).collect();
        if let Some(last) = taken.last() {
            timers.mark(last.mark);
        }
        taken
    }
}
