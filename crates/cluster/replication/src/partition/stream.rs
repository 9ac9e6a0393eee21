//! The partition of a stream, whose owner decides what is appended and what readers get.
//!
//! The owner exists only at the leader, once it has read the log. Until then, the partition takes
//! no records and shows none to consumers.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use log::{AppendError, AppendInfo, AppendOptions, AppendOrigin, Log, OffsetSet};
use records::{LeaderEpoch, Offset};

use super::{AppendedBatches, Partition, PartitionAppendError};

/// Keeps the index of a stream, and enforces its limits.
pub trait StreamOwner: Send + Sync {
    /// Decides about the batches of another protocol, and calls `write` to append them.
    fn append(
        &self,
        batches: &[u8],
        write: &dyn Fn() -> Result<AppendedBatches, PartitionAppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError>;

    /// Those of some committed offsets that are no messages any more. `None` if the owner has
    /// ended.
    fn removed_among(&self, offsets: Range<Offset>) -> Option<OffsetSet>;
}

/// An owner, and the leader epoch in which it has read the log.
pub(super) type AttachedOwner = (LeaderEpoch, Weak<dyn StreamOwner>);

impl Partition {
    /// Whether its topic holds a stream.
    #[must_use]
    #[inline]
    pub fn is_stream(&self) -> bool {
        self.is_stream.load(Ordering::Acquire)
    }

    /// Marks it as the partition of a stream, before it serves.
    pub fn mark_as_stream(&self) {
        self.is_stream.store(true, Ordering::Release);
    }

    /// Lets `owner` decide until the leader epoch `epoch` ends.
    pub fn set_stream_owner(&self, epoch: LeaderEpoch, owner: Weak<dyn StreamOwner>) {
        *self.stream_owner.lock() = Some(Box::new((epoch, owner)));
    }

    /// The owner of the stream in the current leader epoch, with that epoch.
    #[must_use]
    pub fn stream_owner(&self) -> Option<(LeaderEpoch, Arc<dyn StreamOwner>)> {
        let attached = self.stream_owner.lock();
        let (epoch, owner) = attached.as_deref()?;
        (*epoch == self.leader_epoch()).then_some((*epoch, owner.upgrade()?))
    }

    /// Appends a batch for the stream's owner in `epoch`, if the log still ends at `expected_end`.
    pub fn append_for_stream_owner(
        self: &Arc<Partition>,
        batch: &[u8],
        epoch: LeaderEpoch,
        expected_end: Offset,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        let options = AppendOptions {
            expected_end: Some(expected_end),
            ..AppendOptions::default()
        };
        self.append_in_epoch(epoch, self.min_in_sync(), |log, epoch| {
            log.append_from_client(batch, epoch, AppendOrigin::Client, options)
        })
    }

    /// Runs `write`, which appends `batches`, through the stream's owner.
    #[cold]
    pub(super) fn append_through_owner(
        self: &Arc<Partition>,
        batches: &[u8],
        min_isr_size: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        let (epoch, owner) = self.stream_owner().ok_or(PartitionAppendError::NotLeader)?;
        owner.append(batches, &|| {
            self.append_in_epoch(epoch, min_isr_size, &write)
        })
    }
}
