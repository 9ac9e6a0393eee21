//! What delayed delivery needs of a partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::AppendOrigin;
use records::{LeaderEpoch, Timestamp};

use super::{AppendedBatches, Partition, PartitionAppendError};

impl Partition {
    /// Whether the log may have records that consumers must not see yet (`delivery.delay`).
    #[must_use]
    #[inline]
    pub fn delays_delivery(&self) -> bool {
        self.delays_delivery.load(Ordering::Acquire)
    }

    /// Applies `delivery.delay`. Once on, it stays on: hidden records would show otherwise.
    pub fn set_delays_delivery(&self, is_on: bool) {
        self.delays_delivery.fetch_or(is_on, Ordering::AcqRel);
    }

    /// The time on this node's clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        Timestamp(self.context.env.clock.wall_ms())
    }

    /// The timestamp for a new record. While the nodes' clocks disagree, it is the latest possible
    /// time, so that the record does not expire early.
    #[must_use]
    pub fn new_record_timestamp(&self) -> Timestamp {
        Timestamp(self.context.env.clock.latest_ms())
    }

    /// Delivers delayed records that are due by appending copies of them, if the leader epoch is
    /// still `epoch`. After that epoch, another leader may have delivered them.
    pub fn append_delayed(
        self: &Arc<Partition>,
        batch: &[u8],
        epoch: LeaderEpoch,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        // With a minimum ISR size of 0, the append succeeds however few replicas are in sync.
        self.append_in_epoch(epoch, 0, |log, epoch| {
            log.append_as_leader(batch, epoch, AppendOrigin::Delay)
        })
    }
}
