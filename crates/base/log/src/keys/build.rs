//! Builds the runs that a log lacks, and removes the files of invalid runs.
//!
//! A new run absorbs those before it that are at most twice as large. So a segment has few small
//! runs, and an entry is written a logarithmic number of times. A run never spans quarantined
//! records, because a repair may bring them back.
//!
//! Only one thread of a process may call [`Log::index_keys`].

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use env::disk::OpenMode;
use records::{HEADER_LEN, Offset};

use super::file::{KeyEntry, RunHeader};
use super::runs::{IndexRun, IndexRuns, IndexingProgress};
use super::terms::CollectedEntries;
use super::{INDEXED_TAIL_BYTES_MIN, RUN_ENTRIES_MAX, uncovered_ranges};
use crate::config::IndexedTerms;
use crate::error::LogError;
use crate::files;
use crate::index::to_relative_offset;
use crate::log::Log;
use crate::names;
use crate::segment::Segment;
use crate::slice::DiskWait;
use crate::throttle::IoThrottle;
use crate::walk::to_usize;

/// How much is read between two calls of the throttle.
const STEP_BYTES: usize = 1 << 20;

/// How long a log is left alone after a failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(30);

/// A run in memory.
struct DraftRun {
    header: RunHeader,
    terms: IndexedTerms,
    entries: Vec<KeyEntry>,
}

impl Log {
    /// Does one step of maintaining the index from record keys to offsets. Indexes the end of the
    /// log and at most one older range, or removes the index if the log should have none. Backs off
    /// after a failure. Returns whether another call may find more to do at once.
    pub fn index_keys(&self, throttle: &dyn IoThrottle) -> Result<bool, LogError> {
        let terms = self.config.load().indexed_terms();
        let had_files = self
            .key_index
            .has_files
            .fetch_or(terms.is_some(), Ordering::AcqRel);
        if (terms.is_none() && !had_files) || self.ensure_writable().is_err() {
            return Ok(false);
        }

        let mut progress = self.key_index.progress.lock();
        let log_state = (self.log_end(), Arc::downgrade(&self.segments.load()));
        let now = self.env.clock.monotonic();
        let outcome = match terms {
            Some(_) if now < progress.retry_at => Ok(false),
            Some(terms) => self.index_next_gap(terms, &mut progress, throttle),
            None => {
                progress.idle_state = None;
                let IndexRuns {
                    unchecked,
                    checked,
                    obsolete,
                } = &mut *self.key_index.runs.lock();
                obsolete.append(unchecked);
                obsolete.extend(
                    std::mem::take(checked)
                        .into_iter()
                        .map(|run| run.header.offsets),
                );
                Ok(false)
            }
        };

        let outcome = self.remove_obsolete_runs().and(outcome);
        if outcome.is_err() {
            progress.retry_at = now + RETRY_BACKOFF;
        }

        self.key_index
            .has_files
            .store(terms.is_some(), Ordering::Release);
        let has_more_work = matches!(outcome, Ok(true));
        *self.key_index.caught_up_with.lock() =
            (terms.is_some() && !has_more_work).then_some(log_state);
        // An error does not matter if the log was closed or deleted meanwhile.
        outcome.or_else(|error| {
            if self.is_closed() {
                Ok(false)
            } else {
                Err(error)
            }
        })
    }

    fn remove_obsolete_runs(&self) -> Result<(), LogError> {
        let obsolete = std::mem::take(&mut self.key_index.runs.lock().obsolete);
        let mut paths = obsolete
            .iter()
            .map(|offsets| self.dir.join(names::keys_file(offsets)));
        paths.try_for_each(|path| files::remove(&*self.env.disk, &path))
    }

