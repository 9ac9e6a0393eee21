//! Writes the remaining records of a group of segments to a new file.
//!
//! The file is written in pieces of 256 KiB, each of which is synced. This way the disk never has
//! much to write at once while appends wait for their own syncs. The file name ends with `.cleaned`
//! until the file is complete. A crash or an error can leave such files behind, and the next run or
//! start removes them.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, File};
use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::filter::{Filter, Outcome};
use super::meter::Meter;
use crate::config::LogConfig;
use crate::error::{CompactionError, LogError};
use crate::files;
use crate::index::Index;
use crate::log::Log;
use crate::names;
use crate::segment::{BatchSummary, Extent, Segment, SegmentCache};
use crate::transactions::aborted::{Entry, IndexFile};

/// The size of the buffer. A full buffer is written and synced.
const WRITE_BYTES: usize = 256 << 10;

/// The new files of a group. They are durable, but their names do not make them part of the log
/// yet.
#[derive(Debug)]
pub(crate) struct CleanedSegment {
    pub base: Offset,
    pub log: PathBuf,
    pub extent: Extent,
    pub index: Arc<Index>,
    /// The aborted transactions whose markers are in the new segment. Their records are gone, except
    /// those that the key map did not reach, and those that readers have just found in the old
    /// segments.
    pub aborted: Arc<Vec<Entry>>,
    /// The current and final names of the index files.
    pub beside: Vec<(PathBuf, PathBuf)>,
}

impl Log {
    /// Writes the remaining records of `group`, a list of consecutive segments.
    pub(super) fn rewrite(
        &self,
        group: &[Arc<Segment>],
        aborted: &[Entry],
        filter: &mut Filter<'_>,
        config: &LogConfig,
        meter: &mut Meter<'_>,
    ) -> Result<CleanedSegment, CompactionError> {
        let Some((first, last)) = group.first().zip(group.last()) else {
            return Err(CompactionError::Changed);
        };

        let disk = &*self.env.disk;
        let path = cleaned_path(&self.dir, first.base, names::LOG);
        let next = last.extent().next;
        let ends_in_group = |entry: &&Entry| (first.base..next).contains(&entry.transaction.last);
        let mut aborted: Vec<Entry> = aborted.iter().filter(ends_in_group).copied().collect();
        aborted.sort_by_key(|entry| entry.transaction.last);

        let result = self
            .rewrite_to(&path, group, filter, config, meter)
            .and_then(|built| Ok(finish(disk, &self.dir, &path, built, next, aborted)?));
        if result.is_err() {
            for kind in [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
                // The next start removes what is left.
                let _ = files::remove(disk, &cleaned_path(&self.dir, first.base, kind));
            }
        }
        result
    }

    /// Passes every batch of `group` through the filter, and writes the result to a new file at `path`. The last bytes stay buffered
    /// until [`finish`].
    fn rewrite_to(
        &self,
        path: &Path,
        group: &[Arc<Segment>],
        filter: &mut Filter<'_>,
        config: &LogConfig,
        meter: &mut Meter<'_>,
    ) -> Result<Output, CompactionError> {
        let disk = &*self.env.disk;
        let warm = Mutex::new(SegmentCache::default());
        let base = group.first().map_or(Offset::ZERO, |first| first.base);
        let mut output = Output::create(disk, path, base, config.index_interval_bytes)?;
        for (at, segment) in group.iter().enumerate() {
            let extent = segment.extent();
            let old = segment.path();
            let file = segment.file(disk, &warm)?;
            output.modified_ms = output.modified_ms.max(file.modified_ms().unwrap_or(0));

            let is_last_segment = at + 1 == group.len();
            let mut walk = segment.batches(&*file, 0, extent.size);
            let mut offset = segment.base;
            while let Some((position, batch)) =
                walk.next().map_err(|error| error.in_file(&old, offset))?
            {
                let header = batch.header;
                check_base_offset(segment, &header, position, offset)?;
                offset = header.next_offset();
                let size = header.size_in_bytes();
                meter.read(size)?;

                let end = u64::from(position) + size as u64;
                let is_last = is_last_segment && end == u64::from(extent.size);
                let outcome = filter.next(&batch, is_last).map_err(|what| LogError::Damaged {
                    path: old.clone(),
                    position: u64::from(position),
                    offset: header.base_offset,
                    what,
                })?;

                let written = match &outcome {
                    Outcome::Verbatim => output.push(batch.bytes)?,
                    Outcome::Rewritten(bytes) => output.push(bytes)?,
                    Outcome::Dropped => 0,
                };
                meter.spent(written)?;
            }
        }
        Ok(output)
    }
}

/// The new file.
struct Output {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Collects the index entries and counts the bytes.
    segment: Segment,
    interval: u32,
    buffer: Vec<u8>,
    written: u64,
    /// The latest modification time of the replaced segments.
    modified_ms: i64,
}

