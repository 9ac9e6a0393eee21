//! A *resume point*: what opening a log would learn from the start of its active segment, up to a
//! batch that is synced. With it, the opening reads only the batches after that one.
//!
//! Index files and a producer snapshot serve the same purpose, but they are three files for each
//! log, so they are written seldom. A point is a few bytes in [one shared file](mod@file). It has
//! no index, so the skipped batches are indexed when somebody needs them
//! ([`crate::segment::gap`]).
//!
//! A sync takes a point, and the log directory saves it once it has stored a recovery point that is
//! at least as high. Nothing voids a saved point when its log is truncated. Instead, the segment
//! has to confirm it: the batch at its position must have its offset, leader epoch and checksum. As
//! in replication, logs that agree on such a batch agree on everything before it.

pub(crate) mod file;

use records::{Cursor, LeaderEpoch, Offset, Timestamp};

use crate::catalogue::{decode_epochs, encode_epochs};
use crate::epochs::StoredEpochs;
use crate::segment::{BatchSummary, LastBatch, MaxTimestamp};

/// The state of a log after one batch of its active segment. No transaction was aborted in that
/// segment so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResumePoint {
    /// The base offset of the segment.
    pub base_offset: Offset,
    pub last_batch: LastBatch,
    /// The timestamp from which `segment.ms` counts.
    pub first_timestamp: Option<Timestamp>,
    pub max_timestamp: Option<MaxTimestamp>,
    pub epochs: StoredEpochs,
    /// The content of a producer snapshot.
    pub producers: Vec<u8>,
}

impl ResumePoint {
    /// The offset after the last batch that the point covers.
    pub fn end_offset(&self) -> Offset {
        self.last_batch.summary.last_offset.next()
    }

    fn encode_into(&self, bytes: &mut Vec<u8>) {
        let LastBatch { position, summary } = self.last_batch;
        let max_timestamp = self.max_timestamp.unwrap_or(MaxTimestamp {
            timestamp: Timestamp::NONE,
            offset: self.base_offset,
        });
        let first_timestamp = self.first_timestamp.unwrap_or(Timestamp::NONE);

        bytes.extend(self.base_offset.0.to_be_bytes());
        bytes.extend(position.to_be_bytes());
        bytes.extend(summary.size.to_be_bytes());
        bytes.extend(summary.last_offset.0.to_be_bytes());
        bytes.extend(summary.max_timestamp.0.to_be_bytes());
        bytes.extend(summary.leader_epoch.0.to_be_bytes());
        bytes.extend(summary.crc.to_be_bytes());
        bytes.extend(first_timestamp.0.to_be_bytes());
        bytes.extend(max_timestamp.timestamp.0.to_be_bytes());
        bytes.extend(max_timestamp.offset.0.to_be_bytes());
        encode_epochs(bytes, &self.epochs);
        bytes.extend(&self.producers);
    }

    /// Returns `None` if the bytes end early or are invalid.
    fn decode(mut cursor: Cursor<'_>) -> Option<ResumePoint> {
        let base_offset = Offset(cursor.i64()?);
        let last_batch = LastBatch {
            position: cursor.u32()?,
            summary: BatchSummary {
                size: cursor.u32()?,
                last_offset: Offset(cursor.i64()?),
                max_timestamp: Timestamp(cursor.i64()?),
                leader_epoch: LeaderEpoch(cursor.i32()?),
                crc: cursor.u32()?,
            },
        };
        let first_timestamp = Timestamp(cursor.i64()?);
        let max_timestamp = MaxTimestamp {
            timestamp: Timestamp(cursor.i64()?),
            offset: Offset(cursor.i64()?),
        };
        let epochs = decode_epochs(&mut cursor)?;

        Some(ResumePoint {
            base_offset,
            last_batch,
            first_timestamp: first_timestamp.is_some().then_some(first_timestamp),
            max_timestamp: max_timestamp.timestamp.is_some().then_some(max_timestamp),
            epochs,
            producers: cursor.0.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests;
