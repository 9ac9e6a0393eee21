//! What the log of a partition can ask of the journal.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::Offset;

use super::member::Member;
use super::{Journal, Reason};
use crate::catalogue::Marks;
use crate::error::LogError;

/// A partition, and the journal that it writes to.
#[derive(Clone, Debug)]
pub(crate) struct JournalHandle {
    pub journal: Arc<Journal>,
    pub member: Arc<Member>,
}

impl JournalHandle {
    /// Durably records that nothing the journal has so far about segments with base offsets below
    /// `below` may be replayed.
    pub fn forget(&self, below: Offset) -> Result<(), LogError> {
        self.journal.forget(&[(self.member.topic_id, self.member.partition)], below)
    }

    /// Durably records where the log begins and how far it is durable.
    pub fn mark(&self, marks: Marks) -> Result<(), LogError> {
        self.journal.commit_stuck()?;
        self.mark_later(marks);
        self.journal.commit()
    }

    /// Like [`JournalHandle::mark`], but with the next commit, whenever that is.
    pub fn mark_later(&self, marks: Marks) {
        self.journal.put_marks(&self.member, marks, Reason::Requested);
    }

    /// Like [`JournalHandle::mark_later`], but in a proof entry and without the log start.
    pub fn mark_to_prove(&self, recovery_point: Offset, durable_end: Offset) {
        let marks = Marks { recovery_point, durable_end, ..Marks::default() };
        self.journal.put_marks(&self.member, marks, Reason::Proof);
    }

    /// Notes that a sync of its segment has made the partition durable beyond what the journal says, so that the next proof entry has
    /// its marks.
    pub fn note_synced(&self) {
        self.journal.proof.add_member(&self.member);
        self.journal.proof.add();
        self.journal.proof.is_urgent.store(true, Ordering::Release);
    }

    /// Records that the partition's segments are synced up to `end`, before anybody is told so.
    pub fn record_sync(&self, end: Offset) {
        self.journal.durable_ends.record_sync(&self.member, end);
    }

    /// Whether this many bytes are more than one commit carries of a partition, so that its segment is synced instead.
    pub fn is_much(&self, bytes: u64) -> bool {
        usize::try_from(bytes).unwrap_or(usize::MAX) > self.journal.config.partition_bytes_max
    }

    /// Whether so much was synced without the journal that the journal should record it.
    pub fn is_mark_due(&self, unmarked_bytes: u64) -> bool {
        unmarked_bytes >= self.journal.config.unmarked_bytes_max
    }

    /// Combines [`JournalHandle::forget`] and [`JournalHandle::mark`] in one entry, for a partition that is
    /// synced and about to be truncated to these marks. Nothing may be appended to it meanwhile.
    pub fn cut(&self, marks: Marks) -> Result<(), LogError> {
        let end = marks.durable_end.0;
        self.journal.commit_stuck()?;
        self.member.written.fetch_min(end, Ordering::AcqRel);
        self.journal.put_marks(&self.member, marks, Reason::Truncated);
        self.journal.commit()?;
        // Any commit with records after the new end has finished by now, so nothing raises this
        // again.
        self.member.committed.fetch_min(end, Ordering::AcqRel);
        // The entry has voided the recorded end.
        self.member.recorded.store(0, Ordering::Release);
        Ok(())
    }
}
