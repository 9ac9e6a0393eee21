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
use records::{Batch, HEADER_LEN, Offset};

use super::file::{Entry, Head, entry};
use super::runs::{Progress, Run, Runs};
use super::{RUN_ENTRIES, TAIL_BYTES, gaps};
use crate::config::IndexedHeaders;
use crate::error::LogError;
use crate::files;
use crate::index::relative;
use crate::log::Log;
use crate::names;
use crate::pace::Pace;
use crate::segment::Segment;
use crate::slice::Wait;
use crate::walk::to_usize;

/// How much is read between two calls of the pace.
const STEP_BYTES: usize = 1 << 20;

/// How long a log is left alone after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// A run in memory.
struct DraftRun {
    head: Head,
    entries: Vec<Entry>,
}

impl Log {
    /// Indexes the end of the log and at most one other run, or removes the index if the log should
    /// have none. Returns whether another call may find more to do at once.
    pub fn index_keys(&self, pace: &dyn Pace) -> Result<bool, LogError> {
        let headers = self.config.load().key_index;
        let had_files = self.keys.has_files.fetch_or(headers.is_some(), Ordering::AcqRel);
        if (headers.is_none() && !had_files) || self.check_open().is_err() {
            return Ok(false);
        }

        let mut progress = self.keys.progress.lock();
        let log_before = (self.log_end(), Arc::downgrade(&self.segments.load()));
        let now = self.env.clock.monotonic();
        let outcome = match headers {
            Some(_) if now < progress.retry_at => Ok(false),
            Some(headers) => self.fill_a_gap(headers, &mut progress, pace),
            None => {
                progress.settled = None;
                let Runs { unchecked, checked, void } = &mut *self.keys.runs.lock();
                void.append(unchecked);
                void.extend(std::mem::take(checked).into_iter().map(|run| run.head.offsets));
                Ok(false)
            }
        };

        let outcome = self.remove_void_runs().and(outcome);
        if outcome.is_err() {
            progress.retry_at = now + RETRY_AFTER;
        }

        self.keys.has_files.store(headers.is_some(), Ordering::Release);
        let has_more_work = matches!(outcome, Ok(true));
        *self.keys.seen.lock() = (headers.is_some() && !has_more_work).then_some(log_before);
        outcome.or_else(|error| if self.is_closed() { Ok(false) } else { Err(error) })
    }

    fn remove_void_runs(&self) -> Result<(), LogError> {
        let void = std::mem::take(&mut self.keys.runs.lock().void);
        let mut paths = void.iter().map(|offsets| self.dir.join(names::keys_file(offsets)));
        paths.try_for_each(|path| files::remove(&*self.env.disk, &path))
    }

    /// Indexes the end of the log and at most one older range that no run covers. Returns whether another call may find more to do at
    /// once.
    fn fill_a_gap(
        &self,
        headers: IndexedHeaders,
        progress: &mut Progress,
        pace: &dyn Pace,
    ) -> Result<bool, LogError> {
        let log_end = self.log_end();
        let damages = self.damages();
        let (runs, segments) = self.current_runs(headers);

        // A new run may get the file name of an invalid one, so those are removed first.
        self.remove_void_runs()?;
        let mut state = Some((log_end, runs.len(), damages.len()));
        if progress.settled == state || self.is_short_of_room() {
            return Ok(false);
        }

        progress.settled = None;
        let mut covered: Vec<_> = runs.iter().map(|run| run.head.offsets.clone()).collect();
        covered.extend(damages.iter().map(|damage| damage.first..damage.end));
        covered.sort_by_key(|offsets| offsets.start);

        // Start with the newest segment, because people mostly look for recent records.
        for (age, segment) in segments.iter().rev().enumerate() {
            let whole = segment.base..segment.extent().next;
            let from = covered.partition_point(|offsets| offsets.start < whole.start);
            let covered = covered.iter().skip(from.saturating_sub(1)).cloned();
            for gap in gaps(whole.clone(), covered).iter().filter(|gap| gap.end > self.log_start())
            {
                let is_tail = age == 0 && gap.end == whole.end;
                let bytes_min = if is_tail { TAIL_BYTES } else { 1 };
                let draft = self.read_gap(headers, segment, gap, bytes_min, pace);
                if !self.has_segment(segment) {
                    // Its file may have been cut and written again meanwhile.
                    return Ok(true);
                }

                if let Some(draft) = draft? {
                    let is_whole_tail = is_tail && draft.head.offsets.end == gap.end;
                    self.add_run(draft, segment, &runs)?;
                    // A log under load always has a new tail, which must not hold up older gaps.
                    if !is_whole_tail {
                        return Ok(true);
                    }
                    state = None;
                }
            }
        }

        progress.settled = state;
        Ok(false)
    }

