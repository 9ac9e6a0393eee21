//! The index of keys: which offsets may have a record with a given key, level of a key, or
//! header value ([`terms`]).
//!
//! The index is a list of runs. A run is a sorted file ([`file`]) for a range of whole batches in
//! one segment. Runs never overlap. [`build`] fills the gaps between them, and a
//! [`KeyLookup`](crate::KeyLookup) or a [`KeySelection`](crate::KeySelection) hands the gaps to its
//! caller to scan. So a run that is late, missing or damaged costs only time.
//!
//! Truncation, compaction, retention and repair know nothing of the index. A [`Segment`] only ever
//! grows, and whatever else changes a file makes a new `Segment`. So a run counts while the log has
//! the `Segment` that it was checked against. Otherwise it is checked again: its last batch must
//! still be at the same position.
//!
//! Files are never synced, and a failed write does not fence the log. After a crash, checksums tell
//! which files are whole.
//!
//! `runs` is held while files are checked. Appends and reads never take it.

mod build;
pub(crate) mod file;
pub(crate) mod lookup;
pub(crate) mod runs;
pub(crate) mod select;
pub(crate) mod terms;

use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::File;
use env::disk::OpenMode;
use records::{BatchHeader, HEADER_LEN, Offset, crc};
use uuid::Uuid;

use self::file::RunTable;
use self::runs::{IndexRun, IndexRuns, run_ranges_in};
use crate::config::IndexedTerms;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::names;
use crate::segment::Segment;

/// The end of a log is indexed once it has this size. Scanning less is as fast as opening a file.
const INDEXED_TAIL_BYTES_MIN: u32 = if cfg!(test) { 300 } else { 64 << 10 };

/// A run takes no further batch once it has this many entries, which are 16 MiB in memory.
const RUN_ENTRIES_MAX: usize = if cfg!(test) { 60 } else { 2 << 20 };

/// The segment that has `offset`, if it is not before the first.
fn segment_for_offset(segments: &[Arc<Segment>], offset: Offset) -> Option<&Arc<Segment>> {
    segments.get(
        segments
            .partition_point(|segment| segment.base_offset <= offset)
            .checked_sub(1)?,
    )
}