    /// Adds runs (sorted files) to the key index for the end of the log and for at most one older
    /// range that no run covers. Skips quarantined ranges. Does nothing if the log is unchanged
    /// since the last idle call, or the disk is nearly full. Returns whether another call may find
    /// more to do at once.
    fn index_next_gap(
        &self,
        terms: IndexedTerms,
        progress: &mut IndexingProgress,
        throttle: &dyn IoThrottle,
    ) -> Result<bool, LogError> {
        let log_end = self.log_end();
        let damaged_ranges = self.damaged_ranges();
        let (runs, segments) = self.validate_runs(terms);

        // A new run may get the file name of an invalid one, so those are removed first.
        self.remove_obsolete_runs()?;
        let mut idle_state = Some((log_end, runs.len(), damaged_ranges.len()));
        if progress.idle_state == idle_state || self.is_low_on_disk_space() {
            return Ok(false);
        }

        progress.idle_state = None;
        let mut covered: Vec<_> = runs.iter().map(|run| run.header.offsets.clone()).collect();
        covered.extend(
            damaged_ranges
                .iter()
                .map(|damage| damage.start_offset..damage.end_offset),
        );
        covered.sort_by_key(|offsets| offsets.start);

        // Start with the newest segment, because people mostly look for recent records.
        for (segments_from_end, segment) in segments.iter().rev().enumerate() {
            let segment_offsets = segment.base_offset..segment.end().next_offset;
            let first_covered_index =
                covered.partition_point(|offsets| offsets.start < segment_offsets.start);
            let covered = covered
                .iter()
                .skip(first_covered_index.saturating_sub(1))
                .cloned();
            for gap in uncovered_ranges(segment_offsets.clone(), covered)
                .iter()
                .filter(|gap| gap.end > self.log_start())
            {
                let is_tail = segments_from_end == 0 && gap.end == segment_offsets.end;
                let bytes_min = if is_tail { INDEXED_TAIL_BYTES_MIN } else { 1 };
                let draft = self.collect_keys(terms, segment, gap, bytes_min, throttle);
                if !self.has_segment(segment) {
                    // Its file may have been cut and written again meanwhile.
                    return Ok(true);
                }

                if let Some(draft) = draft? {
                    let is_whole_tail = is_tail && draft.header.offsets.end == gap.end;
                    self.merge_and_write_run(draft, segment, &runs)?;
                    // A log under load always has a new tail, which must not hold up older gaps.
                    if !is_whole_tail {
                        return Ok(true);
                    }
                    idle_state = None;
                }
            }
        }

        progress.idle_state = idle_state;
        Ok(false)
    }

