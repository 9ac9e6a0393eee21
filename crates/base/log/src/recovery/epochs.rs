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

use super::opening::{Opening, SMALL_FILE_MAX};
use crate::epochs::Epochs;
use crate::error::LogError;
use crate::names;
use crate::producers::known_epoch;
use crate::rescan::each_header;
use crate::segment::{Segment, SegmentCache};

impl Opening<'_> {
    /// Loads the epochs of the log.
    pub(super) fn load_epochs(
        &mut self,
        names: &[DirEntry],
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<Epochs, LogError> {
        let path = self.dir.join(names::EPOCHS);
        let has_file = names.iter().any(|entry| entry.name == names::EPOCHS);
        let mut epochs = match self.epochs.take().and_then(|list| Epochs::of_list(&list)) {
            Some(list) => {
                if has_file {
                    self.remove(&path)?;
                }
                if self.clean { list } else { self.epochs_after_list(list, segments, log_start)? }
            }
            None => {
                let read = has_file.then(|| self.disk().read(&path, SMALL_FILE_MAX).ok()).flatten();
                let file = read.and_then(|bytes| Epochs::decode(&bytes));
                let trusted_end =
                    if self.clean { log_end } else { self.recovery_point.min(self.epochs_to) };
                match file.filter(|file| self.fits(file, segments, log_start..trusted_end)) {
                    Some(file) if self.clean => file,
                    file => self.epochs_with_file(file, segments, log_start)?,
                }
            }
        };
        epochs.truncate_from_end(log_end.next());
        epochs.truncate_from_start(log_start);
        Ok(epochs)
    }

    /// Whether Kafka's epoch file matches the log. Compares it with the batches on both sides of each epoch's start, and at both ends
    /// of `offsets`. Epochs rise with offsets, so all other batches then match too. Unreadable batches are ignored.
    fn fits(&self, file: &Epochs, segments: &[Arc<Segment>], offsets: Range<Offset>) -> bool {
        let warm = Mutex::new(SegmentCache::default());
        let starts =
            file.entries().iter().map(|(_, start)| *start).chain([offsets.start, offsets.end]);
        let edges = starts.flat_map(|start| [start.max(offsets.start) - 1, start]);
        edges.filter(|offset| offsets.contains(offset)).all(|offset| {
            let segment = segments.iter().find(|segment| segment.extent().next > offset);
            let header = segment.and_then(|it| it.header_at(self.disk(), &warm, offset).ok()?);
            header.is_none_or(|header| {
                let ends = [header.base_offset.max(offsets.start), header.last_offset()];
                ends.iter().all(|end| file.of(*end) == known_epoch(header.leader_epoch))
            })
        })
    }

    /// The epochs of a log that was not closed cleanly and has a list in the catalogue.
    fn epochs_after_list(
        &self,
        list: Epochs,
        segments: &[Arc<Segment>],
        log_start: Offset,
    ) -> Result<Epochs, LogError> {
        let point = self.recovery_point;
        let listed_to = self.epochs_to;
        if listed_to < point {
            let last = point.max(log_start.next()) - 1;
            let seen = self.epochs_from(segments, last, Epochs::default())?;
            let newest = seen.entries().first().filter(|(_, start)| *start < point);
            if newest.is_some_and(|(epoch, _)| list.latest() == Some(*epoch)) {
                return Ok(list.followed_by(&seen));
            }
        }

        let trusted_end = point.min(listed_to);
        self.epochs_from(segments, trusted_end.max(log_start), list.cut(trusted_end))
    }

    /// The epochs of a log that was not closed cleanly and may have Kafka's file. The file can be
    /// newer than the catalogue, or describe records that were truncated since. It is trusted as a
    /// whole if all batches after the part that is certain agree with it.
    fn epochs_with_file(
        &self,
        file: Option<Epochs>,
        segments: &[Arc<Segment>],
        log_start: Offset,
    ) -> Result<Epochs, LogError> {
        let Some(file) = file else {
            return self.epochs_from(segments, log_start, Epochs::default());
        };

        let trusted_end = self.recovery_point.min(self.epochs_to);
        let mut read = file.clone().cut(trusted_end);
        let mut agrees = true;
        self.each_epoch(segments, trusted_end.max(log_start), |epoch, start| {
            agrees &= file.of(start) == Some(epoch);
            read.assign(epoch, start);
        })?;
        Ok(if agrees { file } else { read })
    }

    /// Adds the epochs of all batches that end at or after `from` to the known ones.
    fn epochs_from(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        mut known: Epochs,
    ) -> Result<Epochs, LogError> {
        self.each_epoch(segments, from, |epoch, start| {
            known.assign(epoch, start);
        })?;
        Ok(known)
    }

    /// Calls `see` with the epoch and base offset of every batch that ends at or after `from`.
    fn each_epoch(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        mut see: impl FnMut(LeaderEpoch, Offset),
    ) -> Result<(), LogError> {
        let warm = Mutex::new(SegmentCache::default());
        each_header(self.disk(), &warm, segments, from, |_, header, _| {
            if let Some(epoch) = known_epoch(header.leader_epoch) {
                see(epoch, header.base_offset);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests;
