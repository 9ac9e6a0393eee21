//! Restores the leader epochs of a log from the catalogue, and from the batches that the catalogue
//! does not cover.
//!
//! The catalogue's list is valid up to the recovery point with which it was written. The journal
//! may have raised the recovery point since, and epochs that began in between are in no list. If
//! the list ends with the epoch of the last batch before the recovery point, it is valid up to
//! there, because epochs increase with offsets. Otherwise the batch headers in between are read.
//!
//! `leader-epoch-checkpoint` is Kafka's file. Older versions wrote it for logs without a list in
//! the catalogue. It is read for those, and removed the first time the log is opened with a list.
//! It has no checksum, so it counts only if the batches agree.

use std::ops::Range;
use std::sync::Arc;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};

use super::opening::{LogRecovery, SMALL_FILE_BYTES_MAX};
use crate::epochs::LeaderEpochCache;
use crate::error::LogError;
use crate::names;
use crate::producers::known_epoch;
use crate::rescan::for_each_header;
use crate::segment::{Segment, SegmentCache};

impl LogRecovery<'_> {
    /// Restores the leader epoch cache of a log. Uses the list stored in the log directory's
    /// catalogue, or else Kafka's `leader-epoch-checkpoint` file from older versions if the batches
    /// agree with it. After an unclean shutdown, reads the newer epochs from the batch headers.
    pub(super) fn load_epochs(
        &mut self,
        dir_entries: &[DirEntry],
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<LeaderEpochCache, LogError> {
        let path = self.dir.join(names::EPOCHS);
        let has_file = dir_entries.iter().any(|entry| entry.name == names::EPOCHS);
        let mut epochs = match self
            .stored_epochs
            .take()
            .and_then(|stored| LeaderEpochCache::from_stored(&stored))
        {
            Some(stored) => {
                if has_file {
                    self.remove_file(&path)?;
                }
                if self.is_clean {
                    stored
                } else {
                    self.extend_stored_epochs(stored, segments, log_start)?
                }
            }
            None => {
                let file_bytes = has_file
                    .then(|| self.disk().read(&path, SMALL_FILE_BYTES_MAX).ok())
                    .flatten();
                let file_epochs = file_bytes.and_then(|bytes| LeaderEpochCache::decode(&bytes));
                let trusted_end = if self.is_clean {
                    log_end
                } else {
                    self.recovery_point.min(self.epochs_valid_end)
                };
                match file_epochs.filter(|file_epochs| {
                    self.epochs_match_batches(file_epochs, segments, log_start..trusted_end)
                }) {
                    Some(file_epochs) if self.is_clean => file_epochs,
                    file_epochs => {
                        self.recover_epochs_with_file(file_epochs, segments, log_start)?
                    }
                }
            }
        };
        epochs.truncate_from_end(log_end.next());
        epochs.truncate_from_start(log_start);
        Ok(epochs)
    }

    /// Whether the epochs from Kafka's checkpoint file, which has no checksum, match the log.
    /// Compares them with the batches on both sides of each epoch's start, and at both ends of
    /// `offsets`. Epochs rise with offsets, so all other batches then match too. Unreadable batches
    /// are ignored.
    fn epochs_match_batches(
        &self,
        file_epochs: &LeaderEpochCache,
        segments: &[Arc<Segment>],
        offsets: Range<Offset>,
    ) -> bool {
        let cache = Mutex::new(SegmentCache::default());
        let starts = file_epochs
            .entries()
            .iter()
            .map(|(_, start)| *start)
            .chain([offsets.start, offsets.end]);
        let boundary_offsets = starts.flat_map(|start| [start.max(offsets.start) - 1, start]);
        boundary_offsets
            .filter(|offset| offsets.contains(offset))
            .all(|offset| {
                let segment = segments
                    .iter()
                    .find(|segment| segment.end().next_offset > offset);
                let header = segment
                    .and_then(|segment| segment.header_at(self.disk(), &cache, offset).ok()?);
                header.is_none_or(|header| {
                    let batch_offsets =
                        [header.base_offset.max(offsets.start), header.last_offset()];
                    batch_offsets.iter().all(|end| {
                        file_epochs.epoch_for_offset(*end) == known_epoch(header.leader_epoch)
                    })
                })
            })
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

    /// Restores the leader epochs of a log that was not closed cleanly and may have Kafka's
    /// checkpoint file. The file can be newer than the recovery point, or describe records that
    /// were truncated since. It is trusted as a whole if all batches after the part that is certain
    /// agree with it. Otherwise those batches give the later epochs.
    fn recover_epochs_with_file(
        &self,
        file_epochs: Option<LeaderEpochCache>,
        segments: &[Arc<Segment>],
        log_start: Offset,
    ) -> Result<LeaderEpochCache, LogError> {
        let Some(file_epochs) = file_epochs else {
            return self.scan_epochs_from(segments, log_start, LeaderEpochCache::default());
        };

        let trusted_end = self.recovery_point.min(self.epochs_valid_end);
        let mut scanned_epochs = file_epochs.clone().truncated_from_end(trusted_end);
        let mut file_agrees = true;
        self.for_each_epoch(segments, trusted_end.max(log_start), |epoch, start| {
            file_agrees &= file_epochs.epoch_for_offset(start) == Some(epoch);
            scanned_epochs.assign(epoch, start);
        })?;
        Ok(if file_agrees {
            file_epochs
        } else {
            scanned_epochs
        })
    }

    /// Adds the leader epochs of all batches that end at or after the offset `from` to `epochs`.
    fn scan_epochs_from(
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
    fn for_each_epoch(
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
