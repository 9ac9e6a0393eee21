//! Searches one partition for the records that have a key or an id, a step at a time.
//!
//! The log's index says where such records may be. Each is read and compared, so the index never
//! decides. Markers, hidden records and the aborted ones that the reader's isolation excludes are
//! no results.
//!
//! Invariant: a step returns every match between where it began and where it stopped, and it always
//! makes progress.

use std::collections::VecDeque;
use std::error::Error;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use coordinators::delay::limits::SECTION_BYTES_MAX;
use coordinators::delay::{has_hidden_records, strip_hidden_records};
pub use log::Direction;
use log::{FirstBatch, Log, ReadError};
use records::{Batch, Offset, Record, Timestamp, batches};
use replication::Partition;

use crate::entries::Entry;
use crate::error::{PartitionError, PartitionReadError};
use crate::read::{Isolation, RemoteLogCache, is_aborted, removed_in, to_read_error};
use crate::tiers;

/// A step ends once it has read this much, so that it holds its thread for milliseconds.
pub const SEARCH_STEP_BYTES_MAX: usize = 8 << 20;

/// A step ends once its matches have this size.
const MATCH_BYTES_MAX: usize = 1 << 20;

/// A step ends once it has this many matches, whatever the caller wants.
const MATCHES_MAX: usize = 4_096;

/// The size of a read where the index does not help.
const SCAN_READ_BYTES: usize = 64 << 10;

/// A log can only be read forwards. So a scan reads windows, which grow until they have about this
/// size.
const WINDOW_TARGET_BYTES: usize = 256 << 10;

/// The offsets in the first window.
const FIRST_WINDOW_OFFSETS: i64 = 16;

/// A search of a partition for the records with a key or a header value.
pub struct RecordSearch<'a> {
    /// The key or header value that the index is asked for. Without one, the search reads all
    /// records.
    pub index_term: Option<&'a [u8]>,
    /// An offset that may match although the index does not have the term for it.
    pub extra_offset: Option<Offset>,
    /// Decides about a record, given its offset and timestamp.
    pub matches: &'a dyn Fn(&Record<'_>, Offset, Timestamp) -> bool,
    /// The timestamps of the records.
    pub timestamps: RangeInclusive<i64>,
    /// The most matches to return.
    pub limit: usize,
    /// Whether the oldest or the newest matches come first.
    pub direction: Direction,
    /// What the reader may see.
    pub isolation: Isolation,
}

/// The result of one step of a search, which reads a limited amount.
#[derive(Debug, Default)]
pub struct SearchStep {
    /// The matches, in the order of the search.
    pub entries: Vec<Entry>,
    /// The offsets that are not searched yet.
    pub remaining: Range<Offset>,
    /// How much was read or decompressed.
    pub read_bytes: usize,
    match_bytes: usize,
}

/// The matches in some consecutive batches.
#[derive(Default)]
struct ScanWindow {
    offsets: Range<Offset>,
    /// Only those that come first in the search, if there are too many.
    entries: VecDeque<Entry>,
    read_bytes: usize,
}

