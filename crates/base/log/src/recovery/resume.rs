//! Decides whether the opening of a log may skip to its [`ResumePoint`].

use env::File;

use super::opening::LogRecovery;
use super::segments::SegmentFile;
use crate::resume::ResumePoint;
use crate::segment::{BatchSummary, Segment};
use crate::walk::HeaderWalk;

impl LogRecovery<'_> {
    /// Moves the end of the last segment to the log's resume point, if that counts. Only the first
    /// call can do so, because recovery reads a segment again only if it has found damage.
    pub(super) fn skip_to_resume_point(
        &mut self,
        segment: &Segment,
        file: &dyn File,
        segment_file: &SegmentFile,
    ) {
        self.used_resume_point = self
            .stored_resume_point
            .take()
            .filter(|point| self.may_skip_to(point, segment))
            .filter(|point| has_last_batch_of(point, file, segment_file));
        let Some(point) = &self.used_resume_point else {
            return;
        };

        segment.skip_to(point.last_batch, point.max_timestamp);
        let has_later_epochs =
            self.stored_epochs.is_none() || self.epochs_valid_end < point.end_offset();
        if !self.is_clean && has_later_epochs {
            self.stored_epochs = Some(point.epochs.clone());
            self.epochs_valid_end = point.end_offset();
        }
    }

    /// Whether `point` is about synced batches of this segment, and saves enough reading.
    fn may_skip_to(&self, point: &ResumePoint, segment: &Segment) -> bool {
        let indexed_size = segment.end().size;
        let point_size = point.last_batch.end_position();
        point.base_offset == segment.base_offset
            && point.last_batch.summary.last_offset < self.recovery_point
            && point.last_batch.position >= indexed_size
            && point_size.saturating_sub(indexed_size) >= self.resume_point_bytes
            && self.quarantine.is_empty()
            && !self.must_rebuild_quarantine
    }
}

/// Whether the segment confirms a point: it has the point's last batch at the same position.
fn has_last_batch_of(point: &ResumePoint, file: &dyn File, segment_file: &SegmentFile) -> bool {
    let last_batch = point.last_batch;
    let mut walk = HeaderWalk::new(file, last_batch.position, segment_file.size);
    matches!(
        walk.next(),
        Ok(Some((_, header))) if BatchSummary::from_header(&header) == last_batch.summary
    )
}
