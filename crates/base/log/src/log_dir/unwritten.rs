//! Partitions whose records a start could not copy from the journal into the segments because the
//! disk was full.
//!
//! The records are durable in the journal. Such a partition is not opened, and the journal is not
//! released, until the records are in the segments, too. Opening one of these partitions copies the
//! records of all of them, if there is enough space by then.

use super::{LogDir, Unwritten};
use crate::catalogue::Key;
use crate::error::LogError;

impl LogDir {
    /// Makes sure that all records of the partition are in its segments.
    pub(super) fn ensure_written(&self, key: Key) -> Result<(), LogError> {
        let mut unwritten = self.unwritten.lock();
        if !unwritten.partitions.contains(&key) {
            return Ok(());
        }

        self.copy_from_journal(&mut unwritten)?;
        if unwritten.partitions.contains(&key) {
            Err(LogError::Full {
                path: self.path.clone(),
                doing: "write records from the journal into",
            })
        } else {
            Ok(())
        }
    }

    /// Copies as many of the records as fit. Returns true if the journal is no longer needed for
    /// any.
    pub(super) fn write_left(&self) -> Result<bool, LogError> {
        let mut unwritten = self.unwritten.lock();
        self.copy_from_journal(&mut unwritten)?;
        Ok(unwritten.partitions.is_empty())
    }

    /// Forgets partitions that were deleted.
    pub(super) fn forget_unwritten(&self, keys: &[Key]) {
        self.unwritten.lock().partitions.retain(|key| !keys.contains(key));
    }

    /// Replays the journal for the unwritten partitions, and removes from the set those that fitted. Does nothing unless the disk has
    /// more free space than after the last failed attempt.
    fn copy_from_journal(&self, unwritten: &mut Unwritten) -> Result<(), LogError> {
        let available =
            || self.env.disk.space(&self.path).map_or(u64::MAX, |space| space.available);
        let before = unwritten.partitions.len();
        if before == 0 || available() <= unwritten.space_before {
            return Ok(());
        }

        self.check_fence()?;
        let catalogue = self.logs.lock().catalogue.clone();
        let left = self.journal.write_left(&self.path, catalogue, &unwritten.partitions);
        unwritten.partitions = match left {
            Err(error) if error.is_passing() => return Err(error),
            left => self.journal.fencing(left)?,
        };
        unwritten.space_before = if unwritten.partitions.is_empty() { 0 } else { available() };

        if unwritten.partitions.len() < before {
            tracing::info!(
                dir = %self.path.display(), left = unwritten.partitions.len(),
                written = before - unwritten.partitions.len(),
                "copied records from the journal to their segments, now that there is disk space"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
