//! Leases: locks on single records, each with its own deadline, in the order of their keys.
//!
//! Invariant: a record is leased only if the records before it in its line are done, or are in the same answer.

use std::time::Duration;

use records::Offset;
use records::delivery::Progress;

use super::{Queue, holds};
use crate::queue::lines::Line;
use crate::queue::open::{Phase, Run};
use crate::queue::terms::{Allowance, Holder, NotHeld, Rules};

/// The terms on which one answer takes records.
#[derive(Clone, Debug)]
pub struct Lease {
    /// Names the answer. No other answer may use this name.
    pub holder: Holder,
    /// When the records are delivered again.
    pub until: Duration,
    /// The consumer processes an answer in order, so it may get several records of a line.
    pub is_sequential: bool,
}

impl Queue {
    /// The record that the driver has to lease or skip next, if the log has one there.
    #[must_use]
    pub fn candidate(&self, rules: &Rules) -> Option<Offset> {
        self.next(Offset::ZERO, &Allowance::new(1, true), rules)
    }

    /// Leases the [`Queue::candidate`] and returns its delivery count. `None` if it has to wait in its line.
    pub fn lease(&mut self, line: Option<Line>, lease: &Lease, rules: &Rules) -> Option<i16> {
        let offset = self.candidate(rules)?;
        let offsets = offset..offset.next();
        let failed = self.open.take(&offsets).first().map_or(0, |run| run.deliveries);
        self.end = self.end.max(offsets.end);
        if let Some(line) = line {
            self.lines.join(offset, line);
        }
        // Nothing follows a retry, so a failing record does not use up the attempts of its line.
        let leads_on =
            |run: &Run| lease.is_sequential && run.deliveries == 1 && holds(&lease.holder, run);
        if self
            .lines
            .before(offset)
            .is_some_and(|before| !self.run_at(before).is_some_and(leads_on))
        {
            self.open.put(Run { offsets, deliveries: failed, phase: Phase::Blocked });
            return None;
        }
        let phase = Phase::Held { by: lease.holder.clone(), until: lease.until };
        let run = Run { offsets, deliveries: failed.saturating_add(1), phase };
        if let Some(next) = self.lines.after(offset).filter(|_| leads_on(&run)) {
            self.unblock(next);
        }
        let count = run.deliveries;
        self.open.put(run);
        Some(count)
    }

    /// Gives a held record a new deadline and a new holder.
    ///
    /// Consumers also ask for a retry in this way. So the delivery is stored as failed if the holder changes.
    pub fn extend(
        &mut self,
        offset: Offset,
        (holder, heir): (&Holder, Holder),
        until: Duration,
    ) -> Result<(), NotHeld> {
        let run = self.run_at(offset).filter(|run| holds(holder, run)).ok_or(NotHeld(offset))?;
        let (offsets, deliveries) = (offset..offset.next(), run.deliveries);
        if heir != *holder {
            self.record(offsets.clone(), Progress::Failed(deliveries));
        }
        self.open.take(&offsets);
        self.open.put(Run { offsets, deliveries, phase: Phase::Held { by: heir, until } });
        Ok(())
    }

    /// The records of a holder, with their delivery counts.
    #[must_use]
    pub fn leased_to(&self, holder: &Holder) -> Vec<(Offset, i16)> {
        let runs = self.open.since(Offset::ZERO).filter(|run| holds(holder, run));
        runs.flat_map(|run| {
            (run.offsets.start.0..run.offsets.end.0).map(|at| (Offset(at), run.deliveries))
        })
        .collect()
    }

    pub(super) fn unblock(&mut self, offset: Offset) {
        if self.run_at(offset).is_some_and(|run| run.phase == Phase::Blocked) {
            for run in self.open.take(&(offset..offset.next())) {
                self.open.put(Run { phase: Phase::Ready, ..run });
            }
        }
    }

    fn run_at(&self, offset: Offset) -> Option<&Run> {
        self.open.since(offset).next().filter(|run| run.offsets.start <= offset)
    }
}
