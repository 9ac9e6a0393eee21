//! The index of keys: which offsets may have a record with a given key or header value.
//!
//! The index is a list of runs. A run is a sorted file ([`file`]) for a range of whole batches in
//! one segment. Runs never overlap. [`build`] fills the gaps between them, and a [`Lookup`](crate::Lookup) hands
//! the gaps to its caller to scan. So a run that is late, missing or damaged costs only time.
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

use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::File;
use env::disk::OpenMode;
use records::{BatchHeader, HEADER_LEN, Offset, crc};
use uuid::Uuid;

use self::file::Table;
use self::runs::{Run, Runs, files_in};
use crate::compact::hash::{Secret, hash};
use crate::config::IndexedHeaders;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::names;
use crate::segment::Segment;

/// The end of a log is indexed once it has this size. Scanning less is as fast as opening a file.
const TAIL_BYTES: u32 = if cfg!(test) { 300 } else { 64 << 10 };

/// A run takes no further batch once it has this many entries, which are 16 MiB in memory.
const RUN_ENTRIES: usize = if cfg!(test) { 60 } else { 2 << 20 };

/// The segment that has `offset`, if it is not before the first.
fn segment_of(segments: &[Arc<Segment>], offset: Offset) -> Option<&Arc<Segment>> {
    segments.get(segments.partition_point(|segment| segment.base <= offset).checked_sub(1)?)
}

/// The parts of `whole` outside of `covered`, which is sorted by its starts.
fn gaps(whole: Range<Offset>, covered: impl Iterator<Item = Range<Offset>>) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    let mut next = whole.start;
    for range in covered.take_while(|range| range.start < whole.end) {
        gaps.push(next..range.start);
        next = next.max(range.end);
    }
    gaps.push(next..whole.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

impl Log {
    /// Whether the index lags. Such a log must not be closed as idle, because only open logs are indexed.
    pub(crate) fn awaits_indexing(&self) -> bool {
        if self.config.load().key_index.is_none() {
            return self.keys.has_files.load(Ordering::Acquire);
        }
        self.keys.seen.lock().as_ref().is_none_or(|(log_end, segments)| {
            *log_end != self.log_end() || segments.as_ptr() != Arc::as_ptr(&self.segments.load())
        })
    }

    fn hash_of_term(&self, term: &[u8]) -> u32 {
        let (bits, _) = hash(Secret::of(self.topic_id.into_bytes()), term);
        u32::try_from(bits >> 32).unwrap_or_default()
    }

    /// Computes the checksum that ties a run to its topic, to the indexed headers and to the header of its last batch. Batches with the
    /// same offset and leader epoch have the same history.
    fn fingerprint(&self, headers: IndexedHeaders, last: &[u8; HEADER_LEN]) -> u32 {
        crc::crc32c_parts(&[self.topic_id.as_bytes(), last, headers.join("\n").as_bytes()])
    }

    fn open_run(&self, offsets: &Range<Offset>) -> io::Result<(Arc<dyn File>, Table)> {
        let file = self.env.disk.open(&self.dir.join(names::keys_file(offsets)), OpenMode::Read)?;
        let table = Table::read(&*file)?;
        if table.head.offsets == *offsets {
            Ok((file, table))
        } else {
            Err(file::damaged("its name has other offsets"))
        }
    }

    /// Returns the valid runs in offset order, and the segments that they were checked against. First checks the runs that are new or
    /// whose segment was replaced, and queues invalid ones for removal.
    fn current_runs(&self, headers: IndexedHeaders) -> (Vec<Run>, Arc<Vec<Arc<Segment>>>) {
        let mut runs = self.keys.runs.lock();
        let Runs { unchecked, checked, void } = &mut *runs;
        let segments = self.segments.load_full();
        let is_stale = |run: &mut Run| {
            let segment = segment_of(&segments, run.head.offsets.start);
            segment.is_none_or(|segment| Arc::as_ptr(segment) != run.segment.as_ptr())
        };
        unchecked.extend(checked.extract_if(.., is_stale).map(|run| run.head.offsets));

        // A crash during a merge leaves a run and its parts. The larger one wins.
        unchecked.sort_by_key(|offsets| (offsets.start, Reverse(offsets.end)));
        for offsets in std::mem::take(unchecked) {
            let at = checked.partition_point(|run| run.head.offsets.end <= offsets.start);
            let is_free = checked.get(at).is_none_or(|run| offsets.end <= run.head.offsets.start);
            let run = if is_free { self.check_run(headers, &segments, &offsets) } else { None };
            match run {
                Some(run) => checked.insert(at, run),
                None => void.push(offsets),
            }
        }
        (checked.clone(), segments)
    }

    /// Returns the run for `offsets` if its file can be read and still matches the log: its last batch is at the same position, with
    /// the same header.
    fn check_run(
        &self,
        headers: IndexedHeaders,
        segments: &[Arc<Segment>],
        offsets: &Range<Offset>,
    ) -> Option<Run> {
        let segment = segment_of(segments, offsets.start)?;
        let head = self.open_run(offsets).ok()?.1.head;
        let extent = segment.extent();
        let mut last = [0; HEADER_LEN];
        let file = segment.file(&*self.env.disk, &self.warm).ok()?;
        file.read_exact_at(&mut last, head.last_position.into()).ok()?;

        let is_there = head.last_position < extent.size
            && offsets.end <= extent.next
            && self.fingerprint(headers, &last) == head.fingerprint
            && BatchHeader::parse(&last).is_ok_and(|last| last.next_offset() == offsets.end);
        is_there.then(|| Run { head, segment: Arc::downgrade(segment) })
    }
}

impl LogDir {
    /// Whether a closed partition has to be opened, to build its key index or to remove it. This looks only at the names of its files.
    #[must_use]
    pub fn are_keys_due(
        &self,
        topic: &str,
        topic_id: Uuid,
        partition: i32,
        is_indexed: bool,
    ) -> bool {
        let tail = u64::from(TAIL_BYTES);
        let Some(log) = self.resting(topic_id, partition).filter(|log| log.bytes >= tail) else {
            return false;
        };

        let dir = self.path().join(names::partition_dir(topic, partition));
        let names = self.disk().read_dir(&dir).unwrap_or_default();
        if !is_indexed {
            return files_in(&names).next().is_some();
        }

        let count =
            |offsets: &Range<Offset>| u128::from((offsets.end - offsets.start).unsigned_abs());
        let whole = log.log_start..log.log_end;
        let missing: u128 = gaps(whole.clone(), files_in(&names)).iter().map(count).sum();
        missing > 0 && missing * u128::from(log.bytes) >= u128::from(tail) * count(&whole)
    }
}

#[cfg(test)]
mod tests;
