//! The caller uses this to slow down or stop background work on a log.

/// Throttles a piece of background work, such as a compaction or a scrub, and can stop it.
pub trait IoThrottle: Send + Sync {
    /// Called after `bytes` bytes were read or written. May wait as long as it likes. Returns false
    /// to stop the run.
    fn continue_after(&self, bytes: u64) -> bool;
}

/// Runs at full speed.
#[derive(Clone, Copy, Debug)]
pub struct Unthrottled;

impl IoThrottle for Unthrottled {
    fn continue_after(&self, _bytes: u64) -> bool {
        true
    }
}
