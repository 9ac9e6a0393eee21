//! Restores the leader epochs of a log from the catalogue, and from the batches that the catalogue
//! does not cover.
//!
//! The catalogue's list is valid up to the recovery point with which it was written. The journal
//! may have raised the recovery point since, and epochs that began in between are in no list. If
//! the list ends with the epoch of the last batch before the recovery point, it is valid up to
//! there, because epochs increase with offsets. Otherwise the batch headers in between are read.

use std::sync::Arc;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};

use super::opening::LogRecovery;
use crate::epochs::LeaderEpochCache;
use crate::error::LogError;
use crate::producers::known_epoch;
use crate::rescan::for_each_header;
use crate::segment::{Segment, SegmentCache};

impl LogRecovery<'_> {
    /// Restores the leader epoch cache of a log from the list in the log directory's catalogue.
    /// After an unclean shutdown, reads the newer epochs from the batch headers.
    pub(super) fn load_epochs(
        &mut self,
        dir_entries: &[DirEntry],
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<LeaderEpochCache, LogError> {
        let mut epochs = match self
            .stored_epochs
            .take()
            .and_then(|stored| LeaderEpochCache::from_stored(&stored))
        {
            Some(stored) => {
                self.remove_epoch_file(dir_entries)?;
                if self.is_clean {
                    stored
                } else {
                    self.extend_stored_epochs(stored, segments, log_start)?
                }
            }
            None => self.load_unlisted_epochs(dir_entries, segments, log_start..log_end)?,
        };
        epochs.truncate_from_end(log_end.next());
        epochs.truncate_from_start(log_start);
        Ok(epochs)
    }

    /// Completes the `stored` leader epochs of a log that was not closed cleanly, from the batch
    /// headers after the offset up to which they are valid. If the last batch before the recovery
    /// point has the latest stored epoch, no epoch began in between, and those headers need not be
    /// read.
    fn extend_stored_epochs(
        &self,
        stored: LeaderEpochCache,
        segments: &[Arc<Segment>],
        log_start: Offset,
    ) -> Result<LeaderEpochCache, LogError> {
        let recovery_point = self.recovery_point;
        let valid_end = self.epochs_valid_end;
        if valid_end < recovery_point {
            let last_synced_offset = recovery_point.max(log_start.next()) - 1;
            let later_epochs =
                self.scan_epochs_from(segments, last_synced_offset, LeaderEpochCache::default())?;
            let epoch_at_recovery_point = later_epochs
                .entries()
                .first()
                .filter(|(_, start)| *start < recovery_point);
            if epoch_at_recovery_point.is_some_and(|(epoch, _)| stored.latest() == Some(*epoch)) {
                return Ok(stored.extended_with(&later_epochs));
            }
        }

        let trusted_end = recovery_point.min(valid_end);
        self.scan_epochs_from(
            segments,
            trusted_end.max(log_start),
            stored.truncated_from_end(trusted_end),
        )
    }

    /// Adds the leader epochs of all batches that end at or after the offset `from` to `epochs`.
    pub(super) fn scan_epochs_from(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        mut epochs: LeaderEpochCache,
    ) -> Result<LeaderEpochCache, LogError> {
        self.for_each_epoch(segments, from, |epoch, start| {
            epochs.assign(epoch, start);
        })?;
        Ok(epochs)
    }

    /// Calls `visit` with the leader epoch and base offset of every batch that ends at or after the
    /// offset `from`, unless its epoch is unknown.
    pub(super) fn for_each_epoch(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        mut visit: impl FnMut(LeaderEpoch, Offset),
    ) -> Result<(), LogError> {
        let cache = Mutex::new(SegmentCache::default());
        for_each_header(self.disk(), &cache, segments, from, |_, header, _| {
            if let Some(epoch) = known_epoch(header.leader_epoch) {
                visit(epoch, header.base_offset);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests;
