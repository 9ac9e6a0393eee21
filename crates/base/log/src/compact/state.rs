//! What a log remembers about its compaction between runs.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use records::Offset;

/// The compaction state of a log. It is not stored with the log; [`crate::Cleaner`] keeps the end
/// in a file.
#[derive(Debug)]
pub(crate) struct CompactionState {
    /// Everything before this offset was compacted. -1 if unknown.
    pub(super) cleaned_end: AtomicI64,
    /// There are no transactional batches before this offset.
    pub(super) transaction_free_end: AtomicI64,
    /// Tombstones and markers stay from this offset on.
    pub(super) tombstones_retained_from: AtomicI64,
    /// A run has skipped a damaged segment, which may still have records that later ones replace.
    pub(crate) has_skipped_damage: AtomicBool,
    /// Makes the names of replaced files unique.
    replaced_file_counter: AtomicU64,
    /// The offsets from which records were freed since the log was opened.
    pub(super) removed_offsets: Mutex<rangemap::RangeSet<Offset>>,
    pub(super) run_lock: Mutex<()>,
}

impl Default for CompactionState {
    /// The state of a log that was just opened: its cleaned end is unknown (-1), and no replica
    /// keeps tombstones from expiring.
    fn default() -> CompactionState {
        CompactionState {
            cleaned_end: AtomicI64::new(-1),
            transaction_free_end: AtomicI64::new(0),
            tombstones_retained_from: AtomicI64::new(i64::MAX),
            has_skipped_damage: AtomicBool::new(false),
            replaced_file_counter: AtomicU64::new(0),
            removed_offsets: Mutex::default(),
            run_lock: Mutex::new(()),
        }
    }
}

impl CompactionState {
    /// Lowers what is known about compacted offsets after the log was truncated to `end`.
    pub fn truncate_to(&self, end: Offset) {
        // An unknown end (-1) becomes 0. Otherwise the cleaner's checkpoint would be applied later,
        // and would mark the records that replace the truncated ones as compacted.
        let clamp_to_end = |cleaned_end: i64| Some(cleaned_end.clamp(0, end.0.max(0)));
        let _ = self
            .cleaned_end
            .try_update(Ordering::AcqRel, Ordering::Acquire, clamp_to_end);
        self.transaction_free_end.fetch_min(end.0, Ordering::AcqRel);
        self.removed_offsets.lock().remove(end..Offset::MAX);
    }

    /// Whether the log is being compacted.
    pub fn is_running(&self) -> bool {
        self.run_lock.is_locked()
    }

    pub(super) fn next_replaced_file_id(&self) -> u64 {
        self.replaced_file_counter.fetch_add(1, Ordering::Relaxed)
    }
}
