//! Leases: locks on single records, each with its own deadline, in the order of their keys.
//!
//! Invariant: a record is leased only if the earlier records with its ordering key are done, or are
//! in the same response.
//!
//! A new lease does not trigger a write, and is stored with the next one. Losing it only repeats a
//! delivery.

use std::time::Duration;

use records::Offset;
use records::delivery::RecordDeliveryState;

use super::{SharePartition, is_acquired_by};
use crate::queue::in_flight::{DeliveryState, InFlightRange};
use crate::queue::key_order::OrderingKeyHash;
use crate::queue::terms::{
    AcknowledgeType, ConsumerId, FetchBudget, Lease, LeaseExtension, NotAcquired, QueueConfig,
    RELEASED_TOKEN,
};

impl SharePartition {
    /// The record that the driver has to lease or skip next, if the log has one there. That is the
    /// first available record, or an earlier one whose ordering key this leader has not read yet.
    #[must_use]
    pub fn next_lease_candidate(&self, config: &QueueConfig) -> Option<Offset> {
        let next = self.next_acquirable_offset(Offset::ZERO, &FetchBudget::strict(1), config)?;
        Some(
            self.key_order
                .unknown_keys
                .first()
                .map_or(next, |unread| next.min(*unread)),
        )
    }

    /// Leases (locks until a deadline) the [`SharePartition::next_lease_candidate`] to a consumer,
    /// and returns its delivery count. `key_hash` is the hash of the record's ordering key.
    ///
    /// `None` if the record has to wait for an earlier one with that key. Also `None` if an earlier
    /// leader leased it: then this only learns its key, which is not stored.
    pub fn lease(
        &mut self,
        key_hash: Option<OrderingKeyHash>,
        lease: &Lease,
        config: &QueueConfig,
    ) -> Option<i16> {
        let offset = self.next_lease_candidate(config)?;
        if let Some(key_hash) = key_hash {
            self.key_order.insert(offset, key_hash);
        }
        if self.key_order.unknown_keys.remove(&offset) {
            return None;
        }

        let offsets = offset..offset.next();
        let failed_deliveries = self
            .in_flight
            .take(&offsets)
            .first()
            .map_or(0, |range| range.delivery_count);
        self.end_offset = self.end_offset.max(offsets.end);

        // Only a first delivery lets the next record with its key into the same response. So a
        // record that keeps failing does not use up the attempts of those behind it.
        let lets_next_follow = |range: &InFlightRange| {
            lease.is_sequential && range.delivery_count == 1 && is_acquired_by(&lease.holder, range)
        };
        if self
            .key_order
            .previous_with_key(offset)
            .is_some_and(|previous| !self.range_at(previous).is_some_and(lets_next_follow))
        {
            self.in_flight.insert(InFlightRange {
                offsets,
                delivery_count: failed_deliveries,
                state: DeliveryState::Blocked,
            });
            return None;
        }

        let state = DeliveryState::Acquired {
            holder: lease.holder.clone(),
            until: lease.until,
        };
        let delivery_count = failed_deliveries.saturating_add(1);
        let range = InFlightRange {
            offsets,
            delivery_count: lease
                .last_attempt
                .stored_delivery_count(delivery_count, config),
            state,
        };
        if lets_next_follow(&range)
            && let Some(next) = self.key_order.next_with_key(offset)
        {
            self.unblock(next);
        }

        // The lease is stored as a failed delivery with a deadline, so the next leader waits for it
        // to end.
        let stored_lease = config.stored_hold(lease.token, lease.until);
        self.unstored_changes.add(
            range.offsets.clone(),
            RecordDeliveryState::Failed(range.delivery_count, Some(stored_lease)),
        );
        self.in_flight.insert(range);
        Some(delivery_count)
    }

