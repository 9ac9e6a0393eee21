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
    pub(super) free_of_transactions: AtomicI64,
    /// Tombstones and markers stay from this offset on.
    pub(super) marks_kept_from: AtomicI64,
    /// A run has skipped a damaged segment, which may still have records that later ones replace.
    pub(crate) has_skipped: AtomicBool,
    /// Makes the names of replaced files unique.
    replaced: AtomicU64,
    /// The offsets from which records were freed since the log was opened.
    pub(super) freed: Mutex<rangemap::RangeSet<Offset>>,
    pub(super) running: Mutex<()>,
}

impl Default for CompactionState {
    fn default() -> CompactionState {
        CompactionState {
            cleaned_end: AtomicI64::new(-1),
            free_of_transactions: AtomicI64::new(0),
            marks_kept_from: AtomicI64::new(i64::MAX),
            has_skipped: AtomicBool::new(false),
            replaced: AtomicU64::new(0),
            freed: Mutex::default(),
            running: Mutex::new(()),
        }
    }
}

impl CompactionState {
    /// Adjusts the state after a truncation to `end`.
    pub fn cut(&self, end: Offset) {
        // An unknown end (-1) becomes 0. Otherwise the cleaner's checkpoint would be applied later, and would mark the records that
        // replace the truncated ones as compacted.
        let lowered = |known: i64| Some(known.clamp(0, end.0.max(0)));
        let _ = self.cleaned_end.fetch_update(Ordering::AcqRel, Ordering::Acquire, lowered);
        self.free_of_transactions.fetch_min(end.0, Ordering::AcqRel);
        self.freed.lock().remove(end..Offset::MAX);
    }

    /// Whether the log is being compacted.
    pub fn is_running(&self) -> bool {
        self.running.is_locked()
    }

    pub(super) fn next_replaced(&self) -> u64 {
        self.replaced.fetch_add(1, Ordering::Relaxed)
    }
}
