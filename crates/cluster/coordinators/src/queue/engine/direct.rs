//! Operations for a driver that decides by itself which consumer gets a record, and which record is
//! discarded.
//!
//! Locks never expire here, and there is no limit on the number of deliveries.

use std::ops::Range;
use std::time::Duration;

use records::Offset;
use records::delivery::RecordDeliveryState;

use super::super::in_flight::{DeliveryState, InFlightRange};
use super::super::limits::DIRECT_RECORDS_MAX;
use super::super::terms::ConsumerId;
use super::{SharePartition, is_acquired_by};

impl SharePartition {
    /// The first record at or after `from` that no consumer has acquired and that is not done, with
    /// its delivery count. If no in-flight record is available, it is one that was never delivered,
    /// which the log may not have yet.
    #[must_use]
    pub fn first_available(&self, from: Offset) -> (Offset, i16) {
        let ready = self.in_flight.available_from(from).next();
        ready.map_or((self.end_offset.max(from), 0), |run| {
            (run.offsets.start.max(from), run.delivery_count)
        })
    }

    /// Whether the record at `offset` can become in-flight without exceeding the limit on in-flight
    /// records.
    #[must_use]
    pub fn can_track(&self, offset: Offset) -> bool {
        offset < self.end_offset
            || offset - self.end_offset < DIRECT_RECORDS_MAX - self.in_flight.count()
    }

    /// Starts to track all records below `end` that were never delivered, as available ones.
    /// Returns false, and changes nothing, if that would exceed the limit on in-flight records.
    pub fn track_until(&mut self, end: Offset) -> bool {
        let is_within_limit = self.can_track(end - 1);
        if is_within_limit && end > self.end_offset {
            self.in_flight.insert(InFlightRange {
                offsets: self.end_offset..end,
                delivery_count: 0,
                state: DeliveryState::Available,
            });
            self.end_offset = end;
        }
        is_within_limit
    }

    /// Acquires the record at `offset` for the consumer `holder` with a lock that never expires,
    /// and counts the delivery. Returns false if the record is not available, or would exceed the
    /// limit on in-flight records.
    pub fn acquire_record(&mut self, offset: Offset, holder: &ConsumerId) -> bool {
        let offsets = offset..offset.next();
        let (first_available, deliveries) = self.first_available(offset);
        if first_available != offset || !self.can_track(offset) {
            return false;
        }

        if offset < self.end_offset {
            self.in_flight.take(&offsets);
        } else {
            // The records that this skips become available.
            self.track_until(offset);
            self.end_offset = offsets.end;
        }

        let state = DeliveryState::Acquired {
            holder: holder.clone(),
            until: Duration::MAX,
        };
        self.in_flight.insert(InFlightRange {
            offsets,
            delivery_count: deliveries.saturating_add(1),
            state,
        });
        true
    }

    /// Whether the consumer `holder` has acquired the record at `offset`.
    #[must_use]
    pub fn is_held_by(&self, offset: Offset, holder: &ConsumerId) -> bool {
        self.in_flight
            .ranges_from(offset)
            .next()
            .is_some_and(|range| range.offsets.start <= offset && is_acquired_by(holder, range))
    }

    /// Marks records as done, even if another consumer has acquired them. Does nothing if they are
    /// beyond the limit on in-flight records.
    pub fn mark_done(&mut self, offsets: Range<Offset>) {
        if !self.track_until(offsets.end) {
            return;
        }
        for range in self.in_flight.take(&offsets) {
            self.record_progress(range.offsets, RecordDeliveryState::Done);
        }
    }

    /// Makes the records among `offsets` that `holder` has acquired available again. With
    /// `counts_as_delivery`, their last delivery is stored as failed. Otherwise it is taken off
    /// their delivery count.
    pub fn release_records(
        &mut self,
        holder: &ConsumerId,
        offsets: Range<Offset>,
        counts_as_delivery: bool,
    ) {
        let acquired = self
            .in_flight
            .ranges_from(offsets.start)
            .take_while(|range| range.offsets.start < offsets.end);
        let acquired = acquired
            .filter(|range| is_acquired_by(holder, range))
            .map(|range| {
                range.offsets.start.max(offsets.start)..range.offsets.end.min(offsets.end)
            });
        for offsets in acquired.collect::<Vec<_>>() {
            for range in self.in_flight.take(&offsets) {
                let deliveries = if counts_as_delivery {
                    self.record_progress(
                        range.offsets.clone(),
                        RecordDeliveryState::Failed(range.delivery_count, None),
                    );
                    range.delivery_count
                } else {
                    range.delivery_count - 1
                };
                self.in_flight.insert(InFlightRange {
                    state: DeliveryState::Available,
                    delivery_count: deliveries,
                    ..range
                });
            }
        }
    }

    /// How many records below [`SharePartition::end_offset`] wait for a consumer, and how many are
    /// held.
    #[must_use]
    pub fn in_flight_counts(&self) -> (i64, i64) {
        (
            self.in_flight.count() - self.in_flight.acquired_count(),
            self.in_flight.acquired_count(),
        )
    }
}
