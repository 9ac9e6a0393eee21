//! The proof that the transaction coordinator knows a transaction, and the clock that dates it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts markers. All logs of the process share it, because a verification must not outlive a log
/// that is closed and opened again.
pub(super) static MARKER_CLOCK: AtomicU64 = AtomicU64::new(1);

/// The version of transactions from which each end raises the producer's epoch.
pub(super) const EPOCH_BUMP_VERSION: i8 = 2;

/// Proof that the coordinator is asked about a producer's transaction after the producer's last
/// marker. Void once another marker of the producer is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationGuard {
    pub(super) issued_tick: u64,
    pub(super) transaction_version: i8,
}

impl VerificationGuard {
    /// This verification, for a client with the given version of transactions.
    #[must_use]
    pub fn with_transaction_version(self, version: i8) -> VerificationGuard {
        VerificationGuard {
            transaction_version: version,
            ..self
        }
    }

    /// Whether the transaction has an epoch of its own, so that its sequence numbers begin at 0.
    pub(super) fn begins_epoch(self) -> bool {
        self.transaction_version >= EPOCH_BUMP_VERSION
    }
}

/// Advances the clock of verifications, and returns its new value.
pub(super) fn advance_marker_clock() -> u64 {
    MARKER_CLOCK.fetch_add(1, Ordering::Relaxed) + 1
}
