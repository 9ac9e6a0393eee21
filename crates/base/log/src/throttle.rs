//! The caller uses this to slow down or stop background work on a log.

/// Throttles a piece of background work, such as a compaction or a scrub, and can stop it.
#[deprecated = "RN:pub:8838381:Pace:IoThrottle"]
pub trait Pace: Send + Sync {
    /// Called after `bytes` bytes were read or written. May wait as long as it likes. Returns false
    /// to stop the run.
    #[deprecated = "RN:pub:6629407:spent:continue_after"]
    fn spent(&self, bytes: u64) -> bool;
}

/// Runs at full speed.
#[derive(Clone, Copy, Debug)]
#[deprecated = "RN:pub:1625078:FullSpeed:Unthrottled"]
pub struct FullSpeed;

impl Pace for FullSpeed {
    fn spent(&self, _bytes: u64) -> bool {
        true
    }
}
