//! Frees the records that nobody needs from the middle of a log. The others stay at their offsets.
//!
//! Segments are rewritten as in compaction, but only if at least half of their bytes go. So a log takes at most twice its needed bytes,
//! and each byte that is written has freed another. All transaction markers stay, because a replica that is away may need them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::filter::{Filter, Selection, needed_count};
use super::meter::Meter;
use super::transactions::TransactionScan;
use super::{Compacted, OffsetSet};
use crate::error::{CompactionError, LogError};
use crate::log::Log;
use crate::pace::Pace;
use crate::rescan::each_header;
use crate::segment::Segment;

/// A segment below this share of `segment.bytes` is merged with neighbours that are rewritten anyway.
const SMALL_SEGMENT_DIVISOR: u64 = 16;

/// The size of some segments, and about how much of it is needed.
#[derive(Clone, Copy, Default)]
struct Usage {
    bytes: u64,
    needed_bytes: u64,
}

impl Usage {
    fn plus(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes + other.bytes,
            needed_bytes: self.needed_bytes + other.needed_bytes,
        }
    }

    fn is_sparse(self) -> bool {
        self.bytes > 2 * self.needed_bytes
    }
}

impl Log {
    /// Removes the records that are not `needed` from the sealed segments below `limit`, where that is worth it. The records of a
    /// transaction stay until its marker is below `committed`.
    pub fn free(
        &self,
        needed: &OffsetSet,
        limit: Offset,
        committed: Offset,
        pace: &dyn Pace,
    ) -> Result<Compacted, CompactionError> {
        let _one_at_a_time = self.compaction.running.lock();
        self.check_open()?;
        let freed = self.free_locked(needed, limit.min(self.durable_end()), committed, pace);

        // By now nothing holds on to the replaced segments.
        self.fencing(self.remove_due())?;
        freed
    }

    /// The parts of `offsets` from which [`Log::free`] may have removed records since the log was opened.
    #[must_use]
    pub fn freed_among(&self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let freed = self.compaction.freed.lock();
        let clip = |part: &Range<Offset>| part.start.max(offsets.start)..part.end.min(offsets.end);
        freed.overlapping(offsets).map(clip).collect()
    }

    fn free_locked(
        &self,
        needed: &OffsetSet,
        limit: Offset,
        committed: Offset,
        pace: &dyn Pace,
    ) -> Result<Compacted, CompactionError> {
        let all = self.segments.load_full();
        let log_start = self.log_start();
        let sealed = all.len().saturating_sub(1);
        let end = all.partition_point(|segment| segment.extent().next <= limit).min(sealed);
        let begin = all.partition_point(|segment| segment.extent().next <= log_start).min(end);
        let segments = &all[begin..end];

        let changed = |error: LogError| self.unless_changed(&all, error.into());
        let groups = self.sparse_groups(segments, needed).map_err(changed)?;
        // The marker of an aborted transaction may be damaged.
        let has_damage = self.quarantine.load().is_some();
        let mut done = Compacted { from: log_start, ..Compacted::default() };
        if groups.is_empty() || has_damage {
            return Ok(done);
        }

        let TransactionScan { aborted, settled } =
            self.scan_transactions(segments, &all[end..], committed).map_err(changed)?;
        let settings = self.config();
        let keep_all_marks = AtomicI64::new(0);
        let mut meter = Meter { pace, waiting: 0, read: 0 };

        for group in groups {
            let (Some(first), Some(last)) = (group.first(), group.last()) else { continue };
            let offsets = first.base..last.extent().next;
            if offsets.end > settled {
                break;
            }
            self.compaction.freed.lock().extend(needed.gaps(&offsets));

            let selection = Selection::Offsets(needed);
            let mut filter = Filter::new(self, selection, &aborted, limit, &keep_all_marks);
            let cleaned = self
                .rewrite(group, &aborted, &mut filter, &settings, &mut meter)
                .map_err(|error| self.unless_changed(group, error))?;
            done.count(group, &cleaned);
            done.end = offsets.end;
            self.replace(group, &cleaned, &settings)?;
        }
        Ok(Compacted { bytes_read: meter.read, ..done })
    }

    /// The runs of segments that are worth rewriting. The needed records of each run fit into one segment.
    fn sparse_groups<'a>(
        &self,
        segments: &'a [Arc<Segment>],
        needed: &OffsetSet,
    ) -> Result<Vec<&'a [Arc<Segment>]>, LogError> {
        let segment_bytes = u64::from(self.config.load().segment_bytes);
        let mut runs: Vec<(Range<usize>, Usage)> = Vec::new();

        for (index, segment) in segments.iter().enumerate() {
            let usage = self.usage_of(segment, needed)?;
            if !usage.is_sparse() && usage.bytes > segment_bytes / SMALL_SEGMENT_DIVISOR {
                continue;
            }
            match runs.last_mut() {
                Some((run, sum))
                    if run.end == index
                        && sum.plus(usage).needed_bytes <= segment_bytes / 2
                        && segment.extent().next - segments[run.start].base
                            <= i64::from(i32::MAX) =>
                {
                    run.end += 1;
                    *sum = sum.plus(usage);
                }
                _ => runs.push((index..index + 1, usage)),
            }
        }
        let sparse = runs.into_iter().filter(|(_, usage)| usage.is_sparse());
        Ok(sparse.map(|(run, _)| &segments[run]).collect())
    }

    /// Estimates a segment's usage from its batch headers. It reads nothing if all of the segment is needed.
    fn usage_of(&self, segment: &Arc<Segment>, needed: &OffsetSet) -> Result<Usage, LogError> {
        let extent = segment.extent();
        let bytes = u64::from(extent.size);
        // Retention frees what lies below the log start, once the whole segment does.
        let offsets = segment.base.max(self.log_start())..extent.next;
        if offsets.is_empty() || segment.has_holes() || needed.gaps(&offsets).next().is_none() {
            return Ok(Usage { bytes, needed_bytes: bytes });
        }

        let mut usage = Usage { bytes, needed_bytes: 0 };
        let segments = std::slice::from_ref(segment);
        each_header(&*self.env.disk, &Mutex::default(), segments, segment.base, |_, header, _| {
            usage.needed_bytes += needed_bytes(header, needed);
            Ok(())
        })?;
        Ok(usage)
    }
}

/// About how many bytes of a batch stay, if its records are equally large.
fn needed_bytes(header: &BatchHeader, needed: &OffsetSet) -> u64 {
    let bytes = header.size_in_bytes() as u64;
    let count = u64::from(header.record_count.unsigned_abs());
    if count == 0 || header.attributes.is_control() {
        return bytes;
    }
    bytes * needed_count(header, needed).min(count) / count
}
