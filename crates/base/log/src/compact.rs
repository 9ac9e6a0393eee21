//! Compaction: keeps only the last record of each key.
//!
//! A run reads the dirty part of the log, which begins where the last run ended, and notes the last
//! offset of each key in a map of limited size. Then it goes through the segments from the start of
//! the log, writes the records that are still needed to new segments, merging small ones, and
//! replaces the old segments with the result ([`swap`]).
//!
//! Invariants:
//! - Offsets do not change. A batch that is kept retains its first and last offset, and a segment
//!   retains the header of its last batch, so its end does not change.
//! - Only sealed segments are compacted that lie completely below the limit (the high watermark),
//!   the durable end and the first open transaction. A transaction counts as open if its marker is
//!   not below these. Everything that was compacted is below the recovery point on disk.
//! - A record is removed only if there is a later one with the same key, if it is a tombstone or
//!   marker past its delete horizon, or if its transaction was aborted. Segments are replaced in
//!   order, so at any moment the log is a history that a consumer may have seen.
//! - Tombstones and markers stay from [`Log::keep_marks_from`] on, and while a segment is damaged.
//!
//! A run stops when it finds damaged data, before it replaces the affected segments.
//!
//! Locks: `running` for the whole run, and `syncing` only for each swap. A run never waits for
//! appends or readers.

mod filter;
mod free;
pub(crate) mod hash;
mod key_map;
mod meter;
pub(crate) mod plan;
mod rewrite;
pub(crate) mod state;
pub(crate) mod swap;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use records::Offset;

pub use self::filter::OffsetSet;
use self::filter::{Filter, Selection};
use self::hash::Secret;
use self::key_map::{KeyMap, LOOKED_UP_TOGETHER, MapSize};
use self::meter::Meter;
pub use self::plan::Cleanable;
use self::rewrite::check_base_offset;
use self::transactions::{TransactionScan, Transactions};
use crate::error::{CompactionError, LogError, codec_text};
use crate::log::Log;
use crate::pace::Pace;
use crate::section::Section;
use crate::segment::{Segment, SegmentCache};
use crate::slice::Wait;
use crate::transactions::aborted::Entry;

/// The size of the key map.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionConfig {
    /// The maximum size of the map in bytes. A key takes 16.
    pub map_bytes_max: usize,
    /// The maximum share of slots that may be used.
    pub load_factor: f64,
}

impl Default for CompactionConfig {
    fn default() -> CompactionConfig {
        CompactionConfig { map_bytes_max: 128 << 20, load_factor: 0.9 }
    }
}

/// Why a compaction runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    NewRecords,
    /// The log has too few new records for a regular run. This run needs no dirty part, because tombstones may have expired.
    QuietLog,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// The offset where the dirty part began.
    pub from: Offset,
    /// Everything before this offset is compacted now.
    pub end: Offset,
    /// The number of keys in the dirty part.
    pub keys: usize,
    /// The number of bytes read, for the map and for rewriting together.
    pub bytes_read: u64,
    /// The size of the replaced segments in bytes.
    pub bytes_before: u64,
    /// The size of the new segments in bytes.
    pub bytes_after: u64,
    /// The number of replaced segments.
    pub segments_before: usize,
    /// The number of new segments.
    pub segments_after: usize,
}

impl Compacted {
    /// Counts a group of segments, and the one that replaces it.
    fn count(&mut self, group: &[Arc<Segment>], cleaned: &rewrite::CleanedSegment) {
        self.bytes_before += group.iter().map(|old| u64::from(old.extent().size)).sum::<u64>();
        self.bytes_after += u64::from(cleaned.extent.size);
        self.segments_before += group.len();
        self.segments_after += 1;
    }
}

impl Log {
    /// The offset up to which the log was compacted, if known.
    #[must_use]
    pub fn cleaned_end(&self) -> Option<Offset> {
        let end = self.compaction.cleaned_end.load(Ordering::Acquire);
        (end >= 0).then_some(Offset(end))
    }

    /// Sets the offset up to which the log was compacted, from the cleaner's checkpoint.
    pub fn set_cleaned_end(&self, end: Offset) {
        self.compaction.cleaned_end.store(end.0, Ordering::Release);
    }

    /// Keeps tombstones and transaction markers from `offset` on, even past their delete horizon, because another
    /// replica may still need them. The headers next to a change of the leader epoch stay too. Also holds for a run that is under way.
    pub fn keep_marks_from(&self, offset: Offset) {
        self.compaction.marks_kept_from.store(offset.0, Ordering::Release);
    }

    /// Whether a compaction has skipped a damaged segment. If so, the next run begins at the log start once no segment is damaged.
    pub(crate) fn has_skipped_damage(&self) -> bool {
        self.compaction.has_skipped.load(Ordering::Acquire)
    }

