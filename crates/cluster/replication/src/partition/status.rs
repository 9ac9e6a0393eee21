//! The state of a replica that others read: the number of replicas, the end of the stored records,
//! and the acknowledgements for acks=1. A backup can pause the acknowledgements.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::{LeaderEpoch, Offset};

use super::{AckError, Partition, Storage};
use crate::machine::{self, Role};
use crate::waiters::Waiters;

impl Partition {
    /// The log directory.
    #[must_use]
    pub fn storage(&self) -> &Arc<Storage> {
        &self.storage
    }

    /// How many replicas the partition has.
    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.replica_count.load(Ordering::Relaxed)
    }

    /// `min.insync.replicas`, as set by [`Partition::set_min_in_sync`].
    #[must_use]
    pub fn min_in_sync(&self) -> usize {
        self.min_in_sync.load(Ordering::Relaxed)
    }

    /// Whether this node leads the partition, but fewer replicas are in sync than acks=all needs.
    #[must_use]
    pub fn is_under_min_isr(&self) -> bool {
        let min_in_sync = self.min_in_sync();
        min_in_sync > 1 && (1..min_in_sync).contains(&self.in_sync_count())
    }

    /// How many replicas are in sync; 0 if this node does not lead the partition.
    #[must_use]
    pub fn in_sync_count(&self) -> usize {
        match self.state.lock().replica.role() {
            Role::Leader(leader) => leader.isr_size(),
            Role::Follower(_) | Role::None => 0,
        }
    }

    /// This replica has stored all records below this offset: on stable storage, unless the topic
    /// has `durability=relaxed`.
    #[must_use]
    pub fn stored_end(&self) -> Offset {
        self.log_ends().map_or(Offset::ZERO, |ends| ends.stored_end)
    }

    /// Pauses or resumes the high watermark and all acknowledgements, as a backup does.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::SeqCst);
        self.apply_event(|replica| replica.set_paused(is_paused));
        // Producers with acks=1 do not wait for the high watermark, so nothing else wakes them.
        if !is_paused {
            self.leader_ack_waiters.wake_all();
        }
    }

    /// For acks=1: whether the leader has stored the records that were appended in `epoch` and end
    /// at `end_offset`, or why they will never be acknowledged. `None` if that is not decided yet.
    /// While a backup has paused acknowledgements, only committed records count.
    #[must_use]
    pub fn leader_ack_outcome(
        &self,
        end_offset: Offset,
        epoch: LeaderEpoch,
    ) -> Option<Result<(), AckError>> {
        // The epoch is read last, because it changes before the log is truncated.
        let stored_end = self.stored_end();
        let current_epoch = self.leader_epoch();
        match machine::is_committed(end_offset, epoch, stored_end, current_epoch) {
            Some(true) if !self.is_paused.load(Ordering::SeqCst) => Some(Ok(())),
            _ => self.ack_outcome(end_offset, epoch),
        }
    }

    /// The tasks that wait for [`Partition::stored_end`]. They are woken whenever it moves.
    #[must_use]
    pub fn leader_ack_waiters(&self) -> &Waiters {
        &self.leader_ack_waiters
    }
}
