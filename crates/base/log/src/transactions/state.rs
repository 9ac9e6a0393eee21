//! What a log keeps in memory about its open and aborted transactions.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use records::Offset;

use super::ongoing::OngoingTransactions;
use crate::producers::Change;
use crate::segment::Segment;

/// The state that readers need.
#[derive(Debug)]
pub(crate) struct Transactions {
    /// [`OngoingTransactions::first`]; [`Offset::MAX`] if there is none.
    pub(super) first_unstable: AtomicI64,
    /// Held for a few instructions, like the locks inside a segment.
    pub(super) ongoing: Mutex<OngoingTransactions>,
    /// Whether a segment may have aborted transactions.
    pub(super) has_aborted: AtomicBool,
    /// Whether a producer that had ended a transaction may have expired. Its markers stay in the log.
    pub has_expired_markers: AtomicBool,
}

impl Transactions {
    pub fn new(ongoing: OngoingTransactions, has_aborted: bool) -> Transactions {
        let first_unstable = AtomicI64::new(ongoing.first().unwrap_or(Offset::MAX).0);
        let has_aborted = AtomicBool::new(has_aborted);
        Transactions {
            first_unstable,
            ongoing: Mutex::new(ongoing),
            has_expired_markers: AtomicBool::new(has_aborted.load(Ordering::Relaxed)),
            has_aborted,
        }
    }

    /// Applies the beginning or the end of a transaction by a batch in the active segment. The caller holds the append lock and has not
    /// raised the log end yet.
    pub fn note(&self, active: &Segment, change: Change) {
        if let Some(entry) = self.change(|ongoing| ongoing.note(change)) {
            active.aborted.push(entry);
            self.has_aborted.store(true, Ordering::Release);
        }
    }

    /// Runs `change` on the ongoing transactions, then publishes the first unstable offset. The caller holds the append lock.
    pub fn change<T>(&self, change: impl FnOnce(&mut OngoingTransactions) -> T) -> T {
        let mut ongoing = self.ongoing.lock();
        let changed = change(&mut ongoing);
        let first = ongoing.first().unwrap_or(Offset::MAX);
        self.first_unstable.store(first.0, Ordering::Release);
        changed
    }

    /// Forgets all transactions, because the log has no records any more.
    pub fn clear(&self) {
        self.change(|ongoing| *ongoing = OngoingTransactions::default());
        self.has_aborted.store(false, Ordering::Release);
        self.has_expired_markers.store(false, Ordering::Release);
    }
}