    /// Tombstones below this offset may expire.
    pub(crate) fn expirable_end(&self) -> Offset {
        self.log_end().min(Offset(self.compaction.marks_kept_from.load(Ordering::Acquire)))
    }

    /// Compacts the log below `limit`, as far as the key map has room. Returns `None` if there is
    /// nothing to do.
    pub fn compact(
        &self,
        limit: Offset,
        config: &CompactionConfig,
        pace: &dyn Pace,
    ) -> Result<Option<Compacted>, CompactionError> {
        self.compact_for(Trigger::NewRecords, limit, config, pace)
    }

    /// Like [`Log::compact`], for the given trigger. Afterwards, removes the files of deleted segments whose delay is over.
    pub(crate) fn compact_for(
        &self,
        trigger: Trigger,
        limit: Offset,
        config: &CompactionConfig,
        pace: &dyn Pace,
    ) -> Result<Option<Compacted>, CompactionError> {
        let _one_at_a_time = self.compaction.running.lock();
        self.check_open()?;
        let compacted = self.compact_locked(trigger, limit, config, pace);
        // By now nothing holds on to the replaced segments.
        self.fencing(self.remove_due())?;
        compacted
    }

    /// Runs one compaction: selects the sealed segments below `limit`, builds the key map from the dirty ones, and rewrites the
    /// segments group by group. The caller holds the `running` lock.
    fn compact_locked(
        &self,
        trigger: Trigger,
        limit: Offset,
        config: &CompactionConfig,
        pace: &dyn Pace,
    ) -> Result<Option<Compacted>, CompactionError> {
        let limit = limit.min(self.durable_end());
        let mut plan = self.cleanable(limit)?;
        let first_dirty = plan.first_dirty;
        let is_needless = |end: Offset| match trigger {
            Trigger::NewRecords => end <= first_dirty,
            Trigger::QuietLog => end < first_dirty || end > limit,
        };
        if is_needless(plan.first_uncleanable) {
            return Ok(None);
        }
        let all = self.segments.load_full();
        let log_start = self.log_start();
        // Leave segments before the log start to retention.
        let begin = all.partition_point(|segment| segment.extent().next <= log_start);
        let end = all.partition_point(|segment| segment.extent().next <= plan.first_uncleanable);
        // Exclude the active segment. While it is empty it also ends there, but it may get records
        // at any moment.
        let end = end.min(all.len().saturating_sub(1));
        let (Some(segments), Some(later_segments)) = (all.get(begin..end), all.get(end..)) else {
            return Ok(None);
        };
        let scanned =
            self.scan_transactions(segments, later_segments, limit).map_err(CompactionError::from);
        let TransactionScan { aborted, settled } =
            scanned.map_err(|error| self.unless_changed(&all, error))?;
        let end = segments.partition_point(|segment| segment.extent().next <= settled);
        let segments = segments.get(..end).unwrap_or_default();
        let Some(last) = segments.last() else { return Ok(None) };
        plan.first_uncleanable = plan.first_uncleanable.min(last.extent().next);
        if is_needless(plan.first_uncleanable) {
            return Ok(None);
        }
        if self.quarantine.load().is_some() && !self.is_free_of_transactions(segments) {
            // The marker of an aborted transaction may be damaged.
            return Ok(None);
        }
        // The map lacks the keys in a quarantined range (a hole), even if a repair ends during the run.
        let had_holes = segments.iter().any(|segment| segment.has_holes());
        let mut meter = Meter { pace, waiting: 0, read: 0 };
        let map = self
            .fill_map(segments, &plan, config, &aborted, &mut meter)
            .map_err(|error| self.unless_changed(segments, error))?;
        if is_needless(map.end()) {
            return Ok(None);
        }

        let settings = self.config();
        let keep_all_marks = AtomicI64::new(0);
        let mut has_skipped = had_holes || (self.has_skipped_damage() && first_dirty > log_start);
        let marks_kept_from = &self.compaction.marks_kept_from;
        let mut filter =
            Filter::new(self, Selection::Latest(&map), &aborted, limit, marks_kept_from);
        let mut done =
            Compacted { from: plan.first_dirty, keys: map.len(), ..Compacted::default() };
        for group in plan::groups(segments, map.end(), &settings) {
            if group.iter().any(|segment| segment.has_holes()) {
                // Leave damaged segments alone, so that somebody can still try to recover records
                // from them.
                has_skipped = true;
                continue;
            }

            if has_skipped {
                // Without its tombstone, a value in a skipped segment would come back.
                filter.marks_kept_from = &keep_all_marks;
            }

            let cleaned = self
                .rewrite(group, &aborted, &mut filter, &settings, &mut meter)
                .map_err(|error| self.unless_changed(group, error))?;
            done.count(group, &cleaned);
            self.replace(group, &cleaned, &settings)?;
        }
        done.end = map.end();
        done.bytes_read = meter.read;
        self.set_cleaned_end(done.end);
        self.compaction.has_skipped.store(has_skipped, Ordering::Release);
        Ok(Some(done))
    }

