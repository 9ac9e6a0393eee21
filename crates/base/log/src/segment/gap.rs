//! The batches that the opening of a log has skipped with a resume point, and that are therefore
//! missing from the segment's indexes.
//!
//! A look-up after the gap does not need them, so appends and consumers at the tail never read the
//! gap. The first other look-up fills it. Background work does so before index files are written.

use std::sync::Arc;

use env::File;
use records::Offset;

use super::{
    IndexLocation, LastBatch, MaxTimestamp, NoFile, REBUILT_INDEX_INTERVAL_BYTES, Segment,
};
use crate::error::LogError;
use crate::index::{IndexGap, SegmentIndex, to_relative_offset};
use crate::walk::WalkError;

impl Segment {
    /// While a segment is being rebuilt from its file: moves its end forward to that of
    /// `last_batch`. `max_timestamp` is the greatest one up to there.
    pub fn skip_to(&self, last_batch: LastBatch, max_timestamp: Option<MaxTimestamp>) {
        let relative_offset = to_relative_offset(self.base_offset, last_batch.summary.last_offset);

        let mut guard = self.state.write();
        let state = &mut *guard;
        if let IndexLocation::Active(index) = &mut state.index {
            if state.size < last_batch.position {
                index.gap = Some(IndexGap {
                    positions: state.size..last_batch.position,
                    next_relative_offset: relative_offset,
                    earlier_offset_entries: index.offsets.len(),
                    earlier_time_entries: index.times.len(),
                });
                index.push_offset(relative_offset, last_batch.position);
            }
            if let Some(max) = max_timestamp {
                let relative_offset = to_relative_offset(self.base_offset, max.offset);
                index.push_time(max.timestamp, relative_offset);
            }
        }

        state.size = last_batch.position + last_batch.summary.size;
        state.next_offset = last_batch.summary.last_offset.next();
        state.bytes_since_index_entry = last_batch.summary.size;
        state.max_timestamp = Some(max_timestamp);
        state.last_batch = Some(last_batch);
    }

    /// Whether the segment is active, and its indexes lack skipped batches.
    pub fn has_index_gap(&self) -> bool {
        matches!(&self.state.read().index, IndexLocation::Active(index) if index.gap.is_some())
    }

    /// Fills the gap in the indexes of an active segment, if they have one. Appends continue.
    /// Several readers may do this at once, because a stalled one must hold up no other.
    pub(super) fn fill_index_gap(&self, file: &dyn File) -> Result<(), LogError> {
        let start = match &self.state.read().index {
            IndexLocation::Active(index) => index.before_gap(),
            IndexLocation::Sealed(_) => None,
        };
        let Some(start) = start else {
            return Ok(());
        };

        let start = self.extend_over_gap(file, start)?;
        if let IndexLocation::Active(index) = &mut self.state.write().index {
            index.close_gap(start);
        }
        Ok(())
    }

    /// A copy of `index`, which is one of this segment, with its gap filled. `None` if it has no
    /// gap.
    pub fn index_without_gap(
        &self,
        file: &dyn File,
        index: &SegmentIndex,
    ) -> Result<Option<SegmentIndex>, LogError> {
        let Some(start) = index.before_gap() else {
            return Ok(None);
        };
        let mut filled = index.clone();
        filled.close_gap(self.extend_over_gap(file, start)?);
        Ok(Some(filled))
    }

    /// Adds the batches of the gap to the entries before it. Stops at a damaged batch: an index is
    /// only a hint, and the read that reaches the damage reports it.
    fn extend_over_gap(
        &self,
        file: &dyn File,
        mut start: SegmentIndex,
    ) -> Result<SegmentIndex, LogError> {
        let Some(IndexGap { positions, .. }) = start.gap.take() else {
            return Ok(start);
        };
        let scratch = Segment::new_active(self.path(), self.base_offset, Arc::new(NoFile));
        scratch.restore_from_index(start, positions.start, self.base_offset);

        let mut walk = self.batches(file, positions.start, positions.end);
        loop {
            match walk.next() {
                Ok(Some((position, batch))) => {
                    // The walk skips quarantined parts, so the position may jump.
                    scratch.set_position(position);
                    scratch.publish_read(&batch, REBUILT_INDEX_INTERVAL_BYTES);
                }
                Ok(None) | Err(WalkError::Damaged { .. }) => return Ok(scratch.index_snapshot()),
                Err(error) => return Err(self.to_log_error(error, self.base_offset)),
            }
        }
    }

    /// Whether `index` lacks entries that a look-up of `from` or a later offset needs.
    pub(super) fn needs_gap_filled(&self, index: &SegmentIndex, from: Offset) -> bool {
        let relative_offset = to_relative_offset(self.base_offset, from);
        index
            .gap
            .as_ref()
            .is_some_and(|gap| relative_offset < gap.next_relative_offset)
    }
}
