//! Counts the bytes that a compaction reads and writes, and reports them to its pace.

use crate::error::CompactionError;
use crate::pace::Pace;

/// How many bytes are processed between two calls of [`Pace::spent`].
const STEP_BYTES: u64 = 256 << 10;

/// Counts bytes and reports them to [`Pace::spent`].
pub(crate) struct Meter<'a> {
    pub(super) pace: &'a dyn Pace,
    pub(super) waiting: u64,
    pub(super) read: u64,
}

impl Meter<'_> {
    pub(super) fn read(&mut self, bytes: usize) -> Result<(), CompactionError> {
        self.read += bytes as u64;
        self.spent(bytes)
    }

    /// Counts `bytes` of I/O, and reports to the pace once `STEP_BYTES` have accumulated. Fails if the pace stops the compaction.
    pub(super) fn spent(&mut self, bytes: usize) -> Result<(), CompactionError> {
        self.waiting += bytes as u64;
        if self.waiting < STEP_BYTES {
            return Ok(());
        }
        if self.pace.spent(std::mem::take(&mut self.waiting)) {
            Ok(())
        } else {
            Err(CompactionError::Stopped)
        }
    }
}
