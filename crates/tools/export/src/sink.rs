//! Takes fetched batches, and decides which rows share a file. It knows no network.
//!
//! Invariant at every `await`: a partition's files and its open file hold exactly the committed
//! records below its cursor. So a run can stop anywhere, and complete its open files.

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
use crate::chunk::RowBuffer;
use crate::columns::ColumnLayout;
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::limits::{
    BATCH_BYTES_MAX, BUFFERED_BYTES_MAX, CHUNK_BYTES, FILE_PIECES_MAX, FIXED_LEAVES, PIECES_MAX,
};
use crate::options::{Format, Options, Progress, SchemaSource};
use crate::output_dir::OutputDir;
use crate::row::Row;
use crate::writers::{FileTotals, WriteJob, WriterPool};

/// The end of the year 9999. DuckDB fails on a whole column for one time that it cannot hold.
const TIMESTAMP_MAX: i64 = 253_402_300_799_999;

/// The cursor and the open file of one partition.
pub(crate) struct PartitionOutput {
    pub(crate) cursor: Cursor,
    /// Where this run ends.
    pub(crate) end_offset: i64,
    /// The next offset according to the files on disk.
    saved_offset: i64,
    /// Since when the cursor is beyond `saved_offset`.
    unsaved_since: Option<Duration>,
    bookmark: Option<(i64, PathBuf)>,
    file: Option<OpenFile>,
}

/// How much of a partition's output a flush writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushMode {
    /// Appends the buffered rows to the open file.
    AppendRows,
    /// Also completes the file, which saves the cursor.
    CompleteFile,
}

struct OpenFile {
    first_offset: i64,
    layout: Arc<ColumnLayout>,
    buffer: Option<RowBuffer>,
    bytes: u64,
    column_chunks: usize,
}

impl PartitionOutput {
    fn buffered_bytes(&self) -> usize {
        self.file
            .as_ref()
            .and_then(|file| file.buffer.as_ref())
            .map_or(0, RowBuffer::bytes)
    }
}

pub(crate) struct FileSink {
    pub(crate) partitions: Vec<PartitionOutput>,
    pub(crate) progress: Progress,
    pub(crate) output_dir: Arc<OutputDir>,
    options: Options,
    clock: Arc<dyn Clock>,
    decoder: Decoder,
    writers: WriterPool,
    buffered_bytes: usize,
}

impl FileSink {
    /// Locks the output directory, and starts the threads that write to it. The sink has no
    /// partitions until [`FileSink::add_partitions`] adds them.
    pub(crate) fn open(env: &Env, options: &Options) -> Result<FileSink, ExportError> {
        let output_dir = Arc::new(OutputDir::lock(&env.disk, options)?);
        Ok(FileSink {
            partitions: Vec::new(),
            progress: Progress::default(),
            writers: WriterPool::start(&output_dir)?,
            output_dir,
            options: options.clone(),
            clock: env.clock.clone(),
            decoder: Decoder::default(),
            buffered_bytes: 0,
        })
    }

    /// Whether to write in small steps, because a broker may wait for the same disk.
    pub(crate) fn set_throttled(&self, is_throttled: bool) {
        self.writers.set_throttled(is_throttled);
    }

    /// Adds partitions until there are `count`, and reads from the output directory where the
    /// export of each continues. Fails if the files belong to a topic with another id.
    ///
    /// A partition without files was created after the first run, so it starts at offset 0.
    pub(crate) fn add_partitions(
        &mut self,
        count: usize,
        topic_id: Uuid,
    ) -> Result<(), ExportError> {
        for partition in self.partitions.len()..count {
            let recovered = self.output_dir.recover(partition)?;
            let cursor = recovered.cursor.unwrap_or(Cursor::new(0, 0, topic_id));
            if cursor.topic_id != topic_id && !cursor.topic_id.is_nil() {
                return Err(ExportError::TopicIdMismatch(self.output_dir.dir.clone()));
            }

            // Start from the column types of the earlier files, so that types only ever widen.
            // Query engines fail to combine some types across files.
            self.decoder.schema_union.merge_columns(recovered.columns);
            self.partitions.push(PartitionOutput {
                cursor: Cursor { topic_id, ..cursor },
                end_offset: i64::MAX,
                saved_offset: cursor.next_offset,
                unsaved_since: None,
                bookmark: recovered.bookmark,
                file: None,
            });
        }
        Ok(())
    }

