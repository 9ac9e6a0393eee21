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
//! - Tombstones and markers stay from [`Log::retain_tombstones_from`] on, and while a segment is
//!   damaged.
//!
//! A run stops when it finds damaged data, before it replaces the affected segments.
//!
//! Locks: `run_lock` for the whole run, and the log's `sync_lock` only for each swap. A run never
//! waits for appends or readers.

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
use self::filter::{BatchFilter, RecordSelection};
use self::hash::HashSecret;
use self::key_map::{KeyMap, KeyMapLimits, LOOKUP_GROUP_SIZE};
use self::meter::IoMeter;
pub use self::plan::CleanableRange;
use self::rewrite::check_base_offset;
use self::transactions::{TransactionScan, TransactionTracker};
use crate::error::{CompactionError, LogError, codec_error_message};
use crate::log::Log;
use crate::section::UncompressedRecords;
use crate::segment::{Segment, SegmentCache};
use crate::slice::DiskWait;
use crate::throttle::IoThrottle;
use crate::transactions::aborted::TxnIndexEntry;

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
        CompactionConfig {
            map_bytes_max: 128 << 20,
            load_factor: 0.9,
        }
    }
}

/// Why a compaction runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompactionTrigger {
    NewRecords,
    /// The log has too few new records for a regular run. This run needs no dirty part, because
    /// tombstones may have expired.
    QuietLog,
}

/// The result of one compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// The offset where the dirty part began.
    pub start_offset: Offset,
    /// Everything before this offset is compacted now.
    pub end_offset: Offset,
    /// The number of keys in the dirty part.
    pub key_count: usize,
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

