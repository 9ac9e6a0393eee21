//! The rule by which a leader commits records.
//!
//! A record is committed once every in-sync replica has written it, and all but one have stored it.
//! That one, the *straggler*, may be the leader. So a replica that has not crashed has every
//! committed record, and of any two replicas that have crashed, one has.
//!
//! `docs/design/replication.md` has what elections do for that.

use metadata::SyncReplicas;
use records::Offset;

use super::injected_bugs::{InjectedBug, is_injected_by_test};

/// The settings that decide when a record is committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitRule {
    /// `min.insync.replicas`.
    pub min_in_sync: usize,
    pub sync_replicas: SyncReplicas,
}

impl CommitRule {
    /// Whether one of `isr_size` in-sync replicas may be a straggler. The others have to be a
    /// majority of `replica_count`, and at least `min.insync.replicas`.
    pub fn allows_straggler(self, isr_size: usize, replica_count: usize) -> bool {
        if self.sync_replicas == SyncReplicas::All {
            return false;
        }
        if is_injected_by_test(InjectedBug::StragglerAmongTwo) {
            return isr_size >= 2;
        }
        // With a minimum of one, a single replica can stay electable, and it may be the straggler.
        let keeps_two_electable = self.min_in_sync >= 2;
        let majority = replica_count / 2 + 1;
        keeps_two_electable && isr_size > self.min_in_sync.max(majority)
    }
}

/// How far the in-sync replicas of a partition are, including the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsrProgress {
    /// All have stored the records below this offset.
    pub lowest_stored: Offset,
    /// All but one have stored the records below this offset.
    pub second_lowest_stored: Offset,
    /// All have written the records below this offset.
    lowest_written: Offset,
}

impl IsrProgress {
    /// The progress of a leader alone. Followers copy from its log, so it has written all that they
    /// have.
    pub fn of_leader(stored_end: Offset) -> IsrProgress {
        IsrProgress {
            lowest_stored: stored_end,
            second_lowest_stored: Offset::MAX,
            lowest_written: Offset::MAX,
        }
    }

    /// The progress with one more follower.
    pub fn with_follower(self, written_end: Offset, stored_end: Offset) -> IsrProgress {
        IsrProgress {
            lowest_stored: self.lowest_stored.min(stored_end),
            second_lowest_stored: self
                .second_lowest_stored
                .min(self.lowest_stored.max(stored_end)),
            lowest_written: self.lowest_written.min(written_end),
        }
    }

    /// The end of the records that are committed if there may be a straggler. `epoch_start` is the
    /// log end at which the leader's epoch began.
    ///
    /// As in Raft, a majority commits only records of the leader's own epoch. Every later leader
    /// has those, so an election after a crash can prefer the log with the newest epoch.
    pub fn end_with_straggler(self, epoch_start: Offset) -> Offset {
        if self.lowest_stored < epoch_start
            && !is_injected_by_test(InjectedBug::StragglerLacksEarlierEpoch)
        {
            return self.lowest_stored;
        }
        if is_injected_by_test(InjectedBug::WriteCountsAsSync) {
            return self.lowest_written;
        }
        if is_injected_by_test(InjectedBug::StragglerNeedsNoWrite) {
            return self.second_lowest_stored;
        }
        self.second_lowest_stored.min(self.lowest_written)
    }
}
