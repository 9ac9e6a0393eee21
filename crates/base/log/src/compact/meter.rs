//! Counts the bytes that a compaction reads and writes, and reports them to its throttle.

use crate::error::CompactionError;
use crate::throttle::IoThrottle;

/// How many bytes are processed between two calls of [`IoThrottle::continue_after`].
const STEP_BYTES: u64 = 256 << 10;

/// Counts bytes and reports them to [`IoThrottle::continue_after`].
pub(crate) struct IoMeter<'a> {
    pub(super) throttle: &'a dyn IoThrottle,
    pub(super) unreported_bytes: u64,
    pub(super) bytes_read: u64,
}

impl IoMeter<'_> {
    pub(super) fn count_read(&mut self, bytes: usize) -> Result<(), CompactionError> {
        self.bytes_read += bytes as u64;
        self.count_io(bytes)
    }

    /// Counts `bytes` of a compaction's I/O, and reports to the throttle, which may sleep, once
    /// `STEP_BYTES` have accumulated. Fails if the throttle stops the compaction.
    pub(super) fn count_io(&mut self, bytes: usize) -> Result<(), CompactionError> {
        self.unreported_bytes += bytes as u64;
        if self.unreported_bytes < STEP_BYTES {
            return Ok(());
        }
        if self
            .throttle
            .continue_after(std::mem::take(&mut self.unreported_bytes))
        {
            Ok(())
        } else {
            Err(CompactionError::Stopped)
        }
    }
}
