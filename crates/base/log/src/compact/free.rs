//! Frees the records that nobody needs from the middle of a log. The others stay at their offsets.
//!
//! Segments are rewritten as in compaction, but only if at least half of their bytes go. So a log
//! takes at most twice its needed bytes, and each byte that is written has freed another. All
//! transaction markers stay, because a replica that is away may need them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::filter::{BatchFilter, RecordSelection, count_needed_offsets};
use super::meter::IoMeter;
use super::transactions::TransactionScan;
use super::{CompactionStats, OffsetSet};
use crate::error::{CompactionError, LogError};
use crate::log::Log;
use crate::rescan::for_each_header;
use crate::segment::Segment;
use crate::throttle::IoThrottle;

/// A segment below this share of `segment.bytes` is merged with neighbours that are rewritten
/// anyway.
const SMALL_SEGMENT_DIVISOR: u64 = 16;

/// The size of some segments, and about how much of it is needed.
#[derive(Clone, Copy, Default)]
struct SegmentUsage {
    bytes: u64,
    needed_bytes: u64,
}

impl SegmentUsage {
    fn plus(self, other: SegmentUsage) -> SegmentUsage {
        SegmentUsage {
            bytes: self.bytes + other.bytes,
            needed_bytes: self.needed_bytes + other.needed_bytes,
        }
    }

    /// Whether a rewrite would free more than half of the bytes.
    fn is_sparse(self) -> bool {
        self.bytes > 2 * self.needed_bytes
    }
}

impl Log {
    /// Reclaims disk space by removing the records whose offsets are not in `needed_offsets` from
    /// the sealed segments below `limit`. Rewrites segments only where more than half of the bytes
    /// go. The records of a transaction stay until its marker is below `committed_end`.
    pub fn remove_unneeded_records(
        &self,
        needed_offsets: &OffsetSet,
        limit: Offset,
        committed_end: Offset,
        throttle: &dyn IoThrottle,
    ) -> Result<CompactionStats, CompactionError> {
        let _guard = self.compaction.run_lock.lock();
        self.ensure_writable()?;
        let result = self.remove_unneeded_locked(
            needed_offsets,
            limit.min(self.durable_end()),
            committed_end,
            throttle,
        );

        // By now nothing holds on to the replaced segments.
        self.fence_dir_on_error(self.remove_expired_files())?;
        result
    }

    /// The parts of `offsets` from which [`Log::remove_unneeded_records`] may have removed records
    /// since the log was opened.
    #[must_use]
    pub fn removed_ranges_in(&self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let removed_offsets = self.compaction.removed_offsets.lock();
        let clip =
            |range: &Range<Offset>| range.start.max(offsets.start)..range.end.min(offsets.end);
        removed_offsets.overlapping(offsets).map(clip).collect()
    }

    /// Rewrites the sealed segments below `limit` that mostly hold records outside of
    /// `needed_offsets`, without those records. Stops before a transaction whose marker is not
    /// below `committed_end`. The caller holds the compaction's `run_lock`.
    fn remove_unneeded_locked(
        &self,
        needed_offsets: &OffsetSet,
        limit: Offset,
        committed_end: Offset,
        throttle: &dyn IoThrottle,
    ) -> Result<CompactionStats, CompactionError> {
        let all_segments = self.segments.load_full();
        let log_start = self.log_start();
        let sealed_count = all_segments.len().saturating_sub(1);
        let end = all_segments
            .partition_point(|segment| segment.end().next_offset <= limit)
            .min(sealed_count);
        let begin = all_segments
            .partition_point(|segment| segment.end().next_offset <= log_start)
            .min(end);
        let segments = &all_segments[begin..end];

        let to_error =
            |error: LogError| self.explain_by_segment_change(&all_segments, error.into());
        let groups = self
            .group_sparse_segments(segments, needed_offsets)
            .map_err(to_error)?;
        // A log with quarantined records is left alone, because the marker of an aborted
        // transaction may be among them.
        let has_damage = self.quarantine.load().is_some();
        let mut stats = CompactionStats {
            start_offset: log_start,
            ..CompactionStats::default()
        };
        if groups.is_empty() || has_damage {
            return Ok(stats);
        }

        let TransactionScan {
            aborted,
            decided_end,
        } = self
            .scan_transactions(segments, &all_segments[end..], committed_end)
            .map_err(to_error)?;
        let config = self.config();
        // A replica that is away may still need the transaction markers.
        let retain_all_markers = AtomicI64::new(0);
        let mut meter = IoMeter {
            throttle,
            unreported_bytes: 0,
            bytes_read: 0,
        };

        for group in groups {
            let (Some(first), Some(last)) = (group.first(), group.last()) else {
                continue;
            };
            let offsets = first.base_offset..last.end().next_offset;
            if offsets.end > decided_end {
                break;
            }
            self.compaction
                .removed_offsets
                .lock()
                .extend(needed_offsets.gaps(&offsets));

            let selection = RecordSelection::Offsets(needed_offsets);
            let mut filter =
                BatchFilter::new(self, selection, &aborted, limit, &retain_all_markers);
            let cleaned = self
                .rewrite_group(group, &aborted, &mut filter, &config, &mut meter)
                .map_err(|error| self.explain_by_segment_change(group, error))?;
            stats.add_group(group, &cleaned);
            stats.end_offset = offsets.end;
            self.replace_segments(group, &cleaned, &config)?;
        }
        Ok(CompactionStats {
            bytes_read: meter.bytes_read,
            ..stats
        })
    }

