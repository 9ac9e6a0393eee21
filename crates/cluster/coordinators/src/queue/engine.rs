//! The queue of one group on one partition.
//!
//! Records from `end` on were never delivered. A record below `end` is either open or done, and
//! only open records take memory. So a record that keeps failing does not limit how far the others
//! get ahead of it.

mod direct;
mod leases;

use std::ops::Range;
use std::time::Duration;

use records::Offset;
use records::delivery::{RecordDeliveryState, StateRange};

use super::in_flight::{DeliveryState, InFlightRange, InFlightRecords};
use super::key_order::KeyOrder;
use super::limits::{HOLD_MAX, OPEN_RECORDS_MAX};
use super::progress::ProgressRanges;
use super::terms::{
    AcknowledgeType, AcknowledgedRange, ConsumerId, DeadLetterCause, DeadRange, Delivery,
    FetchBudget, InFlightCounts, InFlightSnapshot, InFlightState, Lease, NotAcquired, QueueConfig,
    RELEASED_TOKEN,
};

/// Decides which consumer gets which record, and when a record is discarded or dead-lettered.
#[derive(Clone, Debug)]
pub struct SharePartition {
    end_offset: Offset,
    in_flight: InFlightRecords,
    key_order: KeyOrder,
    /// Progress that the driver has not taken yet.
    unstored_changes: ProgressRanges,
    version: u64,
    /// How many records were discarded after their last delivery, without a dead-letter topic,
    /// since the driver last took this count.
    exhausted_count: i64,
}

impl SharePartition {
    /// Rebuilds a share group's delivery state for one partition from its stored start offset and
    /// `ranges`, which are in order. Offsets between the ranges are available. A stored hold is a
    /// lease or a retry delay, and stays in effect.
    #[must_use]
    pub fn restore(
        start_offset: Offset,
        ranges: &[StateRange],
        now: Duration,
        config: &QueueConfig,
    ) -> SharePartition {
        let mut in_flight = InFlightRecords::default();
        let mut key_order = KeyOrder::default();
        let mut end_offset = start_offset;
        for range in ranges {
            let offsets = range.offsets.start.max(end_offset)..range.offsets.end;
            in_flight.insert(InFlightRange {
                offsets: end_offset..offsets.start,
                delivery_count: 0,
                state: DeliveryState::Available,
            });
            end_offset = end_offset.max(offsets.end);
            let (deliveries, phase) = match range.progress {
                RecordDeliveryState::Done => continue,
                // Keep the holds only up to the limit on in-flight records, because each leased
                // record takes memory.
                RecordDeliveryState::Failed(count, Some(hold))
                    if offsets.end - offsets.start
                        <= OPEN_RECORDS_MAX - in_flight.acquired_count() =>
                {
                    // The clock that set the deadline may have been wrong, so limit the wait.
                    let until = config.deadline_of(hold).min(now.saturating_add(HOLD_MAX));
                    if hold.token == RELEASED_TOKEN && until <= now {
                        (count, DeliveryState::Available)
                    // These tokens mark a retry delay, and any other token a consumer's lease.
                    } else if [0, RELEASED_TOKEN].contains(&hold.token) {
                        (count, DeliveryState::Waiting { until })
                    } else {
                        // Ordering keys are not stored, so they have to be read from the log again.
                        key_order
                            .unknown_keys
                            .extend((offsets.start.0..offsets.end.0).map(Offset));
                        (
                            count,
                            DeliveryState::Acquired {
                                holder: Lease::holder_of(hold.token),
                                until,
                            },
                        )
                    }
                }
                RecordDeliveryState::Failed(count, _) => (count, DeliveryState::Available),
                // The stored state does not have the cause, so infer it from the delivery count.
                RecordDeliveryState::Dead(count) if count < config.deliveries_max => {
                    (count, DeliveryState::Dead(DeadLetterCause::Rejected))
                }
                RecordDeliveryState::Dead(count) => {
                    (count, DeliveryState::Dead(DeadLetterCause::Exhausted))
                }
            };
            in_flight.insert(InFlightRange {
                offsets,
                delivery_count: deliveries,
                state: phase,
            });
        }

        let unstored_changes = ProgressRanges::default();
        SharePartition {
            end_offset,
            in_flight,
            key_order,
            unstored_changes,
            version: 0,
            exhausted_count: 0,
        }
    }

    /// Every record below this offset is done.
    #[must_use]
    pub fn start_offset(&self) -> Offset {
        self.in_flight
            .ranges_from(Offset::ZERO)
            .next()
            .map_or(self.end_offset, |run| run.offsets.start)
    }

