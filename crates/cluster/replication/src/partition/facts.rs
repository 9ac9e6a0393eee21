//! What others ask about a replica: how many there are, how far this one is, and what became of records that
//! only the leader has to store. A backup can pause the acknowledgements.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::{LeaderEpoch, Offset};

use super::{Partition, Storage, Unacknowledged};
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
    pub fn lacks_replicas(&self) -> bool {
        let needed = self.min_in_sync();
        needed > 1 && (1..needed).contains(&self.in_sync_count())
    }

    /// How many replicas are in sync; 0 if this node does not lead the partition.
    #[must_use]
    pub fn in_sync_count(&self) -> usize {
        match self.state.lock().replica.role() {
            Role::Leader(leader) => leader.in_sync(),
            Role::Follower(_) | Role::None => 0,
        }
    }

    /// This replica has everything below this offset, on stable storage unless the topic is relaxed.
    #[must_use]
    pub fn own_end(&self) -> Offset {
        self.ends().map_or(Offset::ZERO, |ends| ends.held)
    }

    /// Pauses or resumes the high watermark and all acknowledgements.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::SeqCst);
        self.change(|replica| replica.set_paused(is_paused));
        if !is_paused {
            self.own_waiters.wake_all();
        }
    }

    /// Like [`Partition::outcome`], for records that are acknowledged once the leader holds them (acks=1).
    #[must_use]
    pub fn outcome_here(
        &self,
        offset: Offset,
        epoch: LeaderEpoch,
    ) -> Option<Result<(), Unacknowledged>> {
        // In this order, as in `outcome`: the epoch changes before the log is truncated.
        let held = self.own_end();
        let current = self.leader_epoch();
        match machine::is_committed(offset, epoch, held, current) {
            Some(true) if !self.is_paused.load(Ordering::SeqCst) => Some(Ok(())),
            _ => self.outcome(offset, epoch),
        }
    }

    /// The tasks that wait for [`Partition::own_end`]. They are woken whenever it moves.
    #[must_use]
    pub fn own_waiters(&self) -> &Waiters {
        &self.own_waiters
    }
}
