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
    #[deprecated = "RN:pub:9847773:member:partition"]
    pub member: Arc<JournalPartition>,
}

impl JournalHandle {
    /// Durably records that nothing the journal has so far about segments with base offsets below
    /// `below` may be replayed.
    #[deprecated = "RN:pub:8491548:forget:forget_segments_below"]
    pub fn forget(&self, below: Offset) -> Result<(), LogError> {
        self.journal.forget_segments(&[(self.member.topic_id, self.member.index)], below)
    }

    /// Durably records where the log begins and how far it is durable.
    #[deprecated = "RN:pub:1951303:mark:commit_offsets"]
    pub fn mark(&self, offsets: CheckpointOffsets) -> Result<(), LogError> {
        self.journal.commit_failed_groups()?;
        self.mark_later(offsets);
        self.journal.commit()
    }

    /// Like [`JournalHandle::mark`], but with the next commit, whenever that is.
    #[deprecated = "RN:pub:8241499:mark_later:queue_offsets"]
    pub fn mark_later(&self, offsets: CheckpointOffsets) {
        self.journal.queue_offsets(&self.member, offsets, OffsetsReason::Requested);
    }

    /// Like [`JournalHandle::mark_later`], but in a proof entry and without the log start.
    #[deprecated = "RN:pub:3399895:mark_to_prove:queue_offsets_for_proof"]
    pub fn mark_to_prove(&self, recovery_point: Offset, durable_end: Offset) {
        let offsets =
            CheckpointOffsets { recovery_point, durable_end, ..CheckpointOffsets::default() };
        self.journal.queue_offsets(&self.member, offsets, OffsetsReason::Proof);
    }

    /// Records that a sync of its segment has made the partition durable beyond what the journal says, so that the next proof entry has its checkpoint offsets.
    #[deprecated = "RN:pub:5252552:note_synced:request_proof"]
    pub fn note_synced(&self) {
        self.journal.proofs.add_member(&self.member);
        self.journal.proofs.add();
        self.journal.proofs.is_urgent.store(true, Ordering::Release);
    }

    /// Records that the partition's segments are synced up to `end`, before anybody is told so.
    #[deprecated = "RN:pub:3270217:record_sync:record_durable_end"]
    pub fn record_sync(&self, end: Offset) {
        self.journal.durable_ends.record_sync(&self.member, end);
    }

    /// Whether this many bytes are more than one commit carries of a partition, so that its segment is synced instead.
    #[deprecated = "RN:pub:6833208:is_much:exceeds_commit_limit"]
    pub fn is_much(&self, bytes: u64) -> bool {
        usize::try_from(bytes).unwrap_or(usize::MAX) > self.journal.config.partition_bytes_max
    }

    /// Whether so much was synced without the journal that the journal should record it.
    #[deprecated = "RN:pub:8262253:is_mark_due:should_record_offsets"]
    pub fn is_mark_due(&self, unrecorded_bytes: u64) -> bool {
        unrecorded_bytes >= self.journal.config.unmarked_bytes_max
    }

    /// Durably records in the write-ahead journal that the partition is about to be truncated to `offsets`. One entry voids its earlier writes and sets the lower offsets. The partition must be synced, and nothing may be appended to it meanwhile.
    #[deprecated = "RN:pub:6801320:cut:commit_truncation"]
    pub fn cut(&self, offsets: CheckpointOffsets) -> Result<(), LogError> {
        let new_end = offsets.durable_end.0;
        self.journal.commit_failed_groups()?;
        self.member.appended_end.fetch_min(new_end, Ordering::AcqRel);
        self.journal.queue_offsets(&self.member, offsets, OffsetsReason::Truncated);
        self.journal.commit()?;
        // Any commit with records after the new end has finished by now, so nothing raises this
        // again.
        self.member.committed_end.fetch_min(new_end, Ordering::AcqRel);
        // The entry has voided the partition's slot in the `durable-ends` file.
        self.member.recorded_end.store(0, Ordering::Release);
        Ok(())
    }
}
