//! Determines which part of a log can be compacted, whether that is worthwhile, and which segments
//! are merged.

use std::sync::Arc;

use parking_lot::Mutex;
use records::Offset;

use crate::config::LogConfig;
use crate::error::LogError;
use crate::index::TIME_ENTRY_LEN;
use crate::log::Log;
use crate::segment::{Segment, first_timestamp};

/// The minimum size of a batch. Relevant if every batch gets an index entry.
const BATCH_BYTES_MIN: u32 = 61;

/// The part of a log that can be compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cleanable {
    /// Everything before this offset is already compacted.
    pub first_dirty: Offset,
    /// Nothing from this offset on can be compacted yet.
    pub first_uncleanable: Offset,
    /// The size in bytes of the segments before the dirty part.
    pub clean_bytes: u64,
    /// The size in bytes of the dirty segments that can be compacted.
    pub dirty_bytes: u64,
    /// `max.compaction.lag.ms` has passed for one of the dirty segments.
    pub is_overdue: bool,
}

impl Cleanable {
    /// The dirty share of the bytes.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a ratio needs no more precision")]
    pub fn dirty_ratio(&self) -> f64 {
        let all = self.clean_bytes + self.dirty_bytes;
        if all == 0 { 0.0 } else { self.dirty_bytes as f64 / all as f64 }
    }

    /// Whether the log should be compacted, given `min.cleanable.dirty.ratio`.
    #[must_use]
    pub fn is_due(&self, ratio_min: f64) -> bool {
        self.dirty_bytes > 0 && (self.is_overdue || self.dirty_ratio() > ratio_min)
    }
}

impl Log {
    /// Determines what can be compacted below `limit`, the high watermark.
    pub fn cleanable(&self, limit: Offset) -> Result<Cleanable, LogError> {
        let config = self.config.load();
        let now = self.env.clock.wall_ms();
        let log_start = self.log_start();
        let segments = self.segments.load_full();
        let Some((active, sealed)) = segments.split_last() else { return Err(LogError::Closed) };

        let is_repaired = self.has_skipped_damage() && !sealed.iter().any(|it| it.has_holes());
        let cleaned_end = self.cleaned_end().filter(|end| *end <= self.log_end() && !is_repaired);
        let first_dirty = cleaned_end.unwrap_or(log_start).max(log_start);
        let open_transaction = self.first_open_transaction().unwrap_or(Offset::MAX);
        let bound = limit.min(self.durable_end()).min(open_transaction).min(active.base);

        let mut plan = Cleanable {
            first_dirty,
            first_uncleanable: first_dirty,
            clean_bytes: 0,
            dirty_bytes: 0,
            is_overdue: false,
        };
        for segment in sealed {
            let extent = segment.extent();
            let size = u64::from(extent.size);
            if extent.next <= log_start {
                continue;
            }
            if extent.next <= first_dirty {
                plan.clean_bytes += size;
                continue;
            }

            if extent.next > bound
                || self.is_too_young(segment, config.min_compaction_lag_ms, now)?
            {
                break;
            }

            plan.first_uncleanable = extent.next;
            plan.dirty_bytes += size;
            if !plan.is_overdue && config.max_compaction_lag_ms < i64::MAX.unsigned_abs() {
                plan.is_overdue = self.is_overdue(segment, config.max_compaction_lag_ms, now)?;
            }
        }
        Ok(plan)
    }

    // These two do not use `self.warm`, because nobody is reading these segments.
    fn is_too_young(&self, segment: &Segment, lag_ms: u64, now: i64) -> Result<bool, LogError> {
        if lag_ms == 0 {
            return Ok(false);
        }
        let newest = segment.newest(&*self.env.disk, &Mutex::default())?;
        let lag = i64::try_from(lag_ms).unwrap_or(i64::MAX);
        Ok(newest.0 > now.saturating_sub(lag))
    }

    /// Whether the first record of the segment is older than `lag_ms`. Without a first timestamp, uses the segment's newest time.
    fn is_overdue(&self, segment: &Segment, lag_ms: u64, now: i64) -> Result<bool, LogError> {
        let file = segment.file(&*self.env.disk, &Mutex::default())?;
        let oldest = match first_timestamp(&*file, segment)? {
            Some(first) => first,
            None => segment.newest(&*self.env.disk, &Mutex::default())?,
        };
        let lag = i64::try_from(lag_ms).unwrap_or(i64::MAX);
        Ok(oldest.0 < now.saturating_sub(lag))
    }
}

/// Groups the segments with records before `end` so that each group fits into one segment. A
/// damaged segment gets its own group.
pub(crate) fn groups<'a>(
    segments: &'a [Arc<Segment>],
    end: Offset,
    config: &LogConfig,
) -> Vec<&'a [Arc<Segment>]> {
    let count = segments.partition_point(|segment| segment.base < end);
    let mut rest = segments.get(..count).unwrap_or_default();
    let mut groups = Vec::new();
    while let Some(first) = rest.first() {
        let mut bytes: u64 = 0;
        let fits = |segment: &&Arc<Segment>| {
            if segment.has_holes() {
                return false;
            }
            let extent = segment.extent();
            bytes += u64::from(extent.size);
            let entries = bytes / u64::from(config.index_interval_bytes.max(BATCH_BYTES_MIN)) + 2;
            let index_bytes = entries * u64::try_from(TIME_ENTRY_LEN).unwrap_or(u64::MAX);
            bytes <= u64::from(config.segment_bytes)
                && index_bytes <= u64::from(config.segment_index_bytes)
                && extent.next - first.base <= i64::from(i32::MAX)
        };

        let len = rest.iter().take_while(fits).count().max(1);
        let (group, after) = rest.split_at(len);
        groups.push(group);
        rest = after;
    }
    groups
}
