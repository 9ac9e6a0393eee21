//! Takes fetched batches, and decides which rows share a file. It knows no network.
//!
//! Invariant at every `await`: a partition's files and its open file hold exactly the committed records below its
//! cursor. So a run can stop anywhere, and complete its open files.

mod decoder;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::{AbortFilter, ClientError, Isolation};
use env::{Clock, Env};
use records::{Batch, Record};
use uuid::Uuid;
use wire::messages::fetch::AbortedTransaction;

use self::decoder::{DecodedRecord, Decoder};
use crate::chunk::Chunk;
use crate::columns::Layout;
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::folder::Folder;
use crate::lanes::{Job, Lanes};
use crate::limits::{
    BATCH_BYTES_MAX, BUFFERED_BYTES_MAX, CHUNK_BYTES, FILE_PIECES_MAX, FIXED_LEAVES, PIECES_MAX,
};
use crate::options::{Format, Options, Progress, Schemas};
use crate::row::Row;

/// The end of the year 9999. DuckDB fails on a whole column for one time that it cannot hold.
const TIMESTAMP_MAX: i64 = 253_402_300_799_999;

/// The cursor and the open file of one partition.
pub(crate) struct PartitionOutput {
    pub(crate) cursor: Cursor,
    /// Where this run ends.
    pub(crate) end: i64,
    /// The next offset according to the files on disk.
    saved: i64,
    /// Since when the cursor is beyond `saved`.
    moved: Option<Duration>,
    bookmark: Option<(i64, PathBuf)>,
    file: Option<OpenFile>,
}

struct OpenFile {
    first: i64,
    layout: Arc<Layout>,
    chunk: Option<Chunk>,
    bytes: u64,
    pieces: usize,
}

impl PartitionOutput {
    fn buffered(&self) -> usize {
        self.file.as_ref().and_then(|it| it.chunk.as_ref()).map_or(0, Chunk::bytes)
    }
}

pub(crate) struct Sink {
    pub(crate) parts: Vec<PartitionOutput>,
    pub(crate) progress: Progress,
    pub(crate) folder: Arc<Folder>,
    options: Options,
    clock: Arc<dyn Clock>,
    decoder: Decoder,
    lanes: Lanes,
    buffered: usize,
}

impl Sink {
    /// Locks the output directory, and starts the threads that write to it. The sink has no partitions until [`Sink::grow`] adds them.
    pub(crate) fn open(env: &Env, options: &Options) -> Result<Sink, ExportError> {
        let folder = Arc::new(Folder::lock(&env.disk, options)?);
        Ok(Sink {
            parts: Vec::new(),
            progress: Progress::default(),
            lanes: Lanes::start(&folder)?,
            folder,
            options: options.clone(),
            clock: env.clock.clone(),
            decoder: Decoder::default(),
            buffered: 0,
        })
    }

    /// Whether to write in small steps, because a broker may wait for the same disk.
    pub(crate) fn set_yielding(&self, yields: bool) {
        self.lanes.set_yielding(yields);
    }

    /// Adds partitions up to `count`, and recovers their cursors. One without files was created after the first run, so it starts at 0.
    pub(crate) fn grow(&mut self, count: usize, topic: Uuid) -> Result<(), ExportError> {
        for partition in self.parts.len()..count {
            let found = self.folder.recover(partition)?;
            let cursor = found.cursor.unwrap_or(Cursor::at(0, 0, topic));
            if cursor.topic != topic && !cursor.topic.is_nil() {
                return Err(ExportError::OtherTopic(self.folder.dir.clone()));
            }

            // Types keep widening from run to run. Otherwise a reader would have to unite them, and fails at some.
            self.decoder.union.place(found.columns);
            self.parts.push(PartitionOutput {
                cursor: Cursor { topic, ..cursor },
                end: i64::MAX,
                saved: cursor.next,
                moved: None,
                bookmark: found.bookmark,
                file: None,
            });
        }
        Ok(())
    }

