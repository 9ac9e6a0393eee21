//! The open records of a queue: those that were delivered and are not done.
//!
//! They are kept as runs that do not overlap. Indexes by phase keep a fetch cheap, however many records wait
//! for a retry.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use records::Offset;

use super::terms::{Cause, Holder};

/// The delivery state of open records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Any consumer may acquire them.
    Ready,
    /// A consumer has them.
    Held { by: Holder, until: Duration },
    /// They wait for their next delivery.
    Waiting { until: Duration },
    /// They wait for earlier records of their lines.
    Blocked,
    /// They wait for the dead-letter topic.
    Dead(Cause),
}

/// Consecutive records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) offsets: Range<Offset>,
    pub(super) deliveries: i16,
    pub(super) phase: Phase,
}

/// All runs of open records. They are keyed by their end offsets, so that a look-up finds the first run at or after an offset.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenRecords {
    runs: BTreeMap<Offset, Run>,
    ready: BTreeSet<Offset>,
    dead: BTreeSet<Offset>,
    timers: Deadlines<Duration, Offset>,
    count: i64,
    held: i64,
}

impl OpenRecords {
    pub(super) fn count(&self) -> i64 {
        self.count
    }

    pub(super) fn held(&self) -> i64 {
        self.held
    }

    /// The runs with records at or after an offset.
    pub(super) fn since(&self, offset: Offset) -> impl Iterator<Item = &Run> {
        self.runs.range(offset.next()..).map(|(_, run)| run)
    }

    /// The ready runs with records at or after an offset.
    pub(super) fn ready_since(&self, offset: Offset) -> impl Iterator<Item = &Run> {
        self.ready.range(offset.next()..).filter_map(|end| self.runs.get(end))
    }

    pub(super) fn dead(&self) -> impl Iterator<Item = &Run> {
        self.dead.iter().filter_map(|end| self.runs.get(end))
    }

    /// The run whose lock or wait ends first, and when.
    pub(super) fn next_timer(&self) -> Option<(Duration, Range<Offset>)> {
        let (until, end) = self.timers.first()?;
        Some((until, self.runs.get(end)?.offsets.clone()))
    }

    /// Inserts a run, none of whose records may be open yet. Merges it with the run before it if their states are equal.
    pub(super) fn put(&mut self, mut run: Run) {
        if run.offsets.is_empty() {
            return;
        }

        let is_alike = |it: &Run| it.deliveries == run.deliveries && it.phase == run.phase;
        if self.runs.get(&run.offsets.start).is_some_and(is_alike)
            && let Some(before) = self.remove(run.offsets.start)
        {
            run.offsets.start = before.offsets.start;
        }

        let end = run.offsets.end;
        let len = run.offsets.end - run.offsets.start;
        self.count += len;
        self.held += if matches!(run.phase, Phase::Held { .. }) { len } else { 0 };
        match run.phase {
            Phase::Blocked | Phase::Held { until: Duration::MAX, .. } => {}
            Phase::Ready => _ = self.ready.insert(end),
            Phase::Dead(_) => _ = self.dead.insert(end),
            Phase::Held { until, .. } | Phase::Waiting { until } => {
                self.timers.set(until, end);
            }
        }
        self.runs.insert(end, run);
    }

    /// Removes the open records among the offsets, and returns them in order.
    pub(super) fn take(&mut self, offsets: &Range<Offset>) -> Vec<Run> {
        let touched = self.since(offsets.start).take_while(|run| run.offsets.start < offsets.end);
        let ends: Vec<Offset> = touched.map(|run| run.offsets.end).collect();
        let mut taken: Vec<Run> = ends.into_iter().filter_map(|end| self.remove(end)).collect();
        for run in &mut taken {
            let Range { start, end } = run.offsets;
            self.put(Run { offsets: start..offsets.start, ..run.clone() });
            self.put(Run { offsets: offsets.end..end, ..run.clone() });
            run.offsets = start.max(offsets.start)..end.min(offsets.end);
        }
        taken
    }

    /// Removes the run that ends at `end`, also from the counts and the indexes.
    fn remove(&mut self, end: Offset) -> Option<Run> {
        let run = self.runs.remove(&end)?;
        let len = end - run.offsets.start;
        self.count -= len;
        self.held -= if matches!(run.phase, Phase::Held { .. }) { len } else { 0 };
        match run.phase {
            Phase::Blocked | Phase::Held { until: Duration::MAX, .. } => {}
            Phase::Ready => _ = self.ready.remove(&end),
            Phase::Dead(_) => _ = self.dead.remove(&end),
            Phase::Held { until, .. } | Phase::Waiting { until } => {
                self.timers.cancel(until, end);
            }
        }
        Some(run)
    }
}