    /// Gives a leased record the new deadline `until`. A lease is a consumer's lock on one record,
    /// and `token` identifies it. Fails if the record is not leased under that token.
    ///
    /// Every extension except a renewal increments the token, so that a late renewal cannot undo
    /// it. The call may be repeated, because its response can get lost.
    pub fn extend_lease(
        &mut self,
        (offset, token): (Offset, i64),
        (extension, until): (LeaseExtension, Duration),
        config: &QueueConfig,
    ) -> Result<(), NotAcquired> {
        let next_token = match extension {
            LeaseExtension::Renew => token,
            LeaseExtension::Replace | LeaseExtension::Suspend => token.saturating_add(1),
        };
        let range = self.range_at(offset).ok_or(NotAcquired(offset))?;
        let next_holder = Lease::holder_of(next_token);
        if !is_acquired_by(&Lease::holder_of(token), range) {
            let is_repeated = is_acquired_by(&next_holder, range);
            return if is_repeated {
                Ok(())
            } else {
                Err(NotAcquired(offset))
            };
        }

        let offsets = offset..offset.next();
        let mut deliveries = range.delivery_count;
        // A lease is stored as a failed delivery with its token and deadline.
        self.record_progress(
            offsets.clone(),
            RecordDeliveryState::Failed(deliveries, Some(config.stored_hold(next_token, until))),
        );
        // Take a suspended delivery off the count. The stored count only advances, so this lasts
        // only under this leader.
        if extension == LeaseExtension::Suspend {
            deliveries = (deliveries - 1).max(0);
        }

        self.in_flight.take(&offsets);
        self.in_flight.insert(InFlightRange {
            offsets,
            delivery_count: deliveries,
            state: DeliveryState::Acquired {
                holder: next_holder,
                until,
            },
        });
        Ok(())
    }

    /// Acknowledges a leased record. A lease is a consumer's lock on one record, and `token`
    /// identifies it. If the record is to be delivered again, this also stores that the lease has
    /// ended, and when the retry is due.
    pub fn acknowledge_lease(
        &mut self,
        (offset, token): (Offset, i64),
        ack_type: AcknowledgeType,
        (now, config): (Duration, &QueueConfig),
    ) -> Result<(), NotAcquired> {
        let offsets = offset..offset.next();
        self.acknowledge(
            &Lease::holder_of(token),
            &[(offsets.clone(), ack_type)],
            (now, config),
        )?;

        let (deliveries, until) = match self.range_at(offset) {
            Some(&InFlightRange {
                delivery_count: deliveries,
                state: DeliveryState::Available,
                ..
            }) => (deliveries, now),
            Some(&InFlightRange {
                delivery_count: deliveries,
                state: DeliveryState::Waiting { until },
                ..
            }) => (deliveries, until),
            _ => return Ok(()),
        };
        // Of two stored entries with the same delivery count, the higher token wins.
        // `RELEASED_TOKEN` is the highest, so this replaces the stored lease.
        self.record_progress(
            offsets,
            RecordDeliveryState::Failed(
                deliveries,
                Some(config.stored_hold(RELEASED_TOKEN, until)),
            ),
        );
        Ok(())
    }

    /// The offsets of the records that `holder` has leased, with their delivery counts.
    #[must_use]
    pub fn leased_to(&self, holder: &ConsumerId) -> Vec<(Offset, i16)> {
        let ranges = self
            .in_flight
            .ranges_from(Offset::ZERO)
            .filter(|range| is_acquired_by(holder, range));
        ranges
            .flat_map(|range| {
                (range.offsets.start.0..range.offsets.end.0)
                    .map(|offset| (Offset(offset), range.delivery_count))
            })
            .collect()
    }

    /// Makes the record at `offset` ready, if it was waiting for an earlier record with its
    /// ordering key.
    pub(super) fn unblock(&mut self, offset: Offset) {
        if self
            .range_at(offset)
            .is_some_and(|range| range.state == DeliveryState::Blocked)
        {
            for range in self.in_flight.take(&(offset..offset.next())) {
                self.in_flight.insert(InFlightRange {
                    state: DeliveryState::Available,
                    ..range
                });
            }
        }
    }

    fn range_at(&self, offset: Offset) -> Option<&InFlightRange> {
        self.in_flight
            .ranges_from(offset)
            .next()
            .filter(|range| range.offsets.start <= offset)
    }
}
