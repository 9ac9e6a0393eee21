//! Counts the changes of the policy that may end a login, and wakes the connections that watch
//! theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Counts the policy changes that may have ended logins.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    pub(super) count: AtomicU64,
    /// Locked while the count rises or a wait begins, so that each wait ends with a higher count.
    pub(super) notify: parking_lot::Mutex<Arc<Notify>>,
}

impl Revocations {
    pub(super) fn announce(&self) {
        let notify = self.notify.lock();
        self.count.fetch_add(1, Ordering::SeqCst);
        notify.notify_waiters();
    }
}