    /// Writes the committed records in the fetched `bytes` to a partition's open file. Advances the
    /// partition's cursor (the export's position), at most to the end offset of this export.
    pub(crate) async fn write_batches(
        &mut self,
        partition: usize,
        bytes: &[u8],
        aborted: &[AbortedTransaction],
        schemas: &impl SchemaSource,
    ) -> Result<(), ExportError> {
        let mut filter = AbortFilter::new(Isolation::ReadCommitted, aborted);
        // The cursor keeps an upper bound of the timestamps below it, to detect a rewritten log. It
        // must also cover records that this replica has already deleted, so it is raised to the
        // current time.
        self.raise_max_timestamp(partition, self.clock.wall_ms());
        for batch in records::batches(bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| self.corrupt_records_error(partition, &error))?;
            batch
                .check_crc()
                .map_err(|error| self.corrupt_records_error(partition, &error))?;
            let PartitionOutput {
                cursor, end_offset, ..
            } = self.partitions[partition];
            if batch.header.base_offset.0 >= end_offset {
                // Compaction can leave a gap around the end.
                self.advance_cursor(partition, end_offset, leader_epoch_of(&batch));
                break;
            }

            let next_offset = batch.header.next_offset().0.min(end_offset);
            self.raise_max_timestamp(partition, batch.header.max_timestamp.0);
            if filter.is_visible(&batch) && cursor.next_offset < next_offset {
                self.write_batch(partition, &batch, schemas).await?;
            }
            self.advance_cursor(partition, next_offset, leader_epoch_of(&batch));
        }
        Ok(())
    }

    /// Raises the cursor's `max_timestamp_ms`: records with timestamps up to `time_ms` may now be
    /// below the cursor.
    pub(crate) fn raise_max_timestamp(&mut self, partition: usize, time_ms: i64) {
        let max_timestamp_ms = &mut self.partitions[partition].cursor.max_timestamp_ms;
        *max_timestamp_ms = time_ms.max(*max_timestamp_ms);
    }

    /// Returns the checksum of the record at `offset`, if the first batch of `bytes` has it. A
    /// transaction marker does not count.
    pub(crate) fn checksum_at(
        &self,
        partition: usize,
        bytes: &[u8],
        offset: i64,
    ) -> Result<Option<u32>, ExportError> {
        let Some(batch) = records::batches(bytes).tolerating_partial_tail().next() else {
            return Ok(None);
        };

        let batch = batch.map_err(|error| self.corrupt_records_error(partition, &error))?;
        batch
            .check_crc()
            .map_err(|error| self.corrupt_records_error(partition, &error))?;
        let record_bytes = batch.uncompressed_records(BATCH_BYTES_MAX);
        let record_bytes =
            record_bytes.map_err(|error| self.corrupt_records_error(partition, &error))?;
        if batch.header.attributes.is_control() {
            return Ok(None);
        }

        let delta = offset.saturating_sub(batch.header.base_offset.0);
        let target = batch
            .records(&record_bytes)
            .flatten()
            .find(|record| i64::from(record.offset_delta) == delta);
        Ok(target.map(|record| checksum(&batch, &record)))
    }

    /// Handles a truncation of the partition's log at `offset`. Stops the writer threads, which
    /// discards the unfinished files, since those can hold records that the log has lost. Returns
    /// the names of the complete files that reach beyond `offset`.
    pub(crate) fn record_truncation(
        &mut self,
        partition: usize,
        offset: i64,
    ) -> Result<Vec<String>, ExportError> {
        self.writers.join()?;
        let Cursor {
            max_timestamp_ms,
            topic_id,
            ..
        } = self.partitions[partition].cursor;
        self.output_dir
            .record_truncation(partition, Cursor::new(offset, max_timestamp_ms, topic_id))
    }

    /// Decodes and buffers the records of one batch that lie between the export's cursor and its
    /// end offset. Flushes full buffers, and starts a new file when a schema needs other columns.
    /// Remembers the checksum of the last record, to detect a truncation later.
    async fn write_batch(
        &mut self,
        partition: usize,
        batch: &Batch<'_>,
        schemas: &impl SchemaSource,
    ) -> Result<(), ExportError> {
        let record_bytes = batch.uncompressed_records(BATCH_BYTES_MAX);
        let record_bytes =
            record_bytes.map_err(|error| self.corrupt_records_error(partition, &error))?;
        let now = self.clock.monotonic();
        let mut last_record = None;
        for record in batch.records(&record_bytes) {
            let record = record.map_err(|error| self.corrupt_records_error(partition, &error))?;
            let offset = batch
                .header
                .base_offset
                .0
                .saturating_add(record.offset_delta.into());
            let output = &self.partitions[partition];
            if !(output.cursor.next_offset..output.end_offset).contains(&offset) {
                continue;
            }

            let mut decoded = DecodedRecord::default();
            let schema_ids = if self.options.is_raw {
                [None, None]
            } else {
                decoder::schema_ids(&record)
            };
            if schema_ids.iter().any(Option::is_some) {
                self.decoder.load_schemas(&schema_ids, schemas, now).await?;
                decoded = self.decoder.decode(&schema_ids);
                if output
                    .file
                    .as_ref()
                    .is_some_and(|file| file.layout.generation < decoded.layout_generation)
                {
                    self.flush(partition, FlushMode::CompleteFile).await?;
                }
            }

            let timestamp = record.timestamp(&batch.header).0;
            let (is_chunk_full, is_file_full) =
                self.buffer_record(partition, offset, timestamp, &record, decoded);
            self.advance_cursor(partition, offset + 1, leader_epoch_of(batch));
            if is_chunk_full || is_file_full {
                self.partitions[partition].cursor.last_record =
                    Some((offset, checksum(batch, &record)));
                let mode = if is_file_full {
                    FlushMode::CompleteFile
                } else {
                    FlushMode::AppendRows
                };
                self.flush(partition, mode).await?;
            } else if self.buffered_bytes > BUFFERED_BYTES_MAX {
                let largest = (0..self.partitions.len())
                    .max_by_key(|index| self.partitions[*index].buffered_bytes());
                self.flush(largest.unwrap_or(partition), FlushMode::AppendRows)
                    .await?;
            }
            last_record = Some((offset, record));
        }

        if let Some((offset, record)) = last_record {
            self.partitions[partition].cursor.last_record =
                Some((offset, checksum(batch, &record)));
        }
        Ok(())
    }

    /// Appends a record to the partition's row buffer, and starts a file if there is none. Returns
    /// whether the buffer is full, and whether the file is.
    fn buffer_record(
        &mut self,
        partition: usize,
        offset: i64,
        timestamp: i64,
        record: &Record<'_>,
        mut decoded: DecodedRecord,
    ) -> (bool, bool) {
        let output = &mut self.partitions[partition];
        let bytes_before = output.buffered_bytes();
        let file = output.file.get_or_insert_with(|| {
            let layout = self.decoder.schema_union.layout.clone();
            OpenFile {
                first_offset: offset,
                layout,
                buffer: None,
                bytes: 0,
                column_chunks: 0,
            }
        });
        let buffer = file
            .buffer
            .get_or_insert_with(|| RowBuffer::new(self.options.format, &file.layout));
        // A timestamp of -1 means that the record has none.
        if !(-1..=TIMESTAMP_MAX).contains(&timestamp) {
            decoded
                .error
                .get_or_insert_with(|| format!("timestamp {timestamp} is out of range"));
        }

        // Each line of NDJSON has its own types.
        if self.options.format != Format::Ndjson {
            decoded.widen(&file.layout);
        }

        let keeps_value = self.options.keeps_bytes || !decoded.replaces_value;
        let row = Row {
            offset,
            timestamp: Some(timestamp)
                .filter(|timestamp_ms| (0..=TIMESTAMP_MAX).contains(timestamp_ms)),
            key: record.key,
            value: if keeps_value { record.value } else { None },
            headers: record.headers,
            error: decoded.error.as_deref(),
            cells: &decoded.cells,
        };

        buffer.push(&file.layout, &row);
        self.buffered_bytes += buffer.bytes() - bytes_before;
        self.progress.records += 1;
        self.progress.undecoded += u64::from(row.error.is_some());
        (
            buffer.bytes() >= CHUNK_BYTES,
            file.bytes + buffer.bytes() as u64 >= self.options.file_bytes,
        )
    }

    /// Moves the cursor forward.
    pub(crate) fn advance_cursor(
        &mut self,
        partition: usize,
        next_offset: i64,
        leader_epoch: Option<i32>,
    ) {
        let output = &mut self.partitions[partition];
        if next_offset > output.cursor.next_offset {
            self.progress.offsets += next_offset.abs_diff(output.cursor.next_offset);
            output.cursor.next_offset = next_offset;
            output.cursor.leader_epoch = leader_epoch;
            output
                .unsaved_since
                .get_or_insert_with(|| self.clock.monotonic());
        }
    }

    /// Queues a partition's buffered rows for the writer threads.
    ///
    /// With `FlushMode::CompleteFile`, or if the file has too many column chunks, also completes
    /// the file, which stores the cursor (the export's position). If there is no open file, the
    /// cursor goes into a bookmark: an empty file whose name stores it.
    async fn flush(&mut self, partition: usize, mode: FlushMode) -> Result<(), ExportError> {
        let mut completes_file = mode == FlushMode::CompleteFile;
        // All open files share one limit of Parquet column chunks.
        let column_chunks_max = (PIECES_MAX / self.partitions.len()).min(FILE_PIECES_MAX);
        let output = &mut self.partitions[partition];
        let permit = self.writers.reserve(output.buffered_bytes()).await?;
        let mut jobs = Vec::new();
        if let Some(file) = &mut output.file
            && let Some(buffer) = file.buffer.take()
        {
            self.buffered_bytes -= buffer.bytes();
            file.bytes += buffer.bytes() as u64;
            file.column_chunks += FIXED_LEAVES + file.layout.columns.len();
            // The metadata of each column chunk stays in memory until the footer is written.
            completes_file |= file.column_chunks >= column_chunks_max;
            jobs.push(WriteJob::Append(file.layout.clone(), buffer));
        }

        if completes_file {
            let old_bookmark = output.bookmark.take();
            if let Some(file) = output.file.take() {
                jobs.push(WriteJob::CompleteFile(file.first_offset, output.cursor));
            } else {
                // A bookmark is valid only if it starts where the last data file ends.
                let first_offset = old_bookmark
                    .as_ref()
                    .map_or(output.saved_offset, |(offset, _)| *offset);
                let path = self
                    .output_dir
                    .bookmark_path(partition, first_offset, &output.cursor);
                output.bookmark = Some((first_offset, path.clone()));
                jobs.push(WriteJob::WriteBookmark(path));
            }

            jobs.extend(old_bookmark.map(|(_, path)| WriteJob::RemoveBookmark(path)));
            output.saved_offset = output.cursor.next_offset;
            output.unsaved_since = None;
        }

        self.writers.send(partition, jobs, permit);
        Ok(())
    }

    /// Completes the open file of each partition that has had unsaved progress for `max_age`, or
    /// has reached its end offset. Completing a file stores the export's position on disk. Fails if
    /// a writer thread has stopped.
    pub(crate) async fn complete_due_files(
        &mut self,
        max_age: Duration,
    ) -> Result<(), ExportError> {
        let now = self.clock.monotonic();
        for partition in 0..self.partitions.len() {
            let PartitionOutput {
                unsaved_since,
                cursor,
                end_offset,
                ..
            } = self.partitions[partition];
            if unsaved_since.is_some_and(|since| {
                now.saturating_sub(since) >= max_age || cursor.next_offset >= end_offset
            }) {
                self.flush(partition, FlushMode::CompleteFile).await?;
            }
        }
        self.writers.check_running()
    }

    /// Completes all files.
    pub(crate) async fn finish(&mut self) -> Result<Progress, ExportError> {
        self.complete_due_files(Duration::ZERO).await?;
        let FileTotals { files, bytes } = self.writers.join()?;
        Ok(Progress {
            files,
            bytes,
            ..self.progress
        })
    }

    fn corrupt_records_error(
        &self,
        partition: usize,
        reason: &dyn std::fmt::Display,
    ) -> ExportError {
        ExportError::Client(ClientError::DamagedRecords {
            topic: self.options.topic.clone(),
            partition: i32::try_from(partition).unwrap_or(i32::MAX),
            offset: self.partitions[partition].cursor.next_offset,
            reason: reason.to_string(),
        })
    }
}

fn checksum(batch: &Batch<'_>, record: &Record<'_>) -> u32 {
    let time = record.timestamp(&batch.header).0.to_be_bytes();
    let parts = [
        &time[..],
        record.key.unwrap_or_default(),
        record.value.unwrap_or_default(),
    ];
    parts.into_iter().fold(0, |sum, part| {
        sum.rotate_left(8) ^ records::crc::crc32c(part)
    })
}

fn leader_epoch_of(batch: &Batch<'_>) -> Option<i32> {
    Some(batch.header.leader_epoch.0).filter(|epoch| *epoch >= 0)
}

#[cfg(test)]
mod round_trip;
#[cfg(test)]
mod tests;
