//! Damage and disks that cannot write: what the replica reports, and whether readers wait.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{DamagedRange, ReadError};
use metadata::PartitionAtEpoch;
use records::Offset;

use super::Partition;

impl Partition {
    /// Reports that the log seems to be damaged, so that the broker repairs it from another
    /// replica. Returns whether a reader should wait for that: not if there is no other replica, or
    /// if a repair of this very damage has already failed.
    pub fn report_damage(self: &Arc<Partition>) -> bool {
        let is_replicated = self.replica_count() > 1;
        if is_replicated {
            self.context.events.record_damaged_replica(self);
        }
        is_replicated
            && self.unrepairable_damage_digest.load(Ordering::Relaxed) != self.damage_digest()
    }

    /// Reports the error of a read, if it is damage. Returns whether the reader should wait for a
    /// repair from another replica. With other replicas and a working disk, it always does for
    /// damage that is not quarantined yet.
    pub fn report_read_error(self: &Arc<Partition>, error: &ReadError) -> bool {
        let is_new = !matches!(error, ReadError::Quarantined { .. });
        error.is_damage()
            && (self.report_damage()
                || (is_new && self.replica_count() > 1 && self.log_dir_failure().is_none()))
    }

    /// Whether the records of a damaged offset range have no good copy on any replica. A consumer
    /// may then skip them.
    #[must_use]
    pub fn is_lost(&self, damage: &DamagedRange) -> bool {
        self.replica_count() == 1
            || self
                .context
                .lost_ranges
                .lock()
                .get(&self.id)
                .is_some_and(|ranges| ranges.contains(&(damage.start_offset..damage.end_offset)))
    }

    /// Sets the damaged offset ranges that no replica has a good copy of.
    pub fn set_lost_ranges(&self, ranges: Vec<Range<Offset>>) {
        let mut lost_ranges = self.context.lost_ranges.lock();
        if ranges.is_empty() {
            lost_ranges.remove(&self.id);
        } else {
            lost_ranges.insert(self.id.clone(), ranges);
        }
    }

    /// A hash of the offset ranges that are quarantined now. It is never 0.
    #[must_use]
    pub fn damage_digest(&self) -> u32 {
        let ranges = self
            .log_if_open()
            .map(|log| log.damaged_ranges())
            .unwrap_or_default();
        let bounds = ranges
            .iter()
            .flat_map(|range| [range.start_offset.0, range.end_offset.0]);
        client::murmur2(&Vec::from_iter(bounds.flat_map(i64::to_le_bytes))) | 1
    }

    /// Sets the damage that no other replica can repair, so that readers stop waiting. They wait
    /// again when more is found.
    pub fn set_unrepairable_damage(&self, digest: Option<u32>) {
        self.unrepairable_damage_digest
            .store(digest.unwrap_or(0), Ordering::Relaxed);
    }

    /// Reports that this follower cannot store records, so that its leader need not wait for it.
    pub(super) fn report_unwritable(&self) {
        let topic = self.id.topic_id;
        let partition = self.id.index;
        self.context
            .events
            .record_unwritable_follower(PartitionAtEpoch {
                topic,
                partition,
                leader_epoch: self.leader_epoch().0,
            });
    }
}
