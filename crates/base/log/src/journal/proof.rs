//! Proof entries, which show that the entries before them were durable.
//!
//! A loss of power may tear the last entry. So an invalid entry counts as damaged only if a later
//! entry of the same process proves that it was durable. Under load, there soon is one. When
//! nothing more is committed for a while, the journal writes a proof entry that nobody waits for,
//! and no further one until something is committed again.
//!
//! A proof entry also has the checkpoint offsets of the partitions that were written since the last
//! one. They tell recovery where records are missing that only a damaged entry had, and which
//! records it need not check. For the sake of these offsets, a busy journal writes proof entries
//! too: now and then, and at each periodic check after a segment was synced without it. A proof
//! entry defines the partitions that it names, and no other entry relies on these definitions. So
//! it can be read without the entries before it, and damage to it costs nothing.
//!
//! Locks: `state` (held while a proof entry is written), then those of logs and of the journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::partition::JournalPartition;

/// While the journal is busy, a proof entry is written once in this many periodic checks, unless it
/// is urgent.
const BUSY_CHECKS_PER_PROOF: u32 = 10;

/// Tracks what is not proven yet.
#[derive(Debug, Default)]
pub(super) struct ProofTracker {
    /// Counts the commits and segment syncs that need a proof, once they are durable.
    sync_count: AtomicU64,
    /// The part of `sync_count` that the last proof entry covers.
    proven_sync_count: AtomicU64,
    /// The partitions that became durable further since their checkpoint offsets were last stored.
    /// Their `awaits_proof` flag is set.
    unproven_partitions: Mutex<Vec<Arc<JournalPartition>>>,
    /// A segment was synced without the journal. Until a proof entry has the new offsets, a restart
    /// has to write that data again.
    pub is_urgent: AtomicBool,
    pub state: Mutex<ProofSchedule>,
}

#[derive(Debug, Default)]
pub(super) struct ProofSchedule {
    /// The value of `sync_count` at the last check, and the number of checks since everything was
    /// proven.
    last_sync_count: u64,
    checks_since_proof: u32,
    /// The log directory is being closed.
    pub is_stopped: bool,
}

impl ProofTracker {
    /// Records that something became durable.
    pub fn record_sync(&self) {
        self.sync_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Records that a partition is durable further than before, so that the next proof entry has
    /// its offsets.
    pub fn add_partition(&self, partition: &Arc<JournalPartition>) {
        // The plain load saves an atomic write if the flag is already set.
        let was_listed = partition.awaits_proof.load(Ordering::Relaxed)
            || partition.awaits_proof.swap(true, Ordering::AcqRel);
        if !was_listed {
            self.unproven_partitions.lock().push(partition.clone());
        }
    }

    pub fn is_missing(&self) -> bool {
        self.sync_count.load(Ordering::Acquire) != self.proven_sync_count.load(Ordering::Acquire)
    }

    /// Decides whether the journal should write a *proof entry*, which shows that the entries
    /// before it were durable. Called periodically. One is due if some sync is unproven, and the
    /// journal is idle, the proof is urgent, or it has been put off too often. Then returns the
    /// count of syncs that an entry written from now on covers.
    pub fn check_due(&self, state: &mut ProofSchedule) -> Option<u64> {
        let sync_count = self.sync_count.load(Ordering::Acquire);
        let previous_count = std::mem::replace(&mut state.last_sync_count, sync_count);
        let is_idle = previous_count == sync_count;
        if sync_count == self.proven_sync_count.load(Ordering::Acquire) {
            state.checks_since_proof = 0;
            return None;
        }
        state.checks_since_proof += 1;
        let is_urgent = self.is_urgent.swap(false, Ordering::AcqRel);
        (is_idle || is_urgent || state.checks_since_proof >= BUSY_CHECKS_PER_PROOF)
            .then_some(sync_count)
    }

    /// Takes the partitions that have become durable further since the journal last stored their
    /// offsets.
    pub fn take_unproven_partitions(&self) -> Vec<Arc<JournalPartition>> {
        let partitions = std::mem::take(&mut *self.unproven_partitions.lock());
        // If a partition becomes durable further after this, it is listed again.
        for partition in &partitions {
            partition.awaits_proof.store(false, Ordering::Release);
        }
        partitions
    }

    /// Records that a proof entry was written which covers the first `sync_count` syncs.
    pub fn record_proof(&self, state: &mut ProofSchedule, sync_count: u64) {
        self.proven_sync_count.store(sync_count, Ordering::Release);
        state.checks_since_proof = 0;
    }
}
