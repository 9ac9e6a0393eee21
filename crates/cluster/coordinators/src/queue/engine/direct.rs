//! Operations for a driver that decides by itself which consumer gets a record, and which record is discarded.
//!
//! Locks never expire here, and there is no limit on the number of deliveries.

use std::ops::Range;
use std::time::Duration;

use records::Offset;
use records::delivery::Progress;

use super::super::limits::DIRECT_RECORDS_MAX;
use super::super::open::{Phase, Run};
use super::super::terms::Holder;
use super::{Queue, holds};

impl Queue {
    /// The first record at or after `from` that nobody has and that is not done, with its deliveries so far. The log may
    /// not have it yet.
    #[must_use]
    pub fn head(&self, from: Offset) -> (Offset, i16) {
        let ready = self.open.ready_since(from).next();
        ready.map_or((self.end.max(from), 0), |run| (run.offsets.start.max(from), run.deliveries))
    }

    /// Whether the record at `offset` can become open without exceeding the limit on open records.
    #[must_use]
    pub fn reaches(&self, offset: Offset) -> bool {
        offset < self.end || offset - self.end < DIRECT_RECORDS_MAX - self.open.count()
    }

    /// Opens all records below `end` that were never delivered. Returns false, and changes nothing, if that would exceed the
    /// limit on open records.
    pub fn open_until(&mut self, end: Offset) -> bool {
        let reaches = self.reaches(end - 1);
        if reaches && end > self.end {
            self.open.put(Run { offsets: self.end..end, deliveries: 0, phase: Phase::Ready });
            self.end = end;
        }
        reaches
    }

    /// Gives a record to a holder, and counts the delivery. Returns false if it is not free.
    pub fn hold(&mut self, offset: Offset, holder: &Holder) -> bool {
        let offsets = offset..offset.next();
        let (head, deliveries) = self.head(offset);
        if head != offset || !self.reaches(offset) {
            return false;
        }

        if offset < self.end {
            self.open.take(&offsets);
        } else {
            self.open_until(offset);
            self.end = offsets.end;
        }

        let phase = Phase::Held { by: holder.clone(), until: Duration::MAX };
        self.open.put(Run { offsets, deliveries: deliveries.saturating_add(1), phase });
        true
    }

    /// Whether a holder has a record.
    #[must_use]
    pub fn is_held_by(&self, offset: Offset, holder: &Holder) -> bool {
        self.open
            .since(offset)
            .next()
            .is_some_and(|run| run.offsets.start <= offset && holds(holder, run))
    }

    /// Marks records as done, even if another holder has them.
    pub fn finish(&mut self, offsets: Range<Offset>) {
        if !self.open_until(offsets.end) {
            return;
        }
        for run in self.open.take(&offsets) {
            self.record(run.offsets, Progress::Done);
        }
    }

    /// Makes the records among `offsets` that `holder` has acquired available again. With `counts_as_delivery`, their last delivery is
    /// stored as failed. Otherwise it is taken off their delivery count.
    pub fn put_back(&mut self, holder: &Holder, offsets: Range<Offset>, counts_as_delivery: bool) {
        // A run is a range of consecutive records in the same state.
        let held = self.open.since(offsets.start).take_while(|run| run.offsets.start < offsets.end);
        let held = held
            .filter(|run| holds(holder, run))
            .map(|run| run.offsets.start.max(offsets.start)..run.offsets.end.min(offsets.end));
        for offsets in held.collect::<Vec<_>>() {
            for run in self.open.take(&offsets) {
                let deliveries = if counts_as_delivery {
                    self.record(run.offsets.clone(), Progress::Failed(run.deliveries, None));
                    run.deliveries
                } else {
                    run.deliveries - 1
                };
                self.open.put(Run { phase: Phase::Ready, deliveries, ..run });
            }
        }
    }

    /// How many records below [`Queue::end`] wait for a consumer, and how many are held.
    #[must_use]
    pub fn open_counts(&self) -> (i64, i64) {
        (self.open.count() - self.open.held(), self.open.held())
    }
}