    /// Reads the first batches in `gap`, a range of offsets that the key index does not cover, and
    /// collects their keys in a draft for a new index file. `None` if the segment has fewer than
    /// `bytes_min` from there on, or if `throttle` stops the work.
    fn collect_keys(
        &self,
        terms: IndexedTerms,
        segment: &Segment,
        gap: &Range<Offset>,
        bytes_min: u32,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<DraftRun>, LogError> {
        let file = segment.file(&*self.env.disk, &self.segment_cache)?;
        let segment_end = segment.end();
        let search_result =
            self.find_batch(segment, &*file, segment_end, gap.start, DiskWait::Allowed);
        let search_result = self.queue_scrub_on_damage(search_result)?;
        let Some((start_position, _)) = search_result
            .filter(|(start_position, _)| segment_end.size - start_position >= bytes_min)
        else {
            return Ok(None);
        };

        let mut collected = CollectedEntries::starting_at(gap.start);
        let mut indexed_end = gap.start;
        let mut last_batch_position = 0;
        let mut last_batch_header = [0; HEADER_LEN];
        let mut walk = segment.batches(&*file, start_position, segment_end.size);
        let mut unreported_bytes = 0;
        while indexed_end < gap.end && collected.entries.len() < RUN_ENTRIES_MAX {
            let (position, batch) = match walk.next() {
                Ok(Some((position, batch))) if batch.header.next_offset() <= gap.end => {
                    (position, batch)
                }
                Err(error) if indexed_end == gap.start => {
                    return self
                        .queue_scrub_on_damage(Err(segment.to_log_error(error, indexed_end)));
                }
                // The next call reports damage after these batches.
                Ok(_) | Err(_) => break,
            };
            if batch.header.base_offset < indexed_end {
                // No checksum covers the offset of a batch.
                break;
            }

            let uncompressed_len = self.collect_batch_entries(terms, &batch, &mut collected);
            unreported_bytes += batch.bytes.len().max(uncompressed_len);
            indexed_end = batch.header.next_offset();
            last_batch_position = position;
            last_batch_header = batch
                .bytes
                .first_chunk()
                .copied()
                .unwrap_or(last_batch_header);
            if unreported_bytes >= STEP_BYTES
                && !throttle.continue_after(std::mem::take(&mut unreported_bytes) as u64)
            {
                return Ok(None);
            }
        }

        let header = RunHeader {
            offsets: gap.start..indexed_end,
            timestamps: collected.timestamps,
            last_batch_position,
            fingerprint: self.fingerprint(terms, &last_batch_header),
            entry_count: 0,
        };
        Ok((!header.offsets.is_empty()).then_some(DraftRun {
            header,
            terms,
            entries: collected.entries,
        }))
    }

    /// Writes `draft` as a new run (sorted file) of the key index. First merges it with the
    /// adjacent earlier runs of the same segment that are at most twice as large, so that few small
    /// files remain. The merged runs are queued for removal.
    fn merge_and_write_run(
        &self,
        draft: DraftRun,
        segment: &Arc<Segment>,
        runs: &[IndexRun],
    ) -> Result<(), LogError> {
        let DraftRun {
            mut header,
            terms,
            mut entries,
        } = draft;
        entries.sort_unstable();

        let headers_newest_first = runs.iter().rev().map(|run| &run.header);
        let draft_start = header.offsets.start;
        for older in headers_newest_first.skip_while(|older| older.offsets.start >= draft_start) {
            let older_count = to_usize(older.entry_count);
            if older.offsets.end != header.offsets.start
                || older.offsets.start < segment.base_offset
                || older_count > 2 * entries.len()
                || older_count + entries.len() > RUN_ENTRIES_MAX
            {
                break;
            }

            let opened = self.open_run(&older.offsets);
            let mut merged = match opened.and_then(|(file, table)| table.read_all_entries(&*file)) {
                Ok(merged) => merged,
                Err(error) => {
                    self.key_index.discard_run(&self.dir, older, &error);
                    break;
                }
            };

            // The lower half of an entry is its offset relative to the start of its run, which now
            // moves back.
            let offset_shift =
                u64::from(to_relative_offset(older.offsets.start, older.offsets.end));
            merged.reserve_exact(entries.len());
            merged.extend(entries.iter().map(|entry| entry + offset_shift));
            entries = merged;
            header.offsets.start = older.offsets.start;
            let new_times = &header.timestamps;
            let older_times = &older.timestamps;
            header.timestamps = *new_times.start().min(older_times.start())
                ..=*new_times.end().max(older_times.end());
        }

        // The stable sort finds the sorted parts, and only merges them.
        entries.sort();
        entries.dedup();
        header.entry_count = u32::try_from(entries.len()).unwrap_or(u32::MAX);

        // The directory of a deleted log may belong to a new topic by now.
        self.ensure_writable()?;
        let path = self.dir.join(names::keys_file(&header.offsets));
        let write = || -> io::Result<()> {
            let file = self.env.disk.open(&path, OpenMode::Create)?;
            file.set_len(0)?;
            header.write(&*file, &entries)
        };
        let result = write().map_err(|error| LogError::from_write(&path, "write", error));
        let IndexRuns {
            checked, obsolete, ..
        } = &mut *self.key_index.runs.lock();
        if result.is_err() {
            obsolete.push(header.offsets);
            return result;
        }

        let is_absorbed = |run: &mut IndexRun| header.offsets.contains(&run.header.offsets.start);
        obsolete.extend(
            checked
                .extract_if(.., is_absorbed)
                .map(|run| run.header.offsets),
        );
        let insert_index =
            checked.partition_point(|run| run.header.offsets.start < header.offsets.start);
        checked.insert(
            insert_index,
            IndexRun {
                header,
                terms,
                segment: Arc::downgrade(segment),
            },
        );
        Ok(())
    }
}
