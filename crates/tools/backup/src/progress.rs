//! What a running backup or restore tells the person who waits for it.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The progress of a backup or a restore. The operation updates it, and its caller polls it.
#[derive(Debug, Default)]
pub struct Progress {
    bytes: AtomicU64,
    wait_reason: Mutex<Option<String>>,
}

impl Progress {
    /// The size of the objects that were uploaded, or restored.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Why the work has waited since the last call.
    pub fn take_wait_reason(&self) -> Option<String> {
        self.wait_reason.lock().take()
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_wait_reason(&self, cause: String) {
        *self.wait_reason.lock() = Some(cause);
    }
}