    /// Replaces an error with [`CompactionError::Changed`] if one of the segments was deleted in
    /// the meantime, because that explains the error.
    fn unless_changed(
        &self,
        segments_read: &[Arc<Segment>],
        error: CompactionError,
    ) -> CompactionError {
        let current = self.segments.load();
        let is_there =
            |segment: &Arc<Segment>| current.iter().any(|known| Arc::ptr_eq(known, segment));
        match error {
            CompactionError::Storage(_) if !segments_read.iter().all(is_there) => {
                CompactionError::Changed
            }
            error => error,
        }
    }

    fn is_free_of_transactions(&self, segments: &[Arc<Segment>]) -> bool {
        let free = Offset(self.compaction.free_of_transactions.load(Ordering::Acquire));
        segments.last().is_none_or(|last| free >= last.extent().next)
    }

    /// Finds the aborted transactions in `segments`, whose markers may be in the later segments `rest`. Remembers up to which offset
    /// the log has no transactional batches, so that the next scan starts there.
    fn scan_transactions(
        &self,
        segments: &[Arc<Segment>],
        rest: &[Arc<Segment>],
        limit: Offset,
    ) -> Result<TransactionScan, LogError> {
        let free = &self.compaction.free_of_transactions;
        let mut free_below = Offset(free.load(Ordering::Acquire)).max(self.log_start());
        let scanned = TransactionScan::scan(self, segments, rest, limit, &mut free_below)?;
        free.store(free_below.0, Ordering::Release);
        Ok(scanned)
    }

    /// Adds the keys of the dirty part to the map, batch by batch, until the map is full.
    fn fill_map(
        &self,
        segments: &[Arc<Segment>],
        plan: &Cleanable,
        config: &CompactionConfig,
        aborted: &[Entry],
        meter: &mut Meter<'_>,
    ) -> Result<KeyMap, CompactionError> {
        let disk = &*self.env.disk;
        let warm = Mutex::new(SegmentCache::default());
        let secret = Secret::of(self.env.random.id());
        let size = MapSize { bytes_max: config.map_bytes_max, load_factor: config.load_factor };
        let from = plan.first_dirty;
        let mut map = KeyMap::new(size, secret, from, plan.first_uncleanable);
        let mut transactions = Transactions::from(aborted, from);
        let mut looked_up = Vec::with_capacity(LOOKED_UP_TOGETHER);
        let decompressed_bytes_max = self.config.load().decompressed_bytes_max;

        for segment in segments.iter().filter(|segment| segment.extent().next > from) {
            let path = segment.path();
            let extent = segment.extent();
            let file = segment.file(disk, &warm)?;
            let start = if segment.base < from {
                self.find(segment, &*file, extent, from, Wait::ForDisk)?
                    .map(|(position, _)| position)
            } else {
                Some(0)
            };

            let Some(start) = start else { continue };
            let mut previous_end = segment.base;
            let mut walk = segment.batches(&*file, start, extent.size);
            while let Some((position, batch)) =
                walk.next().map_err(|error| error.in_file(&path, map.end()))?
            {
                let header = batch.header;
                meter.read(header.size_in_bytes())?;
                check_base_offset(segment, &header, position, previous_end)?;
                previous_end = header.next_offset();

                let without_keys = if header.attributes.is_control() {
                    transactions.control(&batch);
                    true
                } else {
                    transactions.data(&header)
                };

                let count = usize::try_from(header.record_count).unwrap_or(0);
                if without_keys || count == 0 {
                    map.entered(header.next_offset());
                    continue;
                }
                if !map.make_room(count, header.last_offset()) {
                    return Ok(map);
                }

                let damaged = |what: String| LogError::Damaged {
                    path: path.clone(),
                    position: u64::from(position),
                    offset: header.base_offset,
                    what,
                };

                let section = Section::of(&batch, decompressed_bytes_max)
                    .map_err(|error| damaged(codec_text(&error)))?;
                let mut records = batch.records(&section).peekable();
                while records.peek().is_some() {
                    looked_up.clear();
                    for record in records.by_ref().take(LOOKED_UP_TOGETHER) {
                        let record = record.map_err(|error| damaged(error.to_string()))?;
                        let offset = header.base_offset.plus(i64::from(record.offset_delta));
                        let key = if offset >= from { record.key } else { None };
                        looked_up.extend(key.map(|key| (map.hashed(key), offset)));
                    }
                    map.fetch(looked_up.iter().map(|(key, _)| *key));
                    for (key, offset) in &looked_up {
                        map.put(*key, *offset);
                    }
                }
                map.entered(header.next_offset());
            }
            map.entered(extent.next);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests;