    /// Collects the entries of the first batches in a gap. `None` if it has fewer than `bytes_min`,
    /// or if `pace` stops the work.
    fn read_gap(
        &self,
        headers: IndexedHeaders,
        segment: &Segment,
        gap: &Range<Offset>,
        bytes_min: u32,
        pace: &dyn Pace,
    ) -> Result<Option<DraftRun>, LogError> {
        let file = segment.file(&*self.env.disk, &self.warm)?;
        let extent = segment.extent();
        let found = self.find(segment, &*file, extent, gap.start, Wait::ForDisk);
        let found = self.reporting_damage(found)?;
        let Some((from, _)) = found.filter(|(from, _)| extent.size - from >= bytes_min) else {
            return Ok(None);
        };

        let offsets = gap.start..gap.start;
        let times = std::ops::RangeInclusive::new(i64::MAX, i64::MIN);
        let head = Head { offsets, times, last_position: 0, fingerprint: 0, entries: 0 };
        let mut draft = DraftRun { head, entries: Vec::new() };
        let mut last = [0; HEADER_LEN];
        let mut walk = segment.batches(&*file, from, extent.size);
        let mut unpaced = 0;
        while draft.head.offsets.end < gap.end && draft.entries.len() < RUN_ENTRIES {
            let end = draft.head.offsets.end;
            let (position, batch) = match walk.next() {
                Ok(Some((position, batch))) if batch.header.next_offset() <= gap.end => {
                    (position, batch)
                }
                Err(error) if end == gap.start => {
                    return self.reporting_damage(Err(segment.fault(error, end)));
                }
                // The next call reports damage after these batches.
                Ok(_) | Err(_) => break,
            };
            if batch.header.base_offset < end {
                // No checksum covers the offset of a batch.
                break;
            }

            unpaced += batch.bytes.len().max(self.add_batch(headers, &batch, &mut draft));
            draft.head.offsets.end = batch.header.next_offset();
            draft.head.last_position = position;
            last = batch.bytes.first_chunk().copied().unwrap_or(last);
            if unpaced >= STEP_BYTES && !pace.spent(std::mem::take(&mut unpaced) as u64) {
                return Ok(None);
            }
        }

        draft.head.fingerprint = self.fingerprint(headers, &last);
        Ok(Some(draft).filter(|draft| !draft.head.offsets.is_empty()))
    }

    /// Adds an entry to `draft` for each key and indexed header value in the batch. Returns the uncompressed size of its records.
    /// Unreadable records and control batches get no entries.
    fn add_batch(&self, headers: IndexedHeaders, batch: &Batch<'_>, draft: &mut DraftRun) -> usize {
        let header = &batch.header;
        let DraftRun { head, entries } = draft;
        let section = batch.uncompressed_records(self.config.load().decompressed_bytes_max);
        let Some(section) = section.ok().filter(|_| !header.attributes.is_control()) else {
            return 0;
        };

        for record in batch.records(&section).map_while(Result::ok) {
            let offset = header.base_offset.plus(record.offset_delta.into());
            let at = relative(head.offsets.start, offset);
            let time = record.timestamp(header).0;
            head.times = time.min(*head.times.start())..=time.max(*head.times.end());
            let is_indexed = |name: &[u8]| headers.iter().any(|indexed| indexed.as_bytes() == name);
            let values =
                record.headers.filter(|(name, _)| is_indexed(name)).filter_map(|(_, value)| value);
            let terms = record.key.into_iter().chain(values);
            entries.extend(terms.map(|term| entry(self.hash_of_term(term), at)));
        }
        section.len()
    }

    /// Merges a draft with the small runs before it, and writes the file.
    fn add_run(
        &self,
        draft: DraftRun,
        segment: &Arc<Segment>,
        runs: &[Run],
    ) -> Result<(), LogError> {
        let DraftRun { mut head, mut entries } = draft;
        let before = runs.iter().rev().map(|run| &run.head);
        let first = head.offsets.start;
        for older in before.skip_while(|older| older.offsets.start >= first) {
            let count = to_usize(older.entries);
            if older.offsets.end != head.offsets.start
                || older.offsets.start < segment.base
                || count > 2 * entries.len()
                || count + entries.len() > RUN_ENTRIES
            {
                break;
            }

            let read = self.open_run(&older.offsets);
            let mut merged = match read.and_then(|(file, table)| table.entries(&*file)) {
                Ok(merged) => merged,
                Err(error) => {
                    self.keys.give_up(&self.dir, older, &error);
                    break;
                }
            };

            let shift = u64::from(relative(older.offsets.start, older.offsets.end));
            merged.reserve_exact(entries.len());
            merged.extend(entries.iter().map(|entry| entry + shift));
            entries = merged;
            head.offsets.start = older.offsets.start;
            let new_times = &head.times;
            let older_times = &older.times;
            head.times = *new_times.start().min(older_times.start())
                ..=*new_times.end().max(older_times.end());
        }

        entries.sort_unstable();
        entries.dedup();
        head.entries = u32::try_from(entries.len()).unwrap_or(u32::MAX);

        // The directory of a deleted log may belong to a new topic by now.
        self.check_open()?;
        let path = self.dir.join(names::keys_file(&head.offsets));
        let write = || -> io::Result<()> {
            let file = self.env.disk.open(&path, OpenMode::Create)?;
            file.set_len(0)?;
            head.write(&*file, &entries)
        };
        let written = write().map_err(|error| LogError::of_write(&path, "write", error));
        let Runs { checked, void, .. } = &mut *self.keys.runs.lock();
        if written.is_err() {
            void.push(head.offsets);
            return written;
        }

        let is_absorbed = |run: &mut Run| head.offsets.contains(&run.head.offsets.start);
        void.extend(checked.extract_if(.., is_absorbed).map(|run| run.head.offsets));
        let at = checked.partition_point(|run| run.head.offsets.start < head.offsets.start);
        checked.insert(at, Run { head, segment: Arc::downgrade(segment) });
        Ok(())
    }
}
