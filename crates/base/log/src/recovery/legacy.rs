//! Reads a log whose entry in the catalogue is from an old release, and lacks the leader epochs or
//! the checksum of the index files.
//!
//! Those releases wrote the epochs to Kafka's file `leader-epoch-checkpoint`. It has no checksum,
//! so it counts only if the batches agree.
//!
//! They could also leave a directory without a catalogue. That needs no rule here, because it is
//! rebuilt like a lost one.

use std::ops::Range;
use std::sync::Arc;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::Offset;

use super::opening::{LogRecovery, SMALL_FILE_BYTES_MAX};
use crate::epochs::LeaderEpochCache;
use crate::error::LogError;
use crate::names;
use crate::producers::known_epoch;
use crate::segment::{Segment, SegmentCache};

fn has_epoch_file(dir_entries: &[DirEntry]) -> bool {
    dir_entries.iter().any(|entry| entry.name == names::EPOCHS)
}

impl LogRecovery<'_> {
    /// Whether the index files count although the catalogue has no checksum of them. Only a clean
    /// close rules out that they are torn.
    pub(super) fn accepts_index_without_checksum(&self) -> bool {
        self.stored_index_checksum.is_none() && self.is_clean
    }

    /// Removes Kafka's checkpoint file, once the catalogue has the leader epochs.
    pub(super) fn remove_epoch_file(&mut self, dir_entries: &[DirEntry]) -> Result<(), LogError> {
        if has_epoch_file(dir_entries) {
            self.remove_file(&self.dir.join(names::EPOCHS))?;
        }
        Ok(())
    }

    /// Restores the leader epochs of a log with `offsets` for which the catalogue has no list: from
    /// Kafka's checkpoint file if the batches agree with it, or else from the batch headers.
    pub(super) fn load_unlisted_epochs(
        &self,
        dir_entries: &[DirEntry],
        segments: &[Arc<Segment>],
        offsets: Range<Offset>,
    ) -> Result<LeaderEpochCache, LogError> {
        let path = self.dir.join(names::EPOCHS);
        let trusted_end = if self.is_clean {
            offsets.end
        } else {
            self.recovery_point.min(self.epochs_valid_end)
        };
        let file_epochs = has_epoch_file(dir_entries)
            .then(|| self.disk().read(&path, SMALL_FILE_BYTES_MAX).ok())
            .flatten()
            .and_then(|bytes| LeaderEpochCache::decode(&bytes))
            .filter(|epochs| {
                self.epochs_match_batches(epochs, segments, offsets.start..trusted_end)
            });

        match file_epochs {
            Some(file_epochs) if self.is_clean => Ok(file_epochs),
            Some(file_epochs) => {
                self.recover_epochs_with_file(file_epochs, segments, offsets.start)
            }
            None => self.scan_epochs_from(segments, offsets.start, LeaderEpochCache::default()),
        }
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

    /// Restores the leader epochs of a log that was not closed cleanly and has Kafka's
    /// checkpoint file. The file can be newer than the recovery point, or describe records that
    /// were truncated since. It is trusted as a whole if all batches after the part that is certain
    /// agree with it. Otherwise those batches give the later epochs.
    fn recover_epochs_with_file(
        &self,
        file_epochs: LeaderEpochCache,
        segments: &[Arc<Segment>],
        log_start: Offset,
    ) -> Result<LeaderEpochCache, LogError> {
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
}