impl Output {
    /// Creates an empty file at `path` for a compacted segment that begins at `base`.
    fn create(
        disk: &dyn Disk,
        path: &Path,
        base: Offset,
        interval: u32,
    ) -> Result<Output, LogError> {
        // An earlier run may have left a file behind.
        files::remove(disk, path)?;
        let file = disk
            .open(path, OpenMode::CreateNew)
            .map_err(|error| LogError::io(path, "create", error))?;
        Ok(Output {
            path: path.to_owned(),
            segment: Segment::active(path.to_owned(), base, file.clone()),
            file,
            interval,
            buffer: Vec::with_capacity(WRITE_BYTES),
            written: 0,
            modified_ms: 0,
        })
    }

    /// Adds a batch and returns its size in bytes.
    fn push(&mut self, batch: &[u8]) -> Result<usize, LogError> {
        let extent = self.segment.extent();
        let damaged = |what: String| LogError::Damaged {
            path: self.path.clone(),
            position: u64::from(extent.size),
            offset: extent.next,
            what,
        };

        let header = BatchHeader::parse(batch).map_err(|error| damaged(error.to_string()))?;
        if header.base_offset < extent.next {
            return Err(damaged(format!("the next batch has offset {}", header.base_offset)));
        }

        let size = u64::from(extent.size) + batch.len() as u64;
        if size > u64::from(i32::MAX.unsigned_abs()) {
            return Err(damaged("a segment holds at most 2 GiB".to_owned()));
        }

        self.segment.publish(&[BatchSummary::of(&header)], self.interval);
        if self.buffer.len() + batch.len() > WRITE_BYTES {
            self.flush()?;
        }

        self.buffer.extend_from_slice(batch);
        Ok(batch.len())
    }

    /// Writes and syncs the buffer.
    fn flush(&mut self) -> Result<(), LogError> {
        let failed = |error| LogError::io(&self.path, "write", error);
        if !self.buffer.is_empty() {
            let part = IoSlice::new(&self.buffer);
            self.file.write_all_at(&[part], self.written).map_err(failed)?;
            self.written += self.buffer.len() as u64;
            self.buffer.clear();
        }
        self.file.sync_data().map_err(|error| LogError::io(&self.path, "sync", error))
    }
}

/// Makes the file and its indexes durable. `next` is the end offset of the old segments.
fn finish(
    disk: &dyn Disk,
    dir: &Path,
    path: &Path,
    mut output: Output,
    next: Offset,
    aborted: Vec<Entry>,
) -> Result<CleanedSegment, LogError> {
    output.flush()?;
    let base = output.segment.base;
    // The age of records without a timestamp counts from the file's modification time. If it cannot
    // be set, they are kept longer.
    let _ = output.file.set_modified_ms(output.modified_ms);
    let extent = output.segment.extent();
    assert!(
        u64::from(extent.size) == output.written,
        "the segment's size differs from the bytes written"
    );

    let index = Arc::new(output.segment.finished_index());
    let (offsets, times) = index.encode();
    let listed = IndexFile::encode(&aborted, extent.size);
    let contents =
        [(names::INDEX, offsets), (names::TIME_INDEX, times), (names::TXN_INDEX, listed)];

    let mut beside = Vec::new();
    for (kind, content) in contents {
        let cleaned = cleaned_path(dir, base, kind);
        let file = files::write(disk, &cleaned, &content)?;
        file.sync_data().map_err(|error| LogError::io(&cleaned, "sync", error))?;
        beside.push((cleaned, dir.join(names::segment_file(base, kind))));
    }

    files::sync_dir(disk, dir)?;
    let extent = Extent { size: extent.size, next };
    let log = path.to_owned();
    let aborted = Arc::new(aborted);
    Ok(CleanedSegment { base, log, extent, index, aborted, beside })
}

fn cleaned_path(dir: &Path, base: Offset, kind: &str) -> PathBuf {
    dir.join(format!("{}{}", names::segment_file(base, kind), names::CLEANED))
}

/// Checks the base offset of a batch, which the checksum does not cover: the batch must lie between `seen`, the end of the previous
/// batch, and the end of the segment.
pub(super) fn check_base_offset(
    segment: &Segment,
    header: &BatchHeader,
    position: u32,
    seen: Offset,
) -> Result<(), LogError> {
    let end = segment.extent().next;
    if header.base_offset >= seen && header.next_offset() <= end {
        return Ok(());
    }
    Err(LogError::Damaged {
        path: segment.path(),
        position: u64::from(position),
        offset: seen,
        what: format!(
            "the batch has offsets {} to {}, but must lie between {seen} and {end}",
            header.base_offset,
            header.last_offset()
        ),
    })
}
