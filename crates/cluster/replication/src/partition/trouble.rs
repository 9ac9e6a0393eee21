//! Damage and disks that cannot write: what the replica reports, and whether readers wait.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{Damage, ReadError};
use metadata::PartitionAtEpoch;
use records::Offset;

use super::Partition;

impl Partition {
    /// Reports that the log seems to be damaged. Returns whether a reader should wait for a repair.
    pub fn report_damage(self: &Arc<Partition>) -> bool {
        let is_replicated = self.replica_count() > 1;
        if is_replicated {
            self.context.note_damaged(self);
        }
        is_replicated && self.beyond_repair.load(Ordering::Relaxed) != self.damage_digest()
    }

    /// Reports the error of a read. Returns whether the reader should wait for a repair. It always does for damage that nobody has examined.
    pub fn awaits_repair(self: &Arc<Partition>, error: &ReadError) -> bool {
        let is_new = !matches!(error, ReadError::Quarantined { .. });
        error.is_damage()
            && (self.report_damage()
                || (is_new && self.replica_count() > 1 && self.fenced().is_none()))
    }

    /// Whether the records of a damaged range have no good copy on any replica. A reader may then pass over them.
    #[must_use]
    pub fn is_lost(&self, damage: &Damage) -> bool {
        self.replica_count() == 1
            || self
                .context
                .lost
                .lock()
                .get(&self.id)
                .is_some_and(|it| it.contains(&(damage.first..damage.end)))
    }

    /// Sets the ranges of offsets that this replica has lost.
    pub fn set_lost(&self, ranges: Vec<Range<Offset>>) {
        let mut lost = self.context.lost.lock();
        if ranges.is_empty() {
            lost.remove(&self.id);
        } else {
            lost.insert(self.id.clone(), ranges);
        }
    }

    /// A hash of the offset ranges that are quarantined now. It is never 0.
    #[must_use]
    pub fn damage_digest(&self) -> u32 {
        let ranges = self.open_log().map(|it| it.damages()).unwrap_or_default();
        let ends = ranges.iter().flat_map(|it| [it.first.0, it.end.0]);
        client::murmur2(&Vec::from_iter(ends.flat_map(i64::to_le_bytes))) | 1
    }

    /// Sets the damage that no other replica can repair, so that readers stop waiting. They wait again when more is found.
    pub fn set_beyond_repair(&self, digest: Option<u32>) {
        self.beyond_repair.store(digest.unwrap_or(0), Ordering::Relaxed);
    }

    /// Reports that this follower cannot store records, so that its leader need not wait for it.
    pub(super) fn report_stuck(&self) {
        let topic = self.id.topic_id;
        let partition = self.id.index;
        self.context.note_stuck(PartitionAtEpoch {
            topic,
            partition,
            leader_epoch: self.leader_epoch().0,
        });
    }
}
