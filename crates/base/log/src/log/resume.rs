//! Decides when a sync takes a [`ResumePoint`], and keeps it until the log directory saves it.

use super::{Log, LogWriter};
use crate::resume::ResumePoint;

/// The interval between two points is multiplied by one more for each such number of producers and
/// leader epochs. So the points stay small beside the records.
const ENTRIES_PER_INTERVAL: usize = 16;

/// A log with more producers and leader epochs has no points, because all points stay in memory.
const ENTRIES_MAX: usize = 1024;

impl Log {
    /// The point at the log end, for a sync that begins now. `None` if the active segment has grown
    /// too little since the last one, or has state that a point cannot hold.
    pub(crate) fn next_resume_point(&self, writer: &mut LogWriter) -> Option<Box<ResumePoint>> {
        let segment = &writer.active_segment;
        let size = segment.end().size;
        let entries = writer.producers.count() + self.epochs.read().entries().len();
        let intervals = u32::try_from(1 + entries / ENTRIES_PER_INTERVAL).ok()?;
        let interval_bytes = self.config.load().resume_point_bytes;
        let growth = size.saturating_sub(writer.resume_position);
        if growth < interval_bytes.saturating_mul(intervals) || entries > ENTRIES_MAX {
            return None;
        }

        // The state may lack what damaged batches say, and only a pass over them can correct it.
        let has_damage =
            self.quarantine.load().is_some() || self.quarantine_at_replay.load().is_some();
        if has_damage || !segment.txn_index.complete_list()?.is_empty() {
            return None;
        }

        let point = ResumePoint {
            base_offset: segment.base_offset,
            last_batch: segment.last_batch()?,
            first_timestamp: writer.first_timestamp,
            max_timestamp: segment.known_max_timestamp(),
            epochs: self.epochs.read().to_stored(segment.end().next_offset),
            producers: writer.producers.encode(),
        };
        writer.resume_position = size;
        Some(Box::new(point))
    }

    /// Takes the newest point that is synced and not saved yet. Read the log's recovery point
    /// afterwards, so that it is at least as high.
    pub(crate) fn take_resume_point(&self) -> Option<Box<ResumePoint>> {
        self.unsaved_resume_point.lock().take()
    }
}
