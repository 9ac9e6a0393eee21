//! What a log keeps in memory about its open and aborted transactions.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use records::Offset;

use super::unstable::UnstableTransactions;
use crate::producers::TransactionChange;
use crate::segment::Segment;

/// The state that readers need.
#[derive(Debug)]
pub(crate) struct TransactionState {
    /// [`UnstableTransactions::first_unstable`]; [`Offset::MAX`] if there is none.
    pub(super) first_unstable: AtomicI64,
    /// Held for a few instructions, like the locks inside a segment.
    pub(super) unstable: Mutex<UnstableTransactions>,
    /// Whether a segment may have aborted transactions.
    pub(super) has_aborted: AtomicBool,
    /// Whether a producer that had ended a transaction may have expired. Its markers stay in the
    /// log.
    pub has_expired_markers: AtomicBool,
}

impl TransactionState {
    /// Creates the transaction state of a log that was just opened. `has_aborted` says whether a
    /// segment may have aborted transactions, and then it may also have markers of producers that
    /// have expired.
    pub fn new(unstable: UnstableTransactions, has_aborted: bool) -> TransactionState {
        let first_unstable = AtomicI64::new(unstable.first_unstable().unwrap_or(Offset::MAX).0);
        let has_aborted = AtomicBool::new(has_aborted);
        TransactionState {
            first_unstable,
            unstable: Mutex::new(unstable),
            has_expired_markers: AtomicBool::new(has_aborted.load(Ordering::Relaxed)),
            has_aborted,
        }
    }

    /// Applies the beginning or the end of a transaction by a batch in the active segment. The
    /// caller holds the append lock and has not raised the log end yet.
    pub fn apply(&self, active_segment: &Segment, change: TransactionChange) {
        if let Some(entry) = self.update(|unstable| unstable.apply(change)) {
            active_segment.txn_index.push(entry);
            self.has_aborted.store(true, Ordering::Release);
        }
    }

    /// Runs `update` on the unstable transactions, then publishes the first unstable offset.
    pub fn update<T>(&self, update: impl FnOnce(&mut UnstableTransactions) -> T) -> T {
        let mut unstable = self.unstable.lock();
        let result = update(&mut unstable);
        let first_unstable = unstable.first_unstable().unwrap_or(Offset::MAX);
        self.first_unstable
            .store(first_unstable.0, Ordering::Release);
        result
    }

    /// Forgets all transactions, because the log has no records any more.
    pub fn clear(&self) {
        self.update(|unstable| *unstable = UnstableTransactions::default());
        self.has_aborted.store(false, Ordering::Release);
        self.has_expired_markers.store(false, Ordering::Release);
    }
}