    /// Writes the committed records of the fetched batches to a partition's open file, and advances its cursor.
    pub(crate) async fn take(
        &mut self,
        partition: usize,
        bytes: &[u8],
        aborted: &[AbortedTransaction],
        schemas: &impl Schemas,
    ) -> Result<(), ExportError> {
        let mut filter = AbortFilter::new(Isolation::ReadCommitted, aborted);
        // The clock covers the records that compaction or retention has removed here, and another replica may still have.
        self.witness(partition, self.clock.wall_ms());
        for batch in records::batches(bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| self.damaged(partition, &error))?;
            batch.check_crc().map_err(|error| self.damaged(partition, &error))?;
            let PartitionOutput { cursor, end, .. } = self.parts[partition];
            if batch.header.base_offset.0 >= end {
                // Compaction can leave a gap around the end.
                self.advance(partition, end, epoch_of(&batch));
                break;
            }

            let next = batch.header.next_offset().0.min(end);
            self.witness(partition, batch.header.max_timestamp.0);
            if filter.passes(&batch) && cursor.next < next {
                self.take_batch(partition, &batch, schemas).await?;
            }
            self.advance(partition, next, epoch_of(&batch));
        }
        Ok(())
    }

    /// Raises the cursor's `newest_ms`: records with timestamps up to `time_ms` may now be below the cursor.
    pub(crate) fn witness(&mut self, partition: usize, time_ms: i64) {
        let newest = &mut self.parts[partition].cursor.newest_ms;
        *newest = time_ms.max(*newest);
    }

    /// The checksum of the record at this offset, if the first batch has it. A marker does not count.
    pub(crate) fn checksum_at(
        &self,
        partition: usize,
        bytes: &[u8],
        offset: i64,
    ) -> Result<Option<u32>, ExportError> {
        let Some(batch) = records::batches(bytes).tolerating_partial_tail().next() else {
            return Ok(None);
        };

        let batch = batch.map_err(|error| self.damaged(partition, &error))?;
        batch.check_crc().map_err(|error| self.damaged(partition, &error))?;
        let section = batch.uncompressed_records(BATCH_BYTES_MAX);
        let section = section.map_err(|error| self.damaged(partition, &error))?;
        if batch.header.attributes.is_control() {
            return Ok(None);
        }

        let delta = offset.saturating_sub(batch.header.base_offset.0);
        let found =
            batch.records(&section).flatten().find(|it| i64::from(it.offset_delta) == delta);
        Ok(found.map(|it| checksum(&batch, &it)))
    }

    /// Drops the open files, which can hold records that the log has lost. Returns the names of the files that reach beyond the
    /// truncation at `offset`.
    pub(crate) fn mark_cut(
        &mut self,
        partition: usize,
        offset: i64,
    ) -> Result<Vec<String>, ExportError> {
        self.lanes.join()?;
        let Cursor { newest_ms, topic, .. } = self.parts[partition].cursor;
        self.folder.mark_cut(partition, Cursor::at(offset, newest_ms, topic))
    }

    /// Decodes and buffers the records of one batch that lie between the cursor and the partition's end. Flushes full chunks, and
    /// starts a new file when a schema needs other columns.
    async fn take_batch(
        &mut self,
        partition: usize,
        batch: &Batch<'_>,
        schemas: &impl Schemas,
    ) -> Result<(), ExportError> {
        let section = batch.uncompressed_records(BATCH_BYTES_MAX);
        let section = section.map_err(|error| self.damaged(partition, &error))?;
        let now = self.clock.monotonic();
        let mut last = None;
        for record in batch.records(&section) {
            let record = record.map_err(|error| self.damaged(partition, &error))?;
            let offset = batch.header.base_offset.0.saturating_add(record.offset_delta.into());
            let part = &self.parts[partition];
            if !(part.cursor.next..part.end).contains(&offset) {
                continue;
            }

            let mut decoded = DecodedRecord::default();
            let marks = if self.options.is_raw { [None, None] } else { decoder::marks(&record) };
            if marks.iter().any(Option::is_some) {
                self.decoder.prepare(&marks, schemas, now).await?;
                decoded = self.decoder.decode(&marks);
                if part.file.as_ref().is_some_and(|it| it.layout.generation < decoded.generation) {
                    let completes_file = true;
                    self.flush(partition, completes_file).await?;
                }
            }

            let timestamp = record.timestamp(&batch.header).0;
            let (is_chunk_full, is_file_full) =
                self.push(partition, offset, timestamp, &record, decoded);
            self.advance(partition, offset + 1, epoch_of(batch));
            if is_chunk_full || is_file_full {
                self.parts[partition].cursor.last = Some((offset, checksum(batch, &record)));
                self.flush(partition, is_file_full).await?;
            } else if self.buffered > BUFFERED_BYTES_MAX {
                let largest = (0..self.parts.len()).max_by_key(|it| self.parts[*it].buffered());
                let completes_file = false;
                self.flush(largest.unwrap_or(partition), completes_file).await?;
            }
            last = Some((offset, record));
        }

        if let Some((offset, record)) = last {
            self.parts[partition].cursor.last = Some((offset, checksum(batch, &record)));
        }
        Ok(())
    }

    /// Appends a record to the partition's chunk, and opens a file if there is none. Returns whether the chunk is full, and whether the
    /// file is.
    fn push(
        &mut self,
        partition: usize,
        offset: i64,
        timestamp: i64,
        record: &Record<'_>,
        mut decoded: DecodedRecord,
    ) -> (bool, bool) {
        let part = &mut self.parts[partition];
        let before = part.buffered();
        let file = part.file.get_or_insert_with(|| {
            let layout = self.decoder.union.layout.clone();
            OpenFile { first: offset, layout, chunk: None, bytes: 0, pieces: 0 }
        });
        let chunk = file.chunk.get_or_insert_with(|| Chunk::new(self.options.format, &file.layout));
        if !(-1..=TIMESTAMP_MAX).contains(&timestamp) {
            decoded.error.get_or_insert_with(|| format!("timestamp {timestamp} is out of range"));
        }

        // Each line of NDJSON has its own types.
        if self.options.format != Format::Ndjson {
            decoded.widen(&file.layout);
        }

        let keeps_value = self.options.keeps_bytes || !decoded.replaces_value;
        let row = Row {
            offset,
            timestamp: Some(timestamp).filter(|it| (0..=TIMESTAMP_MAX).contains(it)),
            key: record.key,
            value: if keeps_value { record.value } else { None },
            headers: record.headers,
            error: decoded.error.as_deref(),
            cells: &decoded.cells,
        };

        chunk.push(&file.layout, &row);
        self.buffered += chunk.bytes() - before;
        self.progress.records += 1;
        self.progress.undecoded += u64::from(row.error.is_some());
        (chunk.bytes() >= CHUNK_BYTES, file.bytes + chunk.bytes() as u64 >= self.options.file_bytes)
    }

    /// Moves the cursor forward.
    pub(crate) fn advance(&mut self, partition: usize, next: i64, epoch: Option<i32>) {
        let part = &mut self.parts[partition];
        if next > part.cursor.next {
            self.progress.offsets += next.abs_diff(part.cursor.next);
            part.cursor.next = next;
            part.cursor.epoch = epoch;
            part.moved.get_or_insert_with(|| self.clock.monotonic());
        }
    }

    /// Sends a partition's rows to the disk. With `completes`, it also saves the cursor, in a file or a bookmark.
    async fn flush(&mut self, partition: usize, mut completes: bool) -> Result<(), ExportError> {
        let pieces_max = (PIECES_MAX / self.parts.len()).min(FILE_PIECES_MAX);
        let part = &mut self.parts[partition];
        let room = self.lanes.room(part.buffered()).await?;
        let mut jobs = Vec::new();
        if let Some(file) = &mut part.file
            && let Some(chunk) = file.chunk.take()
        {
            self.buffered -= chunk.bytes();
            file.bytes += chunk.bytes() as u64;
            file.pieces += FIXED_LEAVES + file.layout.columns.len();
            completes |= file.pieces >= pieces_max;
            jobs.push(Job::Append(file.layout.clone(), chunk));
        }

        if completes {
            let old = part.bookmark.take();
            if let Some(file) = part.file.take() {
                jobs.push(Job::Publish(file.first, part.cursor));
            } else {
                let first = old.as_ref().map_or(part.saved, |it| it.0);
                let path = self.folder.bookmark(partition, first, &part.cursor);
                part.bookmark = Some((first, path.clone()));
                jobs.push(Job::Bookmark(path));
            }

            jobs.extend(old.map(|it| Job::Remove(it.1)));
            part.saved = part.cursor.next;
            part.moved = None;
        }

        self.lanes.send(partition, jobs, room);
        Ok(())
    }

    /// Completes the file or the bookmark of each partition that has had unsaved progress for `age`, or has reached its end.
    pub(crate) async fn save(&mut self, age: Duration) -> Result<(), ExportError> {
        let now = self.clock.monotonic();
        for partition in 0..self.parts.len() {
            let PartitionOutput { moved, cursor, end, .. } = self.parts[partition];
            if moved.is_some_and(|since| now.saturating_sub(since) >= age || cursor.next >= end) {
                let completes_file = true;
                self.flush(partition, completes_file).await?;
            }
        }
        self.lanes.check()
    }

    /// Completes all files.
    pub(crate) async fn finish(&mut self) -> Result<Progress, ExportError> {
        self.save(Duration::ZERO).await?;
        let (files, bytes) = self.lanes.join()?;
        Ok(Progress { files, bytes, ..self.progress })
    }

    fn damaged(&self, partition: usize, reason: &dyn std::fmt::Display) -> ExportError {
        ExportError::Client(ClientError::DamagedRecords {
            topic: self.options.topic.clone(),
            partition: i32::try_from(partition).unwrap_or(i32::MAX),
            offset: self.parts[partition].cursor.next,
            reason: reason.to_string(),
        })
    }
}

fn checksum(batch: &Batch<'_>, record: &Record<'_>) -> u32 {
    let time = record.timestamp(&batch.header).0.to_be_bytes();
    let parts = [&time[..], record.key.unwrap_or_default(), record.value.unwrap_or_default()];
    parts.into_iter().fold(0, |sum, part| sum.rotate_left(8) ^ records::crc::crc32c(part))
}

fn epoch_of(batch: &Batch<'_>) -> Option<i32> {
    Some(batch.header.leader_epoch.0).filter(|it| *it >= 0)
}

#[cfg(test)]
mod round_trip;
#[cfg(test)]
mod tests;
