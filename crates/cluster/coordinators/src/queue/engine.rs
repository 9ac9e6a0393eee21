//! The queue of one group on one partition.
//!
//! Records from `end` on were never delivered. A record below `end` is either open or done, and only open
//! records take memory. So a record that keeps failing does not limit how far the others get ahead of it.

mod direct;
mod leases;

use std::ops::Range;
use std::time::Duration;

use records::Offset;
use records::delivery::{Progress, StateRange};

use super::ledger::Ledger;
use super::limits::{HOLD_MAX, OPEN_RECORDS_MAX};
use super::lines::Lines;
use super::open::{OpenRecords, Phase, Run};
use super::terms::{
    Allowance, Cause, DeadRange, Delivery, Holder, Lease, NotHeld, OpenRecordState, QueueExcerpt,
    RELEASED, Rules, Settlement, Tally, Verdict,
};

/// Decides which consumer gets which record, and when a record is discarded or dead-lettered.
#[derive(Clone, Debug)]
pub struct Queue {
    end: Offset,
    open: OpenRecords,
    lines: Lines,
    /// Progress that the driver has not taken yet.
    changes: Ledger,
    version: u64,
    /// How many records were discarded after their last delivery, without a dead-letter topic, since the driver last took this
    /// count.
    exhausted: i64,
}

impl Queue {
    /// Continues from stored state, whose ranges are in order.
    #[must_use]
    pub fn restore(start: Offset, ranges: &[StateRange], now: Duration, rules: &Rules) -> Queue {
        let mut open = OpenRecords::default();
        let mut lines = Lines::default();
        let mut end = start;
        for range in ranges {
            let offsets = range.offsets.start.max(end)..range.offsets.end;
            open.put(Run { offsets: end..offsets.start, deliveries: 0, phase: Phase::Ready });
            end = end.max(offsets.end);
            let (deliveries, phase) = match range.progress {
                Progress::Done => continue,
                // No queue holds more, and each leased record takes memory.
                Progress::Failed(count, Some(hold))
                    if offsets.end - offsets.start <= OPEN_RECORDS_MAX - open.held() =>
                {
                    let until = rules.end_of(hold).min(now.saturating_add(HOLD_MAX));
                    if hold.token == RELEASED && until <= now {
                        (count, Phase::Ready)
                    } else if [0, RELEASED].contains(&hold.token) {
                        (count, Phase::Waiting { until })
                    } else {
                        lines.unread.extend((offsets.start.0..offsets.end.0).map(Offset));
                        (count, Phase::Held { by: Lease::holder_of(hold.token), until })
                    }
                }
                Progress::Failed(count, _) => (count, Phase::Ready),
                // The stored state does not have the cause, so infer it from the delivery count.
                Progress::Dead(count) if count < rules.deliveries_max => {
                    (count, Phase::Dead(Cause::Rejected))
                }
                Progress::Dead(count) => (count, Phase::Dead(Cause::Exhausted)),
            };
            open.put(Run { offsets, deliveries, phase });
        }

        let changes = Ledger::default();
        Queue { end, open, lines, changes, version: 0, exhausted: 0 }
    }