impl RecordSearch<'_> {
    /// Searches the beginning of `offsets` for matching records, or their end if the search goes
    /// backwards. Reads a limited amount, and returns the matches with the offsets that remain.
    /// Waits for the disk, but not for tiered storage.
    pub fn search_step(
        &self,
        downloads: &RemoteLogCache,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Result<SearchStep, PartitionReadError> {
        loop {
            let local_start = partition.local_start();
            let step = self.try_search_step(downloads, partition, offsets.clone())?;
            // Repeat the step if records have left the disk meanwhile, because the index has
            // forgotten them.
            if partition.remote_log().is_none() || partition.local_start() == local_start {
                return Ok(step);
            }
        }
    }

    /// One attempt at a step of the search of `offsets`. Among the local records, scans those that
    /// the key index names as candidates. In tiered storage, which has no index, scans all. Stops
    /// when the step has enough matches or has read its limit.
    fn try_search_step(
        &self,
        downloads: &RemoteLogCache,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Result<SearchStep, PartitionReadError> {
        let is_empty_closed_log = partition
            .closed_log_offsets()
            .is_some_and(|(start, end)| start >= end);
        if is_empty_closed_log && partition.is_high_watermark_current() {
            return Ok(SearchStep::default());
        }

        let log = partition
            .log()
            .map_err(|error| PartitionReadError::Storage(error.to_string()))?;
        if !partition.is_high_watermark_current() {
            return Err(PartitionReadError::Partition(
                PartitionError::HighWatermarkUnknown,
            ));
        }

        if self.isolation.may_miss_markers(&log) && partition.report_damage() {
            return Err(PartitionReadError::Repairing);
        }

        let end = self.isolation.readable_end(partition);
        let local_start = log.log_start();
        let searched_range = offsets
            .start
            .max(partition.log_start_given_local(local_start))
            ..offsets.end.min(end);
        let mut step = SearchStep {
            remaining: searched_range.clone(),
            ..SearchStep::default()
        };
        let look_up = |term, offsets| {
            log.look_up_key(term, &offsets, self.timestamps.clone(), self.direction)
        };

        // Tiered storage has no index.
        let local_range = searched_range
            .start
            .max(local_start)
            .min(searched_range.end)..searched_range.end;
        // Each part is a range of offsets, and whether the index covers it.
        let mut parts = vec![(searched_range.start..local_range.start, false)];
        // The search's extra offset is scanned without the index, which may not list it.
        match self
            .extra_offset
            .filter(|extra_offset| local_range.contains(extra_offset))
        {
            Some(extra_offset) => parts.extend([
                (local_range.start..extra_offset, true),
                (extra_offset..extra_offset.next(), false),
                (extra_offset.next()..local_range.end, true),
            ]),
            None => parts.push((local_range, true)),
        }

        let source = ScanSource {
            downloads,
            partition,
            log: &log,
            end,
        };
        let mut parts = parts.into_iter();
        while let Some((part, is_indexed)) = self.direction.next_of(&mut parts) {
            let term = if is_indexed { self.index_term } else { None };
            let full_scan = term.is_none().then(|| part.clone());
            let candidates = term.map(|term| look_up(term, part)).into_iter().flatten();
            for candidate in candidates.chain(full_scan) {
                match self.scan_range(source, &candidate, &mut step) {
                    Ok(true) => {}
                    // Return the progress so far. The next step waits for the download.
                    Err(PartitionReadError::Downloading(_)) if step.remaining != searched_range => {
                        return Ok(step);
                    }
                    Err(error) if step.entries.is_empty() => return Err(error),
                    // The next step reports an error after these matches.
                    Ok(false) | Err(_) => return Ok(step),
                }
            }
        }
        Ok(SearchStep {
            remaining: Range::default(),
            ..step
        })
    }

    fn match_limit(&self) -> usize {
        self.limit.clamp(1, MATCHES_MAX)
    }

    /// Scans `range` in windows of offsets, adds its matches to `step`, and moves the step past it.
    /// A window grows while it reads little, and shrinks otherwise. Returns false if the step has
    /// reached a limit before the end of the range.
    fn scan_range(
        &self,
        source: ScanSource<'_>,
        range: &Range<Offset>,
        step: &mut SearchStep,
    ) -> Result<bool, PartitionReadError> {
        let mut next_window_len = FIRST_WINDOW_OFFSETS;
        let mut read_bytes = step.read_bytes;
        loop {
            let unscanned =
                range.start.max(step.remaining.start)..range.end.min(step.remaining.end);
            if unscanned.is_empty() {
                return Ok(true);
            }
            if step.read_bytes >= SEARCH_STEP_BYTES_MAX {
                return Ok(false);
            }

            let window_len = next_window_len.min(unscanned.end - unscanned.start);
            let requested = match self.direction {
                Direction::Forward => unscanned.start..unscanned.start.plus(window_len),
                Direction::Backward => unscanned.end.plus(-window_len)..unscanned.end,
            };
            let window = self.scan_window(source, &requested, &step.remaining)?;
            read_bytes += window.read_bytes;
            next_window_len = if window.read_bytes < WINDOW_TARGET_BYTES {
                window_len.saturating_mul(4)
            } else {
                (window_len / 2).max(1)
            };

            if self.direction == Direction::Backward && window.offsets.end < requested.end {
                // The records have become larger, so the window ended before the newest of them.
                // Discard it, and retry with a smaller one.
                next_window_len = (window_len / 16).max(1);
                continue;
            }

            step.read_bytes = read_bytes;
            if !self.take_matches(window, step) {
                return Ok(false);
            }
        }
    }

    /// Moves the matches of a scanned window into `step`, in the order of the search, and removes
    /// the window's offsets from those that remain. Returns false if the step has reached its limit
    /// on matches before the window's end.
    fn take_matches(&self, window: ScanWindow, step: &mut SearchStep) -> bool {
        let mark_searched =
            |remaining: &mut Range<Offset>, searched: Range<Offset>| match self.direction {
                Direction::Forward => remaining.start = searched.end,
                Direction::Backward => remaining.end = searched.start,
            };
        let mut entries = window.entries.into_iter();
        while let Some(entry) = self.direction.next_of(&mut entries) {
            mark_searched(&mut step.remaining, entry.offset..entry.offset.next());
            step.match_bytes += entry.bytes.len();
            step.entries.push(entry);
            if step.entries.len() >= self.match_limit() || step.match_bytes >= MATCH_BYTES_MAX {
                return false;
            }
        }

        mark_searched(&mut step.remaining, window.offsets);
        true
    }

    /// Reads the batches that cover the offsets `requested`, or the first of them if they are
    /// large, from the local log or from tiered storage. Collects their matching records anywhere
    /// in `remaining`, so that a batch with many records is read only once. Skips transaction
    /// markers and the aborted records that the isolation level hides.
    fn scan_window(
        &self,
        source: ScanSource<'_>,
        requested: &Range<Offset>,
        remaining: &Range<Offset>,
    ) -> Result<ScanWindow, PartitionReadError> {
        let ScanSource {
            downloads,
            partition,
            log,
            end,
        } = source;
        let storage_error = |error: &dyn Error| PartitionReadError::Storage(error.to_string());
        let mut window = ScanWindow {
            offsets: requested.start..requested.start,
            ..ScanWindow::default()
        };
        while window.offsets.end < requested.end && window.read_bytes < SEARCH_STEP_BYTES_MAX {
            let from = window.offsets.end;
            // For a single offset, one batch is enough. A read always returns its first batch.
            let bytes_max = if requested.end - from > 1 {
                SCAN_READ_BYTES
            } else {
                1
            };
            let (slice, remote_object) = match log.read(from, end, bytes_max) {
                Ok(slice) => (slice, None),
                Err(ReadError::OutOfRange { log_start, .. }) if from < log_start => {
                    let start = partition.log_start_given_local(log_start);
                    if from < start {
                        // Retention has deleted the records meanwhile.
                        window.offsets.end = start;
                        continue;
                    }
                    let (slice, object) = tiers::reads::read_remote(
                        downloads,
                        partition,
                        from..end,
                        bytes_max,
                        FirstBatch::AnySize,
                    )?;
                    (slice, Some(object))
                }
                Err(error) if partition.report_read_error(&error) => {
                    return Err(PartitionReadError::Repairing);
                }
                Err(error) => return Err(to_read_error(&error)),
            };

            let mut aborted = match remote_object {
                Some(object) => object.aborted(from, slice.next_offset),
                None => log
                    .aborted_transactions(from, slice.next_offset)
                    .map_err(|error| storage_error(&error))?,
            };
            aborted.retain(|transaction| self.isolation.hides_aborted(transaction));
            let removed = removed_in(partition, &slice, self.isolation)?;

            aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.marker_offset));
            let batch_bytes = slice.load().map_err(|error| storage_error(&error))?;
            let damage_error = |error: &dyn Error| {
                PartitionReadError::Damaged(format!("a batch from offset {from} on: {error}"))
            };

            // Without a batch, compaction has left nothing up to the end.
            window.offsets.end = if batch_bytes.is_empty() {
                requested.end
            } else {
                from
            };
            for batch in batches(&batch_bytes) {
                let batch = batch.map_err(|error| damage_error(&error))?;
                let header = batch.header;
                window.read_bytes += batch.bytes.len();
                if !header.attributes.is_control() && !is_aborted(&header, &aborted) {
                    self.collect_matches(&batch, remaining, &removed, &mut window)
                        .map_err(|error| damage_error(&*error))?;
                }

                window.offsets.start = window.offsets.start.min(header.base_offset);
                window.offsets.end = header.next_offset().max(from.next());
                if window.offsets.end >= requested.end || window.read_bytes >= SEARCH_STEP_BYTES_MAX
                {
                    break;
                }
            }
        }
        Ok(window)
    }

    /// Adds the matching records of a batch whose offsets lie in `remaining` to `window`. Delayed
    /// records that still wait are left out. If there are too many matches, keeps those that come
    /// first in the search's direction.
    fn collect_matches(
        &self,
        batch: &Batch<'_>,
        remaining: &Range<Offset>,
        removed: &log::OffsetSet,
        window: &mut ScanWindow,
    ) -> Result<(), Box<dyn Error>> {
        // Rewrite the batch without its hidden records, and search the result.
        if has_hidden_records(&batch.header) {
            let (visible_batches, decompressed_bytes) = strip_hidden_records(batch, Offset::ZERO)?;
            window.read_bytes += decompressed_bytes.saturating_sub(batch.bytes.len());
            return batches(&visible_batches)
                .try_for_each(|batch| self.collect_matches(&batch?, remaining, removed, window));
        }

        batch.check_crc()?;
        let record_bytes = batch.uncompressed_records(SECTION_BYTES_MAX)?;
        window.read_bytes += record_bytes.len().saturating_sub(batch.bytes.len());
        let mut records = batch.records(&record_bytes);
        let mut unparsed = &*record_bytes;
        while let Some(record) = records.next() {
            let record = record?;
            let after_record = records.rest();
            let bytes = std::mem::replace(&mut unparsed, after_record);
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            let timestamp = record.timestamp(&batch.header);

            if !remaining.contains(&offset)
                || removed.contains(&offset)
                || !self.timestamps.contains(&timestamp.0)
                || !(self.matches)(&record, offset, timestamp)
            {
                continue;
            }

            if window.entries.len() >= self.match_limit() {
                match self.direction {
                    Direction::Forward => break,
                    Direction::Backward => drop(window.entries.pop_front()),
                }
            }

            // A copy, so that a small match does not keep a large batch in memory.
            let bytes = Bytes::copy_from_slice(&bytes[..bytes.len() - after_record.len()]);
            window.entries.push_back(Entry {
                offset,
                timestamp,
                bytes,
            });
        }
        Ok(())
    }
}

/// What a scan reads from.
#[derive(Clone, Copy)]
struct ScanSource<'a> {
    downloads: &'a RemoteLogCache,
    partition: &'a Arc<Partition>,
    log: &'a Log,
    /// The end of what the reader may see.
    end: Offset,
}
