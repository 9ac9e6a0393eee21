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

use super::filter::{BatchAction, BatchFilter};
use super::meter::IoMeter;
use crate::config::LogConfig;
use crate::error::{CompactionError, LogError};
use crate::files;
use crate::index::SegmentIndex;
use crate::log::Log;
use crate::names;
use crate::segment::{BatchSummary, Segment, SegmentCache, SegmentEnd};
use crate::transactions::aborted::{TxnIndexEntry, TxnIndexFile};

/// The size of the buffer. A full buffer is written and synced.
const WRITE_BYTES: usize = 256 << 10;

/// The new files of a group. They are durable, but their names do not make them part of the log
/// yet.
#[derive(Debug)]
pub(crate) struct CleanedSegment {
    pub base_offset: Offset,
    pub log_path: PathBuf,
    pub segment_end: SegmentEnd,
    pub index: Arc<SegmentIndex>,
    /// The aborted transactions whose markers are in the new segment. Their records are gone,
    /// except those that the key map did not reach, and those that readers have just found in the
    /// old segments.
    pub aborted: Arc<Vec<TxnIndexEntry>>,
    /// The current and final names of the index files.
    pub index_renames: Vec<(PathBuf, PathBuf)>,
}

impl Log {
    /// Writes the records of `group`, a list of consecutive segments, that pass `filter` to one new
    /// segment with its indexes. The files are durable, but keep the suffix `.cleaned` until they
    /// replace the old ones. Removes them after an error.
    pub(super) fn rewrite_group(
        &self,
        group: &[Arc<Segment>],
        aborted: &[TxnIndexEntry],
        filter: &mut BatchFilter<'_>,
        config: &LogConfig,
        meter: &mut IoMeter<'_>,
    ) -> Result<CleanedSegment, CompactionError> {
        let Some((first, last)) = group.first().zip(group.last()) else {
            return Err(CompactionError::SegmentsChanged);
        };

        let disk = &*self.env.disk;
        let path = cleaned_path(&self.dir, first.base_offset, names::LOG);
        let end_offset = last.end().next_offset;
        let ends_in_group = |entry: &&TxnIndexEntry| {
            (first.base_offset..end_offset).contains(&entry.transaction.marker_offset)
        };
        let mut aborted: Vec<TxnIndexEntry> =
            aborted.iter().filter(ends_in_group).copied().collect();
        aborted.sort_by_key(|entry| entry.transaction.marker_offset);

        let result = self
            .write_filtered_batches(&path, group, filter, config, meter)
            .and_then(|output| {
                Ok(finish_cleaned_segment(
                    disk, &self.dir, &path, output, end_offset, aborted,
                )?)
            });
        if result.is_err() {
            for extension in [
                names::LOG,
                names::INDEX,
                names::TIME_INDEX,
                names::TXN_INDEX,
            ] {
                // The next start removes what is left.
                let _ = files::remove(disk, &cleaned_path(&self.dir, first.base_offset, extension));
            }
        }
        result
    }

    /// Passes every batch of the segments in `group` through the compaction filter, and writes the
    /// result to a new file at `path`. The last bytes stay buffered until
    /// [`finish_cleaned_segment`].
    fn write_filtered_batches(
        &self,
        path: &Path,
        group: &[Arc<Segment>],
        filter: &mut BatchFilter<'_>,
        config: &LogConfig,
        meter: &mut IoMeter<'_>,
    ) -> Result<CleanedSegmentWriter, CompactionError> {
        let disk = &*self.env.disk;
        let cache = Mutex::new(SegmentCache::default());
        let base_offset = group
            .first()
            .map_or(Offset::ZERO, |first| first.base_offset);
        let mut output =
            CleanedSegmentWriter::create(disk, path, base_offset, config.index_interval_bytes)?;
        for (index, segment) in group.iter().enumerate() {
            let segment_end = segment.end();
            let source_path = segment.path();
            let file = segment.file(disk, &cache)?;
            output.modified_ms = output.modified_ms.max(file.modified_ms().unwrap_or(0));

            let is_last_segment = index + 1 == group.len();
            let mut walk = segment.batches(&*file, 0, segment_end.size);
            let mut previous_end = segment.base_offset;
            while let Some((position, batch)) = walk
                .next()
                .map_err(|error| error.into_log_error(&source_path, previous_end))?
            {
                let header = batch.header;
                check_base_offset(segment, &header, position, previous_end)?;
                previous_end = header.next_offset();
                let size = header.size_in_bytes();
                meter.count_read(size)?;

                let end_position = u64::from(position) + size as u64;
                let is_last = is_last_segment && end_position == u64::from(segment_end.size);
                let action =
                    filter
                        .filter_batch(&batch, is_last)
                        .map_err(|what| LogError::Damaged {
                            path: source_path.clone(),
                            position: u64::from(position),
                            offset: header.base_offset,
                            what,
                        })?;

                let bytes_written = match &action {
                    BatchAction::Retain => output.append_batch(batch.bytes)?,
                    BatchAction::Rewrite(bytes) => output.append_batch(bytes)?,
                    BatchAction::Discard => 0,
                };
                meter.count_io(bytes_written)?;
            }
        }
        Ok(output)
    }
}

/// The new file.
struct CleanedSegmentWriter {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Collects the index entries and counts the bytes.
    segment: Segment,
    index_interval_bytes: u32,
    buffer: Vec<u8>,
    bytes_written: u64,
    /// The latest modification time of the replaced segments.
    modified_ms: i64,
}

