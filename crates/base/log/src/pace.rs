//! The caller uses this to slow down or stop background work on a log.

/// Throttles a piece of background work, such as a compaction or a scrub, and can stop it.
pub trait Pace: Send + Sync {
    /// Called after `bytes` bytes were read or written. May wait as long as it likes. Returns false
    /// to stop the run.
    fn spent(&self, bytes: u64) -> bool;
}

/// Runs at full speed.
#[derive(Clone, Copy, Debug)]
pub struct FullSpeed;

impl Pace for FullSpeed {
    fn spent(&self, _bytes: u64) -> bool {
        true
    }
}