/// The parts of `offsets` outside of the ranges in `covered`, which are sorted by their starts.
fn uncovered_ranges(
    offsets: Range<Offset>,
    covered: impl Iterator<Item = Range<Offset>>,
) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    let mut covered_end = offsets.start;
    for range in covered.take_while(|range| range.start < offsets.end) {
        gaps.push(covered_end..range.start);
        covered_end = covered_end.max(range.end);
    }
    gaps.push(covered_end..offsets.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

impl Log {
    /// Whether the log's key index has work left: the log has changed since indexing last caught
    /// up, or the index was switched off and its files remain. Such a log must not be closed as
    /// idle, because only open logs are indexed.
    pub(crate) fn awaits_indexing(&self) -> bool {
        if self.config.load().key_index.is_none() {
            return self.key_index.has_files.load(Ordering::Acquire);
        }
        self.key_index
            .caught_up_with
            .lock()
            .as_ref()
            .is_none_or(|(log_end, segments)| {
                *log_end != self.log_end()
                    || segments.as_ptr() != Arc::as_ptr(&self.segments.load())
            })
    }

    /// Computes the checksum that ties a run to its topic, to the indexed terms and to the header
    /// of its last batch. Batches with the same offset and leader epoch have the same history.
    fn fingerprint(&self, terms: IndexedTerms, last_header: &[u8; HEADER_LEN]) -> u32 {
        crc::crc32c_parts(&[
            self.topic_id.as_bytes(),
            last_header,
            terms.headers.join("\n").as_bytes(),
            terms.level_separator.as_slice(),
        ])
    }

    /// Opens the file of the key index that covers `offsets`, and reads its header and block table.
    fn open_run(&self, offsets: &Range<Offset>) -> io::Result<(Arc<dyn File>, RunTable)> {
        let file = self
            .env
            .disk
            .open(&self.dir.join(names::keys_file(offsets)), OpenMode::Read)?;
        let table = RunTable::read(&*file)?;
        if table.header.offsets == *offsets {
            Ok((file, table))
        } else {
            Err(file::invalid_data("its name has other offsets"))
        }
    }

    /// Returns the valid runs of the key index (sorted files that each cover a range of offsets) in
    /// offset order, and the segments that they were checked against. First checks the runs that
    /// are new, have other terms, or whose segment was replaced, and queues invalid ones for
    /// removal.
    fn validate_runs(&self, terms: IndexedTerms) -> (Vec<IndexRun>, Arc<Vec<Arc<Segment>>>) {
        let mut runs = self.key_index.runs.lock();
        let IndexRuns {
            unchecked,
            checked,
            obsolete,
        } = &mut *runs;
        let segments = self.segments.load_full();
        let is_stale = |run: &mut IndexRun| {
            let segment = segment_for_offset(&segments, run.header.offsets.start);
            run.terms != terms
                || segment.is_none_or(|segment| Arc::as_ptr(segment) != run.segment.as_ptr())
        };
        unchecked.extend(
            checked
                .extract_if(.., is_stale)
                .map(|run| run.header.offsets),
        );

        // A crash during a merge leaves a run and its parts. The larger one wins.
        unchecked.sort_by_key(|offsets| (offsets.start, Reverse(offsets.end)));
        for offsets in std::mem::take(unchecked) {
            let insert_index =
                checked.partition_point(|run| run.header.offsets.end <= offsets.start);
            let has_no_overlap = checked
                .get(insert_index)
                .is_none_or(|run| offsets.end <= run.header.offsets.start);
            let run = if has_no_overlap {
                self.check_run(terms, &segments, &offsets)
            } else {
                None
            };
            match run {
                Some(run) => checked.insert(insert_index, run),
                None => obsolete.push(offsets),
            }
        }
        (checked.clone(), segments)
    }

    /// Returns the run (one file of the key index) for `offsets`, if it can be read and still
    /// matches the log: the last batch that it covers is at the same position, with the same
    /// header.
    fn check_run(
        &self,
        terms: IndexedTerms,
        segments: &[Arc<Segment>],
        offsets: &Range<Offset>,
    ) -> Option<IndexRun> {
        let segment = segment_for_offset(segments, offsets.start)?;
        let (_, table) = self.open_run(offsets).ok()?;
        let run_header = table.header;
        let segment_end = segment.end();
        let mut last_batch_header = [0; HEADER_LEN];
        let file = segment.file(&*self.env.disk, &self.segment_cache).ok()?;
        file.read_exact_at(
            &mut last_batch_header,
            run_header.last_batch_position.into(),
        )
        .ok()?;

        let matches_log = run_header.last_batch_position < segment_end.size
            && offsets.end <= segment_end.next_offset
            && self.fingerprint(terms, &last_batch_header) == run_header.fingerprint
            && BatchHeader::parse(&last_batch_header)
                .is_ok_and(|batch| batch.next_offset() == offsets.end);
        matches_log.then(|| IndexRun {
            header: run_header,
            terms,
            segment: Arc::downgrade(segment),
        })
    }
}

impl LogDir {
    /// Whether a closed partition has to be opened, to build its index of record keys or, if it
    /// should have none (`is_indexed`), to remove it. Looks only at the names of its files, which
    /// give the covered offsets. Ignores gaps so small that a scan is as fast.
    #[must_use]
    pub fn needs_key_indexing(
        &self,
        topic: &str,
        topic_id: Uuid,
        partition: i32,
        is_indexed: bool,
    ) -> bool {
        let bytes_min = u64::from(INDEXED_TAIL_BYTES_MIN);
        let Some(closed_log) = self
            .closed_log_state(topic_id, partition)
            .filter(|closed_log| closed_log.size_bytes >= bytes_min)
        else {
            return false;
        };

        let dir = self.path().join(names::partition_dir(topic, partition));
        let entries = self.disk().read_dir(&dir).unwrap_or_default();
        if !is_indexed {
            return run_ranges_in(&entries).next().is_some();
        }

        let offset_count =
            |offsets: &Range<Offset>| u128::from((offsets.end - offsets.start).unsigned_abs());
        let log_offsets = closed_log.log_start..closed_log.log_end;
        let unindexed_offsets: u128 =
            uncovered_ranges(log_offsets.clone(), run_ranges_in(&entries))
                .iter()
                .map(offset_count)
                .sum();
        // Estimates the unindexed bytes from the share of unindexed offsets, without a division.
        unindexed_offsets > 0
            && unindexed_offsets * u128::from(closed_log.size_bytes)
                >= u128::from(bytes_min) * offset_count(&log_offsets)
    }
}

#[cfg(test)]
mod tests;
