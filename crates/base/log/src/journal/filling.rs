//! Writes zeros ahead of the entries while commits go on, because a commit that grows its file
//! takes twice as long.
//!
//! Commits run at the same time as long as they stay within the filled part. A commit that needs
//! more waits until the filling has ended, so that zeros never overwrite an entry.

use super::Journal;
use super::ring::{ZeroFillOutcome, ZeroFillRange};
use crate::error::{self, LogError};
use crate::timeline::run_traced;

impl Journal {
    /// Writes the next step of zeros ahead of the journal's entries, if one is due. A lack of disk
    /// space or file descriptors is no error.
    pub(crate) fn zero_fill_ahead(&self) -> Result<(), LogError> {
        let Some(range) = self.begin_zero_fill()? else {
            return Ok(());
        };
        let (outcome, _) = run_traced(&self.env, "filling", || range.fill());
        self.end_zero_fill(outcome).map(drop)
    }

    /// Reserves the next range of a journal file to be filled with zeros, because a commit that has
    /// to grow its file takes twice as long. `None` if nothing should be filled now. The caller
    /// fills the range and then calls [`Journal::end_zero_fill`].
    pub(crate) fn begin_zero_fill(&self) -> Result<Option<ZeroFillRange>, LogError> {
        let mut writer = self.writer.lock();
        error::ensure_not_fenced(&self.fatal_error)?;
        // The last free space of a full disk is kept for data, not for zeros.
        if writer.is_zero_filling
            || writer.is_growing_file
            || !writer.failed_groups.is_empty()
            || self.free_space.is_full()
        {
            return Ok(None);
        }

        match writer.ring.next_zero_fill_range(&*self.env.disk) {
            Ok(range) => {
                writer.is_zero_filling = range.is_some();
                Ok(range)
            }
            Err(error) if error.is_transient() => Ok(None),
            Err(error) => self.fence_dir_on_error(Err(error)),
        }
    }

    /// Ends the preallocation of a range of a journal file with zeros, and wakes the commits that
    /// wait for it. Returns false if disk space or a file descriptor was lacking, which is
    /// harmless. Any other error fences the log directory.
    pub(crate) fn end_zero_fill(&self, outcome: ZeroFillOutcome) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        writer.is_zero_filling = false;
        self.writer_changed.notify_all();
        match outcome.result {
            Ok(()) => {
                writer.ring.record_zero_fill(&outcome.range);
                self.free_space.count_written(outcome.range.len);
                Ok(true)
            }
            Err(error) if error.is_transient() => Ok(false),
            Err(error) => self.fence_dir_on_error(Err(error)),
        }
    }
}
