//! Determines which part of a log can be compacted, whether that is worthwhile, and which segments
//! are merged.

use std::sync::Arc;

use parking_lot::Mutex;
use records::Offset;

use crate::config::LogConfig;
use crate::error::LogError;
use crate::index::TIME_ENTRY_LEN;
use crate::log::Log;
use crate::segment::{Segment, read_first_timestamp};

/// The minimum size of a batch. Relevant if every batch gets an index entry.
const BATCH_BYTES_MIN: u32 = 61;

/// The part of a log that can be compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CleanableRange {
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

impl CleanableRange {
    /// The dirty share of the bytes.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        reason = "a ratio needs no more precision"
    )]
    pub fn dirty_ratio(&self) -> f64 {
        let total_bytes = self.clean_bytes + self.dirty_bytes;
        if total_bytes == 0 {
            0.0
        } else {
            self.dirty_bytes as f64 / total_bytes as f64
        }
    }

    /// Whether the log should be compacted, given `min.cleanable.dirty.ratio`.
    #[must_use]
    pub fn is_due(&self, ratio_min: f64) -> bool {
        self.dirty_bytes > 0 && (self.is_overdue || self.dirty_ratio() > ratio_min)
    }
}

impl Log {
    /// Determines which sealed segments can be compacted below `limit`, the high watermark, and how
    /// many of their bytes are dirty. The range also ends at the durable end, at the first open
    /// transaction, and at the first segment within `min.compaction.lag.ms`.
    pub fn cleanable_range(&self, limit: Offset) -> Result<CleanableRange, LogError> {
        let config = self.config.load();
        let now_ms = self.env.clock.wall_ms();
        let log_start = self.log_start();
        let segments = self.segments.load_full();
        let Some((active, sealed)) = segments.split_last() else {
            return Err(LogError::Closed);
        };

        // An earlier compaction skipped a damaged segment. Once that is repaired, the whole log
        // counts as dirty again.
        let is_repaired =
            self.has_skipped_damage() && !sealed.iter().any(|segment| segment.has_damage());
        let cleaned_end = self
            .cleaned_end()
            .filter(|end| *end <= self.log_end() && !is_repaired);
        let first_dirty = cleaned_end.unwrap_or(log_start).max(log_start);
        let open_transaction = self.first_open_transaction().unwrap_or(Offset::MAX);
        let offset_limit = limit
            .min(self.durable_end())
            .min(open_transaction)
            .min(active.base_offset);

        let mut cleanable = CleanableRange {
            first_dirty,
            first_uncleanable: first_dirty,
            clean_bytes: 0,
            dirty_bytes: 0,
            is_overdue: false,
        };
        for segment in sealed {
            let segment_end = segment.end();
            let size = u64::from(segment_end.size);
            if segment_end.next_offset <= log_start {
                continue;
            }
            if segment_end.next_offset <= first_dirty {
                cleanable.clean_bytes += size;
                continue;
            }

            if segment_end.next_offset > offset_limit
                || self.is_within_min_lag(segment, config.min_compaction_lag_ms, now_ms)?
            {
                break;
            }

            cleanable.first_uncleanable = segment_end.next_offset;
            cleanable.dirty_bytes += size;
            if !cleanable.is_overdue && config.max_compaction_lag_ms < i64::MAX.unsigned_abs() {
                cleanable.is_overdue =
                    self.exceeds_max_lag(segment, config.max_compaction_lag_ms, now_ms)?;
            }
        }
        Ok(cleanable)
    }

    /// Whether the newest record of the segment is younger than `lag_ms`, so that the segment may
    /// not be compacted yet. Uses a temporary cache, because no consumer is reading the segment.
    fn is_within_min_lag(
        &self,
        segment: &Segment,
        lag_ms: u64,
        now_ms: i64,
    ) -> Result<bool, LogError> {
        if lag_ms == 0 {
            return Ok(false);
        }
        let newest = segment.largest_timestamp(&*self.env.disk, &Mutex::default())?;
        let lag = i64::try_from(lag_ms).unwrap_or(i64::MAX);
        Ok(newest.0 > now_ms.saturating_sub(lag))
    }

    /// Whether the first record of the segment is older than `lag_ms`, so that compaction is
    /// overdue. Without a first timestamp, uses the segment's newest time. Uses a temporary cache,
    /// because no consumer is reading the segment.
    fn exceeds_max_lag(
        &self,
        segment: &Segment,
        lag_ms: u64,
        now_ms: i64,
    ) -> Result<bool, LogError> {
        let file = segment.file(&*self.env.disk, &Mutex::default())?;
        let oldest = match read_first_timestamp(&*file, segment)? {
            Some(timestamp) => timestamp,
            None => segment.largest_timestamp(&*self.env.disk, &Mutex::default())?,
        };
        let lag = i64::try_from(lag_ms).unwrap_or(i64::MAX);
        Ok(oldest.0 < now_ms.saturating_sub(lag))
    }
}

/// Groups the consecutive segments with records before the offset `end`, so that compaction can
/// merge each group into one segment. A group respects the limits on segment size, index size and
/// relative offsets. A damaged segment gets its own group.
pub(crate) fn group_segments_by_size<'a>(
    segments: &'a [Arc<Segment>],
    end: Offset,
    config: &LogConfig,
) -> Vec<&'a [Arc<Segment>]> {
    let count = segments.partition_point(|segment| segment.base_offset < end);
    let mut remaining = segments.get(..count).unwrap_or_default();
    let mut groups = Vec::new();
    while let Some(first) = remaining.first() {
        let mut group_bytes: u64 = 0;
        let fits = |segment: &&Arc<Segment>| {
            if segment.has_damage() {
                return false;
            }
            let segment_end = segment.end();
            group_bytes += u64::from(segment_end.size);
            let index_entries =
                group_bytes / u64::from(config.index_interval_bytes.max(BATCH_BYTES_MIN)) + 2;
            let index_bytes = index_entries * u64::try_from(TIME_ENTRY_LEN).unwrap_or(u64::MAX);
            group_bytes <= u64::from(config.segment_bytes)
                && index_bytes <= u64::from(config.segment_index_bytes)
                && segment_end.next_offset - first.base_offset <= i64::from(i32::MAX)
        };

        let group_len = remaining.iter().take_while(fits).count().max(1);
        let (group, after_group) = remaining.split_at(group_len);
        groups.push(group);
        remaining = after_group;
    }
    groups
}