impl CleanedSegmentWriter {
    /// Creates an empty file at `path` for a compacted segment that begins at `base_offset`.
    fn create(
        disk: &dyn Disk,
        path: &Path,
        base_offset: Offset,
        index_interval_bytes: u32,
    ) -> Result<CleanedSegmentWriter, LogError> {
        // An earlier run may have left a file behind.
        files::remove(disk, path)?;
        let file = disk
            .open(path, OpenMode::CreateNew)
            .map_err(|error| LogError::io(path, "create", error))?;
        Ok(CleanedSegmentWriter {
            path: path.to_owned(),
            segment: Segment::new_active(path.to_owned(), base_offset, file.clone()),
            file,
            index_interval_bytes,
            buffer: Vec::with_capacity(WRITE_BYTES),
            bytes_written: 0,
            modified_ms: 0,
        })
    }

    /// Appends a batch to the compacted segment and its indexes, and returns its size in bytes.
    /// Fails if its offsets do not follow the previous batch, or if the segment would exceed 2 GiB.
    fn append_batch(&mut self, batch: &[u8]) -> Result<usize, LogError> {
        let segment_end = self.segment.end();
        let damage_error = |what: String| LogError::Damaged {
            path: self.path.clone(),
            position: u64::from(segment_end.size),
            offset: segment_end.next_offset,
            what,
        };

        let header = BatchHeader::parse(batch).map_err(|error| damage_error(error.to_string()))?;
        if header.base_offset < segment_end.next_offset {
            return Err(damage_error(format!(
                "the next batch has offset {}",
                header.base_offset
            )));
        }

        let size = u64::from(segment_end.size) + batch.len() as u64;
        if size > u64::from(i32::MAX.unsigned_abs()) {
            return Err(damage_error("a segment holds at most 2 GiB".to_owned()));
        }

        self.segment.publish(
            &[BatchSummary::from_header(&header)],
            self.index_interval_bytes,
        );
        if self.buffer.len() + batch.len() > WRITE_BYTES {
            self.flush()?;
        }

        self.buffer.extend_from_slice(batch);
        Ok(batch.len())
    }

    /// Writes the buffer and syncs the file. Syncing each small piece keeps the disk from having
    /// much to write at once while producers wait for their own syncs.
    fn flush(&mut self) -> Result<(), LogError> {
        let to_error = |error| LogError::io(&self.path, "write", error);
        if !self.buffer.is_empty() {
            let buffer = IoSlice::new(&self.buffer);
            self.file
                .write_all_at(&[buffer], self.bytes_written)
                .map_err(to_error)?;
            self.bytes_written += self.buffer.len() as u64;
            self.buffer.clear();
        }
        self.file
            .sync_data()
            .map_err(|error| LogError::io(&self.path, "sync", error))
    }
}

/// Completes a compacted segment: flushes it, and writes and syncs its offset, time and transaction
/// indexes, all with the suffix `.cleaned`. `end_offset` is that of the segments that it replaces.
fn finish_cleaned_segment(
    disk: &dyn Disk,
    dir: &Path,
    path: &Path,
    mut output: CleanedSegmentWriter,
    end_offset: Offset,
    aborted: Vec<TxnIndexEntry>,
) -> Result<CleanedSegment, LogError> {
    output.flush()?;
    let base_offset = output.segment.base_offset;
    // The age of records without a timestamp counts from the file's modification time. If it cannot
    // be set, they are kept longer.
    let _ = output.file.set_modified_ms(output.modified_ms);
    let segment_end = output.segment.end();
    assert!(
        u64::from(segment_end.size) == output.bytes_written,
        "the segment's size differs from the bytes written"
    );

    let index = Arc::new(output.segment.index_snapshot());
    let (offsets, times) = index.encode();
    let txn_index = TxnIndexFile::encode(&aborted, segment_end.size);
    let contents = [
        (names::INDEX, offsets),
        (names::TIME_INDEX, times),
        (names::TXN_INDEX, txn_index),
    ];

    let mut index_renames = Vec::new();
    for (extension, content) in contents {
        let index_path = cleaned_path(dir, base_offset, extension);
        let file = files::write(disk, &index_path, &content)?;
        file.sync_data()
            .map_err(|error| LogError::io(&index_path, "sync", error))?;
        index_renames.push((
            index_path,
            dir.join(names::segment_file(base_offset, extension)),
        ));
    }

    files::sync_dir(disk, dir)?;
    let segment_end = SegmentEnd {
        size: segment_end.size,
        next_offset: end_offset,
    };
    let log_path = path.to_owned();
    let aborted = Arc::new(aborted);
    Ok(CleanedSegment {
        base_offset,
        log_path,
        segment_end,
        index,
        aborted,
        index_renames,
    })
}

fn cleaned_path(dir: &Path, base_offset: Offset, extension: &str) -> PathBuf {
    dir.join(format!(
        "{}{}",
        names::segment_file(base_offset, extension),
        names::CLEANED
    ))
}

/// Checks the base offset of a batch, which the checksum does not cover: the batch must lie between
/// `previous_end`, the end of the previous batch, and the end of the segment.
pub(super) fn check_base_offset(
    segment: &Segment,
    header: &BatchHeader,
    position: u32,
    previous_end: Offset,
) -> Result<(), LogError> {
    let end = segment.end().next_offset;
    if header.base_offset >= previous_end && header.next_offset() <= end {
        return Ok(());
    }
    Err(LogError::Damaged {
        path: segment.path(),
        position: u64::from(position),
        offset: previous_end,
        what: format!(
            "the batch has offsets {} to {}, but must lie between {previous_end} and {end}",
            header.base_offset,
            header.last_offset()
        ),
    })
}