    /// No record from this offset on was delivered.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// The offsets that are not done, in order.
    pub fn unfinished_ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        let open = self
            .in_flight
            .ranges_from(Offset::ZERO)
            .map(|run| run.offsets.clone());
        open.chain([self.end_offset..Offset::MAX])
    }

    /// Counts the records from `from` to [`SharePartition::end_offset`] that are not done, by their
    /// delivery state. Those that wait for the dead-letter topic are left out.
    #[must_use]
    pub fn count_in_flight(&self, from: Offset) -> InFlightCounts {
        let mut counts = InFlightCounts::default();
        for run in self.in_flight.ranges_from(from) {
            let count = match run.state {
                DeliveryState::Available | DeliveryState::Blocked => &mut counts.ready,
                DeliveryState::Acquired { .. } => &mut counts.acquired,
                DeliveryState::Waiting { .. } => &mut counts.waiting,
                DeliveryState::Dead(_) => continue,
            };
            *count += run.offsets.end - run.offsets.start.max(from);
        }
        counts
    }

    /// Describes the unfinished records at or after `from` for an operator, as at most `ranges_max`
    /// ranges of records in the same delivery state.
    #[must_use]
    pub fn describe_in_flight(&self, from: Offset, ranges_max: usize) -> InFlightSnapshot {
        let ranges = self
            .in_flight
            .ranges_from(from)
            .take(ranges_max)
            .map(|range| {
                let state = match &range.state {
                    DeliveryState::Available => InFlightState::Ready,
                    DeliveryState::Blocked => InFlightState::Blocked,
                    DeliveryState::Acquired {
                        holder: acquirer, ..
                    } => InFlightState::Held(acquirer.clone()),
                    DeliveryState::Waiting { .. } => InFlightState::Retrying,
                    DeliveryState::Dead(_) => InFlightState::Dead,
                };
                (range.offsets.clone(), range.delivery_count, state)
            });
        InFlightSnapshot {
            end: self.end_offset,
            in_flight: ranges.collect(),
        }
    }

    /// The first offset at or after `from` that a fetch within `budget` can acquire, if the log has
    /// a record there.
    #[must_use]
    pub fn next_acquirable_offset(
        &self,
        from: Offset,
        budget: &FetchBudget,
        config: &QueueConfig,
    ) -> Option<Offset> {
        if budget.remaining <= 0 {
            return None;
        }
        let delivery = self.next_delivery(from, budget, config)?;
        Some(delivery.offsets.start)
    }

    /// The first records at or after `from` that one fetch can acquire together: a range that is
    /// available for redelivery, or else new records. `None` if the limits on in-flight records
    /// allow none.
    ///
    /// A strict `budget` limits the records exactly. Otherwise the response may take the rest of
    /// its last batch.
    fn next_delivery(
        &self,
        from: Offset,
        budget: &FetchBudget,
        config: &QueueConfig,
    ) -> Option<Delivery> {
        // A record's last retry must be alone in its response, so that its failure does not count
        // against other records. So it only fits while the response is empty.
        let fits = |range: &&InFlightRange| {
            budget.is_unused || !is_last_retry(range.delivery_count.saturating_add(1), config)
        };
        let (first_offset, mut len, delivery_count) =
            match self.in_flight.available_from(from).find(fits) {
                Some(range) => {
                    let first_offset = range.offsets.start.max(from);
                    (
                        first_offset,
                        range.offsets.end - first_offset,
                        range.delivery_count.saturating_add(1),
                    )
                }
                None if from <= self.end_offset => (
                    self.end_offset,
                    OPEN_RECORDS_MAX - self.in_flight.count(),
                    1,
                ),
                None => return None,
            };
        if is_last_retry(delivery_count, config) {
            len = 1;
        }
        if budget.is_strict {
            len = len.min(budget.remaining);
        }

        let len = len.min(config.acquired_max - self.in_flight.acquired_count());
        (len > 0).then(|| Delivery {
            offsets: first_offset..first_offset + len,
            count: delivery_count,
        })
    }

    /// Acquires for the consumer `holder` the available records of one `batch`, within the fetch's
    /// `budget`, and adds them to `deliveries`. Returns whether it acquired any.
    pub fn acquire(
        &mut self,
        holder: &ConsumerId,
        batch: Range<Offset>,
        budget: &mut FetchBudget,
        deliveries: &mut Vec<Delivery>,
        (now, config): (Duration, &QueueConfig),
    ) -> bool {
        let remaining_before = budget.remaining;
        while remaining_before > 0
            && let Some(Delivery {
                offsets,
                count: delivery_count,
            }) = self.next_delivery(batch.start, budget, config)
            && offsets.start < batch.end
        {
            let offsets = offsets.start..offsets.end.min(batch.end);
            let state = DeliveryState::Acquired {
                holder: holder.clone(),
                until: now.saturating_add(config.lock_duration),
            };
            self.in_flight.take(&offsets);
            // The stored count stays below the limit if this consumer may not cause dead letters.
            let stored_count = budget
                .last_attempt
                .stored_delivery_count(delivery_count, config);
            self.in_flight.insert(InFlightRange {
                offsets: offsets.clone(),
                delivery_count: stored_count,
                state,
            });
            self.end_offset = self.end_offset.max(offsets.end);
            budget.remaining = (budget.remaining - (offsets.end - offsets.start)).max(0);
            budget.is_unused = false;

            match deliveries.last_mut() {
                Some(last) if last.offsets.end == offsets.start && last.count == delivery_count => {
                    last.offsets.end = offsets.end;
                }
                _ => deliveries.push(Delivery {
                    offsets,
                    count: delivery_count,
                }),
            }

            // A record's last retry must be alone in its response.
            if is_last_retry(delivery_count, config) {
                budget.remaining = 0;
                break;
            }
        }
        budget.remaining < remaining_before
    }

    /// Marks offsets as done because the log has nothing to deliver at them. Records that a
    /// consumer has acquired stay with it. Returns how many offsets became done.
    pub fn skip(&mut self, offsets: Range<Offset>) -> i64 {
        // These records will not be delivered, so their ordering keys need not be read any more.
        self.key_order.forget_unknown_keys(&offsets);
        let mut skipped = 0;
        while !offsets.is_empty() {
            let Some(available) = self.in_flight.available_from(offsets.start).next() else {
                break;
            };
            let overlap =
                available.offsets.start.max(offsets.start)..available.offsets.end.min(offsets.end);
            if overlap.is_empty() {
                break;
            }
            self.in_flight.take(&overlap);
            skipped += overlap.end - overlap.start;
            self.record_progress(overlap, RecordDeliveryState::Done);
        }

        // Skip the records that were never delivered too, if the range continues where the
        // delivered ones end.
        if offsets.contains(&self.end_offset) {
            skipped += offsets.end - self.end_offset;
            self.record_progress(self.end_offset..offsets.end, RecordDeliveryState::Done);
            self.end_offset = offsets.end;
        }
        skipped
    }

    /// Applies a consumer's acknowledgements: all of them, or none if one names a record that
    /// `holder` has not acquired. They have to be in the order of their offsets.
    pub fn acknowledge(
        &mut self,
        holder: &ConsumerId,
        acknowledgements: &[AcknowledgedRange],
        (now, config): (Duration, &QueueConfig),
    ) -> Result<(), NotAcquired> {
        let mut checked_end = Offset::ZERO;
        for (offsets, _) in acknowledgements {
            if offsets.start < checked_end || offsets.is_empty() {
                return Err(NotAcquired(offsets.start));
            }
            let mut offset = offsets.start;
            let mut ranges = self.in_flight.ranges_from(offsets.start);
            while offset < offsets.end {
                let range = ranges
                    .next()
                    .filter(|range| range.offsets.start <= offset && is_acquired_by(holder, range));
                offset = range.ok_or(NotAcquired(offset))?.offsets.end;
            }
            checked_end = offsets.end;
        }

        for (offsets, ack_type) in acknowledgements {
            for range in self.in_flight.take(offsets) {
                match ack_type {
                    AcknowledgeType::Accept => {
                        self.record_progress(range.offsets, RecordDeliveryState::Done);
                    }
                    AcknowledgeType::Release => self.fail_delivery(range, now, config),
                    AcknowledgeType::Reject => {
                        self.give_up(range, DeadLetterCause::Rejected, config);
                    }
                    AcknowledgeType::Renew => {
                        let until = now.saturating_add(config.lock_duration);
                        self.in_flight.insert(InFlightRange {
                            state: DeliveryState::Acquired {
                                holder: holder.clone(),
                                until,
                            },
                            ..range
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Releases the records of a consumer that has gone.
    pub fn release_all(&mut self, holder: &ConsumerId, now: Duration, config: &QueueConfig) {
        let acquired = self
            .in_flight
            .ranges_from(Offset::ZERO)
            .filter(|range| is_acquired_by(holder, range));
        for range in acquired.cloned().collect::<Vec<_>>() {
            self.in_flight.take(&range.offsets);
            self.fail_delivery(range, now, config);
        }
    }

    /// When [`SharePartition::tick`] has something to do.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        self.in_flight.next_timer().map(|(until, _)| until)
    }

    /// Expires the acquisition locks and retry delays that have ended by `now`. An expired lock
    /// counts as a failed delivery.
    pub fn tick(&mut self, now: Duration, config: &QueueConfig) {
        while let Some((_, offsets)) = self
            .in_flight
            .next_timer()
            .filter(|(until, _)| *until <= now)
        {
            for range in self.in_flight.take(&offsets) {
                match range.state {
                    DeliveryState::Acquired { .. } => self.fail_delivery(range, now, config),
                    // The other records with a timer have waited for a retry.
                    _ => self.in_flight.insert(InFlightRange {
                        state: DeliveryState::Available,
                        ..range
                    }),
                }
            }
        }
    }

    /// The records that wait for the dead-letter topic. The driver stores the current version
    /// before it writes them there. Otherwise the next leader could deliver a record that has a
    /// dead letter.
    pub fn dead_ranges(&self) -> impl Iterator<Item = DeadRange> {
        self.in_flight.dead().filter_map(|range| match range.state {
            DeliveryState::Dead(cause) => Some(DeadRange {
                offsets: range.offsets.clone(),
                deliveries: range.delivery_count,
                cause,
            }),
            _ => None,
        })
    }

    /// Marks the records that waited for the dead-letter topic as done, once that topic has
    /// acknowledged them. Other records among `offsets` do not change.
    pub fn mark_dead_lettered(&mut self, offsets: &Range<Offset>) {
        for range in self.in_flight.take(offsets) {
            match range.state {
                DeliveryState::Dead(_) => {
                    self.record_progress(range.offsets, RecordDeliveryState::Done);
                }
                _ => self.in_flight.insert(range),
            }
        }
    }

    /// Grows with every change that has to be stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Raises the version to force a write although nothing has changed. The write fails if the
    /// stored state no longer belongs to this queue.
    pub fn force_write(&mut self) {
        self.version += 1;
    }

    /// Takes the start offset and the progress since the last call. Once they are stored, so is the
    /// current version.
    pub fn take_changes(&mut self) -> (Offset, Vec<StateRange>) {
        let start = self.start_offset();
        let mut changes = std::mem::take(&mut self.unstored_changes);
        changes.merge(Some(start), &[]);
        (start, changes.ranges())
    }

    /// How many records were discarded after their last delivery since the last call.
    pub fn take_exhausted_count(&mut self) -> i64 {
        std::mem::take(&mut self.exhausted_count)
    }

    /// Puts back changes from [`SharePartition::take_changes`] whose write may have failed, so that
    /// the next write repeats them.
    pub fn restore_changes(&mut self, ranges: &[StateRange]) {
        self.unstored_changes.merge(None, ranges);
    }

    /// Handles a failed delivery of the records in `range`: schedules a retry after the backoff, or
    /// gives the records up after their last delivery.
    fn fail_delivery(&mut self, range: InFlightRange, now: Duration, config: &QueueConfig) {
        if range.delivery_count >= config.deliveries_max {
            return self.give_up(range, DeadLetterCause::Exhausted, config);
        }
        let retry_at = now.saturating_add(config.backoff_after(range.delivery_count));
        // The token 0 marks a retry delay rather than a consumer's lease.
        let stored_delay = (retry_at > now).then(|| config.stored_hold(0, retry_at));
        let state = stored_delay.map_or(DeliveryState::Available, |_| DeliveryState::Waiting {
            until: retry_at,
        });
        self.record_progress(
            range.offsets.clone(),
            RecordDeliveryState::Failed(range.delivery_count, stored_delay),
        );
        self.in_flight.insert(InFlightRange { state, ..range });
    }

    /// Stops delivering the records in `range`. They wait for the dead-letter topic if the group
    /// has one, and are discarded otherwise.
    fn give_up(&mut self, range: InFlightRange, cause: DeadLetterCause, config: &QueueConfig) {
        if !config.has_dead_letter_topic {
            if cause == DeadLetterCause::Exhausted {
                self.exhausted_count += range.offsets.end - range.offsets.start;
            }
            return self.record_progress(range.offsets, RecordDeliveryState::Done);
        }
        self.record_progress(
            range.offsets.clone(),
            RecordDeliveryState::Dead(range.delivery_count),
        );
        self.in_flight.insert(InFlightRange {
            state: DeliveryState::Dead(cause),
            ..range
        });
    }

    /// Records progress for the next write. Records that are done unblock the next records with
    /// their ordering keys.
    fn record_progress(&mut self, offsets: Range<Offset>, progress: RecordDeliveryState) {
        if progress == RecordDeliveryState::Done {
            self.key_order
                .remove_range(&offsets)
                .into_iter()
                .for_each(|head| self.unblock(head));
        }
        self.unstored_changes.add(offsets, progress);
        self.version += 1;
    }
}

/// Whether delivery number `delivery` is a last retry, which must be the only record of its
/// response. A record that crashes its consumer fails all records of the same response, and only
/// the culprit should be discarded.
fn is_last_retry(delivery: i16, config: &QueueConfig) -> bool {
    delivery > 1 && delivery >= config.deliveries_max
}

fn is_acquired_by(holder: &ConsumerId, range: &InFlightRange) -> bool {
    matches!(&range.state, DeliveryState::Acquired { holder: acquirer, .. } if acquirer == holder)
}