    /// Every record below this offset is done.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.open.since(Offset::ZERO).next().map_or(self.end, |run| run.offsets.start)
    }

    /// No record from this offset on was delivered.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The offsets that are not done, in order.
    pub fn unfinished(&self) -> impl Iterator<Item = Range<Offset>> {
        let open = self.open.since(Offset::ZERO).map(|run| run.offsets.clone());
        open.chain([self.end..Offset::MAX])
    }

    /// Counts the records from an offset to [`Queue::end`] that are not done.
    #[must_use]
    pub fn tally(&self, from: Offset) -> Tally {
        let mut tally = Tally::default();
        for run in self.open.since(from) {
            *match run.phase {
                Phase::Ready | Phase::Blocked => &mut tally.ready,
                Phase::Held { .. } => &mut tally.held,
                Phase::Waiting { .. } => &mut tally.waiting,
                Phase::Dead(_) => continue,
            } += run.offsets.end - run.offsets.start.max(from);
        }
        tally
    }

    /// Describes up to `runs` runs of open records at or after `from`, for an operator.
    #[must_use]
    pub fn excerpt(&self, from: Offset, runs: usize) -> QueueExcerpt {
        let open = self.open.since(from).take(runs).map(|run| {
            let standing = match &run.phase {
                Phase::Ready => OpenRecordState::Ready,
                Phase::Blocked => OpenRecordState::Blocked,
                Phase::Held { by, .. } => OpenRecordState::Held(by.clone()),
                Phase::Waiting { .. } => OpenRecordState::Retrying,
                Phase::Dead(_) => OpenRecordState::Dead,
            };
            (run.offsets.clone(), run.deliveries, standing)
        });
        QueueExcerpt { end: self.end, open: open.collect() }
    }

    /// The first offset at or after `from` that a fetch with this allowance can acquire, if the log has a record there.
    #[must_use]
    pub fn next(&self, from: Offset, allowance: &Allowance, rules: &Rules) -> Option<Offset> {
        if allowance.left <= 0 {
            return None;
        }
        let offer = self.offer(from, allowance, rules)?;
        Some(offer.offsets.start)
    }

    /// The first records at or after `from` that can be delivered together.
    fn offer(&self, from: Offset, allowance: &Allowance, rules: &Rules) -> Option<Delivery> {
        let fits = |run: &&Run| {
            allowance.is_untouched || !is_last_retry(run.deliveries.saturating_add(1), rules)
        };
        let (first, mut len, count) = match self.open.ready_since(from).find(fits) {
            Some(run) => {
                let first = run.offsets.start.max(from);
                (first, run.offsets.end - first, run.deliveries.saturating_add(1))
            }
            None if from <= self.end => (self.end, OPEN_RECORDS_MAX - self.open.count(), 1),
            None => return None,
        };
        if is_last_retry(count, rules) {
            len = 1;
        }
        if allowance.is_strict {
            len = len.min(allowance.left);
        }

        let len = len.min(rules.held_max - self.open.held());
        (len > 0).then(|| Delivery { offsets: first..first + len, count })
    }

    /// Locks the records of one batch that are free, and adds them to `deliveries`. Returns whether there
    /// were any.
    pub fn acquire(
        &mut self,
        holder: &Holder,
        batch: Range<Offset>,
        allowance: &mut Allowance,
        deliveries: &mut Vec<Delivery>,
        (now, rules): (Duration, &Rules),
    ) -> bool {
        let before = allowance.left;
        while before > 0
            && let Some(Delivery { offsets, count }) = self.offer(batch.start, allowance, rules)
            && offsets.start < batch.end
        {
            let offsets = offsets.start..offsets.end.min(batch.end);
            let phase = Phase::Held { by: holder.clone(), until: now.saturating_add(rules.lock) };
            self.open.take(&offsets);
            let counted = allowance.last_attempt.counted(count, rules);
            self.open.put(Run { offsets: offsets.clone(), deliveries: counted, phase });
            self.end = self.end.max(offsets.end);
            allowance.left = (allowance.left - (offsets.end - offsets.start)).max(0);
            allowance.is_untouched = false;

            match deliveries.last_mut() {
                Some(last) if last.offsets.end == offsets.start && last.count == count => {
                    last.offsets.end = offsets.end;
                }
                _ => deliveries.push(Delivery { offsets, count }),
            }

            if is_last_retry(count, rules) {
                allowance.left = 0;
                break;
            }
        }
        allowance.left < before
    }

    /// Marks offsets as done because the log has nothing to deliver at them. Records that a consumer holds stay with it. Returns
    /// how many offsets became done.
    pub fn skip(&mut self, offsets: Range<Offset>) -> i64 {
        self.lines.pass(&offsets);
        let mut skipped = 0;
        while !offsets.is_empty() {
            let Some(run) = self.open.ready_since(offsets.start).next() else { break };
            let gone = run.offsets.start.max(offsets.start)..run.offsets.end.min(offsets.end);
            if gone.is_empty() {
                break;
            }
            self.open.take(&gone);
            skipped += gone.end - gone.start;
            self.record(gone, Progress::Done);
        }

        if offsets.contains(&self.end) {
            skipped += offsets.end - self.end;
            self.record(self.end..offsets.end, Progress::Done);
            self.end = offsets.end;
        }
        skipped
    }

    /// Applies all verdicts of a consumer, or none. They have to be in the order of their offsets.
    pub fn settle(
        &mut self,
        holder: &Holder,
        settlements: &[Settlement],
        (now, rules): (Duration, &Rules),
    ) -> Result<(), NotHeld> {
        let mut checked = Offset::ZERO;
        for (offsets, _) in settlements {
            if offsets.start < checked || offsets.is_empty() {
                return Err(NotHeld(offsets.start));
            }
            let mut at = offsets.start;
            let mut runs = self.open.since(offsets.start);
            while at < offsets.end {
                let run = runs.next().filter(|run| run.offsets.start <= at && holds(holder, run));
                at = run.ok_or(NotHeld(at))?.offsets.end;
            }
            checked = offsets.end;
        }

        for (offsets, verdict) in settlements {
            for run in self.open.take(offsets) {
                match verdict {
                    Verdict::Accept => self.record(run.offsets, Progress::Done),
                    Verdict::Release => self.fail(run, now, rules),
                    Verdict::Reject => self.give_up(run, Cause::Rejected, rules),
                    Verdict::Renew => {
                        let by = holder.clone();
                        let until = now.saturating_add(rules.lock);
                        self.open.put(Run { phase: Phase::Held { by, until }, ..run });
                    }
                }
            }
        }
        Ok(())
    }

    /// Releases the records of a consumer that has gone.
    pub fn abandon(&mut self, holder: &Holder, now: Duration, rules: &Rules) {
        let held = self.open.since(Offset::ZERO).filter(|run| holds(holder, run));
        for run in held.cloned().collect::<Vec<_>>() {
            self.open.take(&run.offsets);
            self.fail(run, now, rules);
        }
    }

    /// When [`Queue::tick`] has something to do.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        self.open.next_timer().map(|(until, _)| until)
    }

    /// Expires the locks and retry delays that have ended by `now`.
    pub fn tick(&mut self, now: Duration, rules: &Rules) {
        while let Some((_, offsets)) = self.open.next_timer().filter(|(until, _)| *until <= now) {
            for run in self.open.take(&offsets) {
                match run.phase {
                    Phase::Held { .. } => self.fail(run, now, rules),
                    _ => self.open.put(Run { phase: Phase::Ready, ..run }),
                }
            }
        }
    }

    /// The records that wait for the dead-letter topic. The driver stores the current version before it writes
    /// them there. Otherwise the next leader could deliver a record that has a dead letter.
    pub fn dead(&self) -> impl Iterator<Item = DeadRange> {
        self.open.dead().filter_map(|run| match run.phase {
            Phase::Dead(cause) => {
                Some(DeadRange { offsets: run.offsets.clone(), deliveries: run.deliveries, cause })
            }
            _ => None,
        })
    }

    /// Marks dead records as done, once the dead-letter topic has acknowledged them.
    pub fn dead_lettered(&mut self, offsets: &Range<Offset>) {
        for run in self.open.take(offsets) {
            match run.phase {
                Phase::Dead(_) => self.record(run.offsets, Progress::Done),
                _ => self.open.put(run),
            }
        }
    }

    /// Grows with every change that has to be stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Raises the version to force a write although nothing has changed. The write fails if the stored state no longer belongs to
    /// this queue.
    pub fn touch(&mut self) {
        self.version += 1;
    }

    /// Takes the start offset and the progress since the last call. Once they are stored, so is the current version.
    pub fn take_changes(&mut self) -> (Offset, Vec<StateRange>) {
        let start = self.start();
        let mut changes = std::mem::take(&mut self.changes);
        changes.merge(Some(start), &[]);
        (start, changes.ranges())
    }

    /// How many records were discarded after their last delivery since the last call.
    pub fn take_exhausted(&mut self) -> i64 {
        std::mem::take(&mut self.exhausted)
    }

    /// Puts back changes from [`Queue::take_changes`] whose write may have failed, so that the next write repeats them.
    pub fn keep_changes(&mut self, ranges: &[StateRange]) {
        self.changes.merge(None, ranges);
    }

    /// Handles a failed delivery of `run`: schedules a retry after the backoff, or gives the records up after their last
    /// delivery.
    fn fail(&mut self, run: Run, now: Duration, rules: &Rules) {
        if run.deliveries >= rules.deliveries_max {
            return self.give_up(run, Cause::Exhausted, rules);
        }
        let until = now.saturating_add(rules.backoff_after(run.deliveries));
        let hold = (until > now).then(|| rules.hold(0, until));
        let phase = hold.map_or(Phase::Ready, |_| Phase::Waiting { until });
        self.record(run.offsets.clone(), Progress::Failed(run.deliveries, hold));
        self.open.put(Run { phase, ..run });
    }

    /// Stops delivering `run`. Its records wait for the dead-letter topic if the group has one, and are discarded otherwise.
    fn give_up(&mut self, run: Run, cause: Cause, rules: &Rules) {
        if !rules.has_dead_letters {
            if cause == Cause::Exhausted {
                self.exhausted += run.offsets.end - run.offsets.start;
            }
            return self.record(run.offsets, Progress::Done);
        }
        self.record(run.offsets.clone(), Progress::Dead(run.deliveries));
        self.open.put(Run { phase: Phase::Dead(cause), ..run });
    }

    /// Notes progress for the next write. Records that are done unblock the next records with their ordering keys.
    fn record(&mut self, offsets: Range<Offset>, progress: Progress) {
        if progress == Progress::Done {
            self.lines.leave(&offsets).into_iter().for_each(|head| self.unblock(head));
        }
        self.changes.add(offsets, progress);
        self.version += 1;
    }
}

/// Whether delivery number `delivery` is a last retry, which must be the only record of its response. A record that crashes its
/// consumer fails all records of the same response, and only the culprit should be discarded.
fn is_last_retry(delivery: i16, rules: &Rules) -> bool {
    delivery > 1 && delivery >= rules.deliveries_max
}

fn holds(holder: &Holder, run: &Run) -> bool {
    matches!(&run.phase, Phase::Held { by, .. } if by == holder)
}
