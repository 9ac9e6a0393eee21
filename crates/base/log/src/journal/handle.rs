//! What the log of a partition can request of the journal.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::Offset;

use super::partition::JournalPartition;
use super::{Journal, OffsetsReason};
use crate::catalogue::CheckpointOffsets;
use crate::error::LogError;

/// A partition, and the journal that it writes to.
#[derive(Clone, Debug)]
pub(crate) struct JournalHandle {
    pub journal: Arc<Journal>,
    pub partition: Arc<JournalPartition>,
}

impl JournalHandle {
    /// Durably records that nothing the journal has so far about segments with base offsets below
    /// `below` may be replayed.
    pub fn forget_segments_below(&self, below: Offset) -> Result<(), LogError> {
        self.journal
            .forget_segments(&[(self.partition.topic_id, self.partition.index)], below)
    }

    /// Durably records where the log begins and how far it is durable.
    pub fn commit_offsets(&self, offsets: CheckpointOffsets) -> Result<(), LogError> {
        self.journal.commit_failed_groups()?;
        self.queue_offsets(offsets);
        self.journal.commit()
    }

    /// Like [`JournalHandle::commit_offsets`], but with the next commit, whenever that is.
    pub fn queue_offsets(&self, offsets: CheckpointOffsets) {
        self.journal
            .queue_offsets(&self.partition, offsets, OffsetsReason::Requested);
    }

    /// Like [`JournalHandle::queue_offsets`], but in a proof entry and without the log start.
    pub fn queue_offsets_for_proof(&self, recovery_point: Offset, durable_end: Offset) {
        let offsets = CheckpointOffsets {
            recovery_point,
            durable_end,
            ..CheckpointOffsets::default()
        };
        self.journal
            .queue_offsets(&self.partition, offsets, OffsetsReason::Proof);
    }

    /// Records that a sync of its segment has made the partition durable beyond what the journal
    /// says, so that the next proof entry has its checkpoint offsets.
    pub fn request_proof(&self) {
        self.journal.proofs.add_partition(&self.partition);
        self.journal.proofs.record_sync();
        self.journal.proofs.is_urgent.store(true, Ordering::Release);
    }

    /// Records that the partition's segments are synced up to `end`, before anybody is told so.
    pub fn record_durable_end(&self, end: Offset) {
        self.journal.durable_ends.record_sync(&self.partition, end);
    }

    /// Whether this many bytes are more than one commit carries of a partition, so that its segment
    /// is synced instead.
    pub fn exceeds_commit_limit(&self, bytes: u64) -> bool {
        usize::try_from(bytes).unwrap_or(usize::MAX) > self.journal.config.partition_bytes_max
    }

    /// Whether so much was synced without the journal that the journal should record it.
    pub fn should_record_offsets(&self, unrecorded_bytes: u64) -> bool {
        unrecorded_bytes >= self.journal.config.unrecorded_bytes_max
    }

    /// Durably records in the write-ahead journal that the partition is about to be truncated to
    /// `offsets`. One entry voids its earlier writes and sets the lower offsets. The partition must
    /// be synced, and nothing may be appended to it meanwhile.
    pub fn commit_truncation(&self, offsets: CheckpointOffsets) -> Result<(), LogError> {
        let new_end = offsets.durable_end.0;
        self.journal.commit_failed_groups()?;
        self.partition
            .appended_end
            .fetch_min(new_end, Ordering::AcqRel);
        self.journal
            .queue_offsets(&self.partition, offsets, OffsetsReason::Truncated);
        self.journal.commit()?;
        // Any commit with records after the new end has finished by now, so nothing raises this
        // again.
        self.partition
            .committed_end
            .fetch_min(new_end, Ordering::AcqRel);
        // The entry has voided the partition's slot in the `durable-ends` file.
        self.partition.recorded_end.store(0, Ordering::Release);
        Ok(())
    }
}
