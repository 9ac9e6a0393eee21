//! Writes zeros ahead of the entries while commits go on, because a commit that grows its file
//! takes twice as long.
//!
//! Commits run at the same time as long as they stay within the filled part. A commit that needs
//! more waits until the filling has ended, so that zeros never overwrite an entry.

use super::Journal;
use super::ring::{Filled, Gap};
use crate::error::{self, LogError};
use crate::timeline::timed;

impl Journal {
    /// Fills the next gap, if there is one. A lack of disk space or file descriptors is no error.
    pub(crate) fn fill_ahead(&self) -> Result<(), LogError> {
        let Some(gap) = self.begin_filling()? else { return Ok(()) };
        let (filled, _) = timed(&self.env, "filling", || gap.fill());
        self.end_filling(filled).map(drop)
    }

    /// Begins to fill the next gap, if there is one. The caller fills it and then calls
    /// [`Journal::end_filling`].
    pub(crate) fn begin_filling(&self) -> Result<Option<Gap>, LogError> {
        let mut writer = self.writer.lock();
        error::check_fence(&self.fence)?;
        // The last free space of a full disk is kept for data, not for zeros.
        if writer.is_filling || writer.is_growing || !writer.stuck.is_empty() || self.room.is_full()
        {
            return Ok(None);
        }

        match writer.ring.gap(&*self.env.disk) {
            Ok(gap) => {
                writer.is_filling = gap.is_some();
                Ok(gap)
            }
            Err(error) if error.is_passing() => Ok(None),
            Err(error) => self.fencing(Err(error)),
        }
    }

    /// Ends the filling of a gap. Returns false if there was no room for the zeros.
    pub(crate) fn end_filling(&self, filled: Filled) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        writer.is_filling = false;
        self.changed.notify_all();
        match filled.result {
            Ok(()) => {
                writer.ring.note_filled(&filled.gap);
                self.room.take(filled.gap.len);
                Ok(true)
            }
            Err(error) if error.is_passing() => Ok(false),
            Err(error) => self.fencing(Err(error)),
        }
    }
}
