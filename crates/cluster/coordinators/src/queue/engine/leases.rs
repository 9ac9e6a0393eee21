//! Leases: locks on single records, each with its own deadline, in the order of their keys.
//!
//! Invariant: a record is leased only if the earlier records in its line (those with the same ordering key) are done, or are in
//! the same response.
//!
//! A new lease does not trigger a write, and is stored with the next one. Losing it only repeats a delivery.

use std::time::Duration;

use records::Offset;
use records::delivery::Progress;

use super::{Queue, holds};
use crate::queue::lines::Line;
use crate::queue::open::{Phase, Run};
use crate::queue::terms::{Allowance, Extension, Holder, Lease, NotHeld, RELEASED, Rules, Verdict};

impl Queue {
    /// The record that the driver has to lease or skip next, if the log has one there.
    #[must_use]
    pub fn candidate(&self, rules: &Rules) -> Option<Offset> {
        let is_strict = true;
        let next = self.next(Offset::ZERO, &Allowance::new(1, is_strict), rules)?;
        Some(self.lines.unread.first().map_or(next, |unread| next.min(*unread)))
    }

    /// Leases the [`Queue::candidate`] and returns its delivery count. `line` is the hash of its ordering key. `None` if the
    /// record has to wait for an earlier one with that key, or if an earlier leader leased it and only its key was missing.
    pub fn lease(&mut self, line: Option<Line>, lease: &Lease, rules: &Rules) -> Option<i16> {
        let offset = self.candidate(rules)?;
        if let Some(line) = line {
            self.lines.join(offset, line);
        }
        if self.lines.unread.remove(&offset) {
            return None;
        }

        let offsets = offset..offset.next();
        let failed = self.open.take(&offsets).first().map_or(0, |run| run.deliveries);
        self.end = self.end.max(offsets.end);

        // Only a first delivery lets the next record of its line into the same response. So a record that keeps failing does not
        // use up the attempts of those behind it.
        let lets_next_follow =
            |run: &Run| lease.is_sequential && run.deliveries == 1 && holds(&lease.holder, run);
        if self
            .lines
            .before(offset)
            .is_some_and(|before| !self.run_at(before).is_some_and(lets_next_follow))
        {
            self.open.put(Run { offsets, deliveries: failed, phase: Phase::Blocked });
            return None;
        }

        let phase = Phase::Held { by: lease.holder.clone(), until: lease.until };
        let count = failed.saturating_add(1);
        let run = Run { offsets, deliveries: lease.last_attempt.counted(count, rules), phase };
        if lets_next_follow(&run)
            && let Some(next) = self.lines.after(offset)
        {
            self.unblock(next);
        }

        let hold = rules.hold(lease.token, lease.until);
        self.changes.add(run.offsets.clone(), Progress::Failed(run.deliveries, Some(hold)));
        self.open.put(run);
        Some(count)
    }

    /// Gives a leased record a new deadline. The call may be repeated, because its answer can get lost.
    pub fn extend(
        &mut self,
        (offset, token): (Offset, i64),
        (extension, until): (Extension, Duration),
        rules: &Rules,
    ) -> Result<(), NotHeld> {
        let next_token = token.saturating_add((extension != Extension::Renew).into());
        let run = self.run_at(offset).ok_or(NotHeld(offset))?;
        let by = Lease::holder_of(next_token);
        if !holds(&Lease::holder_of(token), run) {
            let is_repeated = holds(&by, run);
            return if is_repeated { Ok(()) } else { Err(NotHeld(offset)) };
        }

        let offsets = offset..offset.next();
        let mut deliveries = run.deliveries;
        self.record(
            offsets.clone(),
            Progress::Failed(deliveries, Some(rules.hold(next_token, until))),
        );
        if extension == Extension::Suspend {
            deliveries = (deliveries - 1).max(0);
        }

        self.open.take(&offsets);
        self.open.put(Run { offsets, deliveries, phase: Phase::Held { by, until } });
        Ok(())
    }

    /// Settles a leased record.
    pub fn settle_lease(
        &mut self,
        (offset, token): (Offset, i64),
        verdict: Verdict,
        (now, rules): (Duration, &Rules),
    ) -> Result<(), NotHeld> {
        let offsets = offset..offset.next();
        self.settle(&Lease::holder_of(token), &[(offsets.clone(), verdict)], (now, rules))?;

        let (deliveries, until) = match self.run_at(offset) {
            Some(&Run { deliveries, phase: Phase::Ready, .. }) => (deliveries, now),
            Some(&Run { deliveries, phase: Phase::Waiting { until }, .. }) => (deliveries, until),
            _ => return Ok(()),
        };
        // Stored progress only advances, so a wait without this token would not replace the stored lease.
        self.record(offsets, Progress::Failed(deliveries, Some(rules.hold(RELEASED, until))));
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

    /// Makes the record at `offset` ready, if it was waiting for an earlier record with its ordering key.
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
