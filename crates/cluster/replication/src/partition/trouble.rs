//! Damage and disks that cannot write: which reads are checked, and what the replica reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use metadata::Led;
use records::Offset;

use super::Partition;

impl Partition {
    /// Whether a read from `offset` has to be checked. A leader has checked the records of the last second on their way
    /// in. Without another replica, nothing could be repaired.
    #[must_use]
    pub fn is_read_checked(&self, offset: Offset) -> bool {
        self.replica_count() > 1
            && offset.0 < self.fresh_from.load(Ordering::Relaxed)
            && self.replicator.checks_reads.load(Ordering::Relaxed)
    }

    /// Reports that the log seems to be damaged. Returns whether a reader should wait for a repair.
    pub fn report_damage(self: &Arc<Partition>) -> bool {
        let is_replicated = self.replica_count() > 1;
        if is_replicated {
            self.replicator.note_damaged(self);
        }
        is_replicated && !self.is_beyond_repair.load(Ordering::Relaxed)
    }

    /// Sets whether no other replica has what is damaged here, so that readers get an error.
    pub fn set_beyond_repair(&self, is_beyond: bool) {
        self.is_beyond_repair.store(is_beyond, Ordering::Relaxed);
    }

    /// Reports that this follower cannot store records, so that its leader need not wait for it.
    pub(super) fn report_stuck(&self) {
        let (topic, partition) = (self.id.topic_id, self.id.index);
        self.replicator.note_stuck(Led { topic, partition, leader_epoch: self.leader_epoch().0 });
    }
}