impl CompactionStats {
    /// Counts a group of segments, and the one that replaces it.
    fn add_group(&mut self, group: &[Arc<Segment>], cleaned: &rewrite::CleanedSegment) {
        self.bytes_before += group
            .iter()
            .map(|old| u64::from(old.end().size))
            .sum::<u64>();
        self.bytes_after += u64::from(cleaned.segment_end.size);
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

    /// Makes compaction retain tombstones and transaction markers from `offset` on, even past their
    /// delete horizon, because another replica may still need them. The batch headers next to a
    /// change of the leader epoch stay too. Also applies to a compaction that is in progress.
    pub fn retain_tombstones_from(&self, offset: Offset) {
        self.compaction
            .tombstones_retained_from
            .store(offset.0, Ordering::Release);
    }

    /// Whether a compaction has skipped a damaged segment. If so, the next run begins at the log
    /// start once no segment is damaged.
    pub(crate) fn has_skipped_damage(&self) -> bool {
        self.compaction.has_skipped_damage.load(Ordering::Acquire)
    }

    /// Tombstones below this offset may expire.
    pub(crate) fn expirable_end(&self) -> Offset {
        self.log_end().min(Offset(
            self.compaction
                .tombstones_retained_from
                .load(Ordering::Acquire),
        ))
    }

    /// Compacts the log below the offset `limit`, as far as the keys fit into the key map. Returns
    /// `None` if there is nothing to do.
    pub fn compact(
        &self,
        limit: Offset,
        config: &CompactionConfig,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<CompactionStats>, CompactionError> {
        self.compact_with_trigger(CompactionTrigger::NewRecords, limit, config, throttle)
    }

    /// Compacts the log below the offset `limit`, one compaction at a time. Afterwards, removes the
    /// files of replaced segments whose delete delay is over. Returns `None` if there is nothing to
    /// do.
    pub(crate) fn compact_with_trigger(
        &self,
        trigger: CompactionTrigger,
        limit: Offset,
        config: &CompactionConfig,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<CompactionStats>, CompactionError> {
        let _guard = self.compaction.run_lock.lock();
        self.ensure_writable()?;
        let result = self.compact_locked(trigger, limit, config, throttle);
        // By now nothing holds on to the replaced segments.
        self.fence_dir_on_error(self.remove_expired_files())?;
        result
    }

    /// Runs one compaction: selects the sealed segments below the offset `limit`, builds the key
    /// map from the dirty ones, and rewrites the segments group by group. Returns `None` if there
    /// is nothing to do. The caller holds the compaction's `run_lock`.
    fn compact_locked(
        &self,
        trigger: CompactionTrigger,
        limit: Offset,
        config: &CompactionConfig,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<CompactionStats>, CompactionError> {
        let limit = limit.min(self.durable_end());
        let mut cleanable = self.cleanable_range(limit)?;
        let first_dirty = cleanable.first_dirty;
        let has_nothing_to_do = |end: Offset| match trigger {
            CompactionTrigger::NewRecords => end <= first_dirty,
            // A log with few new records is compacted even without a dirty part, because its
            // tombstones may have expired.
            CompactionTrigger::QuietLog => end < first_dirty || end > limit,
        };
        if has_nothing_to_do(cleanable.first_uncleanable) {
            return Ok(None);
        }
        let all_segments = self.segments.load_full();
        let log_start = self.log_start();
        // Leave segments before the log start to retention.
        let begin = all_segments.partition_point(|segment| segment.end().next_offset <= log_start);
        let end = all_segments
            .partition_point(|segment| segment.end().next_offset <= cleanable.first_uncleanable);
        // Exclude the active segment. While it is empty it also ends there, but it may get records
        // at any moment.
        let end = end.min(all_segments.len().saturating_sub(1));
        let (Some(segments), Some(later_segments)) =
            (all_segments.get(begin..end), all_segments.get(end..))
        else {
            return Ok(None);
        };
        let scanned = self
            .scan_transactions(segments, later_segments, limit)
            .map_err(CompactionError::from);
        let TransactionScan {
            aborted,
            decided_end,
        } = scanned.map_err(|error| self.explain_by_segment_change(&all_segments, error))?;
        // Stop before transactions whose markers may still be truncated.
        let end = segments.partition_point(|segment| segment.end().next_offset <= decided_end);
        let segments = segments.get(..end).unwrap_or_default();
        let Some(last_segment) = segments.last() else {
            return Ok(None);
        };
        cleanable.first_uncleanable = cleanable
            .first_uncleanable
            .min(last_segment.end().next_offset);
        if has_nothing_to_do(cleanable.first_uncleanable) {
            return Ok(None);
        }
        if self.quarantine.load().is_some() && !self.is_free_of_transactions(segments) {
            // The marker of an aborted transaction may be damaged.
            return Ok(None);
        }
        // The map lacks the keys in a quarantined range, even if a repair ends during the run.
        let had_damage = segments.iter().any(|segment| segment.has_damage());
        let mut meter = IoMeter {
            throttle,
            unreported_bytes: 0,
            bytes_read: 0,
        };
        let key_map = self
            .build_key_map(segments, &cleanable, config, &aborted, &mut meter)
            .map_err(|error| self.explain_by_segment_change(segments, error))?;
        if has_nothing_to_do(key_map.end_offset()) {
            return Ok(None);
        }

        let log_config = self.config();
        let retain_all_tombstones = AtomicI64::new(0);
        let mut has_skipped_damage =
            had_damage || (self.has_skipped_damage() && first_dirty > log_start);
        let tombstones_retained_from = &self.compaction.tombstones_retained_from;
        let mut filter = BatchFilter::new(
            self,
            RecordSelection::LatestPerKey(&key_map),
            &aborted,
            limit,
            tombstones_retained_from,
        );
        let mut stats = CompactionStats {
            start_offset: cleanable.first_dirty,
            key_count: key_map.len(),
            ..CompactionStats::default()
        };
        for group in plan::group_segments_by_size(segments, key_map.end_offset(), &log_config) {
            if group.iter().any(|segment| segment.has_damage()) {
                // Leave damaged segments alone, so that somebody can still try to recover records
                // from them.
                has_skipped_damage = true;
                continue;
            }

            if has_skipped_damage {
                // Without its tombstone, a value in a skipped segment would come back.
                filter.tombstones_retained_from = &retain_all_tombstones;
            }

            let cleaned = self
                .rewrite_group(group, &aborted, &mut filter, &log_config, &mut meter)
                .map_err(|error| self.explain_by_segment_change(group, error))?;
            stats.add_group(group, &cleaned);
            self.replace_segments(group, &cleaned, &log_config)?;
        }
        stats.end_offset = key_map.end_offset();
        stats.bytes_read = meter.bytes_read;
        self.set_cleaned_end(stats.end_offset);
        self.compaction
            .has_skipped_damage
            .store(has_skipped_damage, Ordering::Release);
        Ok(Some(stats))
    }

    /// Replaces a storage error with [`CompactionError::SegmentsChanged`] if retention or
    /// truncation has removed one of `segments_read` in the meantime, because that explains the
    /// error.
    fn explain_by_segment_change(
        &self,
        segments_read: &[Arc<Segment>],
        error: CompactionError,
    ) -> CompactionError {
        let current_segments = self.segments.load();
        let is_in_log = |segment: &Arc<Segment>| {
            current_segments
                .iter()
                .any(|current_segment| Arc::ptr_eq(current_segment, segment))
        };
        match error {
            CompactionError::Storage(_) if !segments_read.iter().all(is_in_log) => {
                CompactionError::SegmentsChanged
            }
            error => error,
        }
    }

    fn is_free_of_transactions(&self, segments: &[Arc<Segment>]) -> bool {
        let transaction_free_end =
            Offset(self.compaction.transaction_free_end.load(Ordering::Acquire));
        segments
            .last()
            .is_none_or(|last| transaction_free_end >= last.end().next_offset)
    }

    /// Finds the aborted transactions in `segments`. Their markers may be in `later_segments`, and
    /// count only below the offset `limit`. Remembers up to which offset the log has no
    /// transactional batches, so that the next scan starts there.
    fn scan_transactions(
        &self,
        segments: &[Arc<Segment>],
        later_segments: &[Arc<Segment>],
        limit: Offset,
    ) -> Result<TransactionScan, LogError> {
        let cached_end = &self.compaction.transaction_free_end;
        let mut transaction_free_end =
            Offset(cached_end.load(Ordering::Acquire)).max(self.log_start());
        let scan = TransactionScan::scan(
            self,
            segments,
            later_segments,
            limit,
            &mut transaction_free_end,
        )?;
        cached_end.store(transaction_free_end.0, Ordering::Release);
        Ok(scan)
    }

    /// Builds the map from each record key in the dirty part of the log to its last offset, batch
    /// by batch, until the map is full. Skips control batches and the records of aborted
    /// transactions.
    fn build_key_map(
        &self,
        segments: &[Arc<Segment>],
        cleanable: &CleanableRange,
        config: &CompactionConfig,
        aborted: &[TxnIndexEntry],
        meter: &mut IoMeter<'_>,
    ) -> Result<KeyMap, CompactionError> {
        let disk = &*self.env.disk;
        let cache = Mutex::new(SegmentCache::default());
        let secret = HashSecret::from_bytes(self.env.random.id());
        let size = KeyMapLimits {
            bytes_max: config.map_bytes_max,
            load_factor: config.load_factor,
        };
        let first_dirty = cleanable.first_dirty;
        let mut map = KeyMap::new(size, secret, first_dirty, cleanable.first_uncleanable);
        let mut transactions = TransactionTracker::starting_at(aborted, first_dirty);
        let mut hashed_keys = Vec::with_capacity(LOOKUP_GROUP_SIZE);
        let decompressed_bytes_max = self.config.load().decompressed_bytes_max;

        for segment in segments
            .iter()
            .filter(|segment| segment.end().next_offset > first_dirty)
        {
            let path = segment.path();
            let segment_end = segment.end();
            let file = segment.file(disk, &cache)?;
            let start_position = if segment.base_offset < first_dirty {
                self.find_batch(segment, &*file, segment_end, first_dirty, DiskWait::Allowed)?
                    .map(|(position, _)| position)
            } else {
                Some(0)
            };

            let Some(start_position) = start_position else {
                continue;
            };
            let mut previous_end = segment.base_offset;
            let mut walk = segment.batches(&*file, start_position, segment_end.size);
            while let Some((position, batch)) = walk
                .next()
                .map_err(|error| error.into_log_error(&path, map.end_offset()))?
            {
                let header = batch.header;
                meter.count_read(header.size_in_bytes())?;
                check_base_offset(segment, &header, position, previous_end)?;
                previous_end = header.next_offset();

                let is_skipped = if header.attributes.is_control() {
                    transactions.on_control_batch(&batch);
                    true
                } else {
                    // True for a batch of an aborted transaction.
                    transactions.on_data_batch(&header)
                };

                let record_count = usize::try_from(header.record_count).unwrap_or(0);
                if is_skipped || record_count == 0 {
                    map.advance_end_offset(header.next_offset());
                    continue;
                }
                let fits = map.try_reserve(record_count, header.last_offset());
                if !fits {
                    return Ok(map);
                }

                let damage_error = |what: String| LogError::Damaged {
                    path: path.clone(),
                    position: u64::from(position),
                    offset: header.base_offset,
                    what,
                };

                let section = UncompressedRecords::from_batch(&batch, decompressed_bytes_max)
                    .map_err(|error| damage_error(codec_error_message(&error)))?;
                let mut records = batch.records(&section).peekable();
                while records.peek().is_some() {
                    hashed_keys.clear();
                    for record in records.by_ref().take(LOOKUP_GROUP_SIZE) {
                        let record = record.map_err(|error| damage_error(error.to_string()))?;
                        let offset = header.base_offset.plus(i64::from(record.offset_delta));
                        let key = if offset >= first_dirty {
                            record.key
                        } else {
                            None
                        };
                        hashed_keys.extend(key.map(|key| (map.hash_key(key), offset)));
                    }
                    map.prefetch_slots(hashed_keys.iter().map(|(key, _)| *key));
                    for (key, offset) in &hashed_keys {
                        map.put(*key, *offset);
                    }
                }
                map.advance_end_offset(header.next_offset());
            }
            map.advance_end_offset(segment_end.next_offset);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests;