    /// Groups consecutive segments that are worth rewriting, because less than half of their bytes
    /// belong to `needed_offsets`. Small segments are merged with such neighbours. The needed
    /// records of each group fit into one segment.
    fn group_sparse_segments<'a>(
        &self,
        segments: &'a [Arc<Segment>],
        needed_offsets: &OffsetSet,
    ) -> Result<Vec<&'a [Arc<Segment>]>, LogError> {
        let segment_bytes = u64::from(self.config.load().segment_bytes);
        let mut groups: Vec<(Range<usize>, SegmentUsage)> = Vec::new();

        for (index, segment) in segments.iter().enumerate() {
            let usage = self.estimate_usage(segment, needed_offsets)?;
            if !usage.is_sparse() && usage.bytes > segment_bytes / SMALL_SEGMENT_DIVISOR {
                continue;
            }
            match groups.last_mut() {
                Some((indexes, group_usage))
                    if indexes.end == index
                        && group_usage.plus(usage).needed_bytes <= segment_bytes / 2
                        && segment.end().next_offset - segments[indexes.start].base_offset
                            <= i64::from(i32::MAX) =>
                {
                    indexes.end += 1;
                    *group_usage = group_usage.plus(usage);
                }
                _ => groups.push((index..index + 1, usage)),
            }
        }
        let sparse_groups = groups.into_iter().filter(|(_, usage)| usage.is_sparse());
        Ok(sparse_groups
            .map(|(indexes, _)| &segments[indexes])
            .collect())
    }

    /// Estimates from a segment's batch headers how many of its bytes belong to `needed_offsets`. A
    /// segment that is damaged, below the log start or needed as a whole counts as fully needed,
    /// and is not read.
    fn estimate_usage(
        &self,
        segment: &Arc<Segment>,
        needed_offsets: &OffsetSet,
    ) -> Result<SegmentUsage, LogError> {
        let segment_end = segment.end();
        let bytes = u64::from(segment_end.size);
        // Retention frees what lies below the log start, once the whole segment does.
        let offsets = segment.base_offset.max(self.log_start())..segment_end.next_offset;
        if offsets.is_empty()
            || segment.has_damage()
            || needed_offsets.gaps(&offsets).next().is_none()
        {
            return Ok(SegmentUsage {
                bytes,
                needed_bytes: bytes,
            });
        }

        let mut usage = SegmentUsage {
            bytes,
            needed_bytes: 0,
        };
        let segments = std::slice::from_ref(segment);
        for_each_header(
            &*self.env.disk,
            &Mutex::default(),
            segments,
            segment.base_offset,
            |_, header, _| {
                usage.needed_bytes += estimate_needed_bytes(header, needed_offsets);
                Ok(())
            },
        )?;
        Ok(usage)
    }
}

/// Estimates how many bytes of a batch belong to `needed_offsets`, assuming that its records are
/// equally large. Transaction markers and empty batches count in full.
fn estimate_needed_bytes(header: &BatchHeader, needed_offsets: &OffsetSet) -> u64 {
    let bytes = header.size_in_bytes() as u64;
    let record_count = u64::from(header.record_count.unsigned_abs());
    if record_count == 0 || header.attributes.is_control() {
        return bytes;
    }
    bytes * count_needed_offsets(header, needed_offsets).min(record_count) / record_count
}
