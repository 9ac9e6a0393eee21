//! Partitions whose records a start could not copy from the journal into the segments because the
//! disk was full.
//!
//! The records are durable in the journal. Such a partition is not opened, and the journal is not
//! released, until the records are in the segments, too. Opening one of these partitions copies the
//! records of all of them, if there is enough space by then.

use super::{LogDir, UnwrittenPartitions};
use crate::catalogue::TopicIdPartition;
use crate::error::LogError;

impl LogDir {
    /// Makes sure that all records of the partition are in its segments. If the disk was full at
    /// startup, some may still be only in the write-ahead journal. Fails if they still do not fit.
    pub(super) fn ensure_replayed(&self, key: TopicIdPartition) -> Result<(), LogError> {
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

    /// Copies into the segments the records that a full disk kept the start from replaying, as many
    /// as fit. Returns true if the journal is no longer needed for any.
    pub(super) fn retry_replay(&self) -> Result<bool, LogError> {
        let mut unwritten = self.unwritten.lock();
        self.copy_from_journal(&mut unwritten)?;
        Ok(unwritten.partitions.is_empty())
    }

    /// Forgets partitions that were deleted.
    pub(super) fn forget_unwritten(&self, keys: &[TopicIdPartition]) {
        self.unwritten
            .lock()
            .partitions
            .retain(|key| !keys.contains(key));
    }

    /// Replays the write-ahead journal for the partitions whose records did not fit on the disk at
    /// startup, and removes from the set those that fit now. Does nothing unless the disk has more
    /// free space than after the last failed attempt.
    fn copy_from_journal(&self, unwritten: &mut UnwrittenPartitions) -> Result<(), LogError> {
        let free_bytes = || {
            self.env
                .disk
                .space(&self.path)
                .map_or(u64::MAX, |space| space.available)
        };
        let count_before = unwritten.partitions.len();
        if count_before == 0 || free_bytes() <= unwritten.free_bytes_at_failure {
            return Ok(());
        }

        self.ensure_not_fenced()?;
        let catalogue = self.logs.lock().catalogue.clone();
        let result = self
            .journal
            .replay_unwritten(&self.path, catalogue, &unwritten.partitions);
        unwritten.partitions = match result {
            Err(error) if error.is_transient() => return Err(error),
            result => self.journal.fence_dir_on_error(result)?,
        };
        unwritten.free_bytes_at_failure = if unwritten.partitions.is_empty() {
            0
        } else {
            free_bytes()
        };

        if unwritten.partitions.len() < count_before {
            tracing::info!(
                dir = %self.path.display(), left = unwritten.partitions.len(),
                written = count_before - unwritten.partitions.len(),
                "copied records from the journal to their segments, now that there is disk space"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
