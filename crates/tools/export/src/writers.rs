//! The worker threads that compress, write and publish files. A partition always uses the same
//! worker, so its jobs stay in order.
//!
//! A worker stops at its first error and removes its open files, so nothing appears after a file
//! that failed. A file has a handle only during a job, because partitions can outnumber handles.

use std::collections::HashMap;
use std::io::{self, IoSlice, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use env::File;
use env::disk::OpenMode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::chunk::RowBuffer;
use crate::columns::ColumnLayout;
use crate::cursor::Cursor;
use crate::error::{ExportError, disk_error};
use crate::limits::{EVICT_BYTES, LANES_MAX, QUEUED_BYTES_MAX, SYNC_BYTES, YIELDING_SYNC_BYTES};
use crate::options::Format;
use crate::output_dir::OutputDir;
use crate::parquet::ParquetEncoder;

pub(crate) enum WriteJob {
    Append(Arc<ColumnLayout>, RowBuffer),
    /// Completes the open file, whose first record has this offset.
    CompleteFile(i64, Cursor),
    WriteBookmark(PathBuf),
    /// Removes a bookmark that is no longer needed.
    RemoveBookmark(PathBuf),
}

/// The count and the size of complete files.
#[derive(Clone, Copy, Default)]
pub(crate) struct FileTotals {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

/// A partition, its next jobs, and the permit for their memory.
type JobBatch = (usize, Vec<WriteJob>, OwnedSemaphorePermit);

pub(crate) struct WriterPool {
    queues: Vec<mpsc::Sender<JobBatch>>,
    threads: Vec<JoinHandle<Result<FileTotals, ExportError>>>,
    /// Limits the queued bytes. A worker that stops closes this semaphore.
    queue_capacity: Arc<Semaphore>,
    output_dir: Arc<OutputDir>,
    throttle: Arc<DiskThrottle>,
}

/// Makes the workers write one at a time and in small steps, so that a broker on the same disk does
/// not have to wait.
#[derive(Default)]
struct DiskThrottle {
    is_on: AtomicBool,
    /// Held by the worker that writes a step.
    write_lock: tokio::sync::Mutex<()>,
}

impl WriterPool {
    /// Starts the worker threads that write files into `output_dir`, each with its own queue of
    /// jobs. They share one limit on queued bytes.
    pub(crate) fn start(output_dir: &Arc<OutputDir>) -> Result<WriterPool, ExportError> {
        let queue_capacity = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        let queues = vec![];
        let threads = vec![];
        let throttle = Arc::default();
        let mut pool = WriterPool {
            queues,
            threads,
            queue_capacity,
            output_dir: output_dir.clone(),
            throttle,
        };
        // Up to twice the disk's threads, so that some can compress while others wait for a sync. A
        // simulated disk has one thread, and gets one worker.
        for _ in 0..(2 * output_dir.disk.threads_max() - 1).min(LANES_MAX) {
            let (queue, jobs) = mpsc::channel();
            let output_dir = output_dir.clone();
            let queue_capacity = pool.queue_capacity.clone();
            let throttle = pool.throttle.clone();
            let worker = WriterWorker {
                output_dir,
                queue_capacity,
                throttle,
                open_files: HashMap::new(),
                totals: FileTotals::default(),
            };
            let thread = std::thread::Builder::new().name("export".to_owned());
            pool.threads.push(
                thread
                    .spawn(move || worker.run(&jobs))
                    .map_err(disk_error(&pool.output_dir.dir))?,
            );
            pool.queues.push(queue);
        }
        Ok(pool)
    }

    pub(crate) fn set_throttled(&self, is_on: bool) {
        self.throttle.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Waits until the queues of the writer threads have capacity for `bytes`, and reserves it.
    /// Fails with a worker's error if one has stopped.
    pub(crate) async fn reserve(
        &mut self,
        bytes: usize,
    ) -> Result<OwnedSemaphorePermit, ExportError> {
        // The minimum bounds the number of queued jobs without rows. The maximum lets an oversized
        // buffer pass.
        let permits = bytes.clamp(4096, QUEUED_BYTES_MAX) as u32;
        self.queue_capacity
            .clone()
            .acquire_many_owned(permits)
            .await
            .map_err(|_| self.take_worker_error())
    }

    pub(crate) fn send(&self, partition: usize, jobs: Vec<WriteJob>, permit: OwnedSemaphorePermit) {
        if let Some(worker_index) = partition.checked_rem(self.queues.len()) {
            // A worker that has stopped reports why when it is joined.
            let _ = self.queues[worker_index].send((partition, jobs, permit));
        }
    }

    pub(crate) fn check_running(&mut self) -> Result<(), ExportError> {
        if self.queue_capacity.is_closed() {
            Err(self.take_worker_error())
        } else {
            Ok(())
        }
    }

    /// Joins all workers after one has stopped, and returns its error.
    fn take_worker_error(&mut self) -> ExportError {
        self.join().err().unwrap_or_else(|| self.stopped_error())
    }

    fn stopped_error(&self) -> ExportError {
        disk_error(&self.output_dir.dir)(io::Error::other("a thread that writes has stopped"))
    }

    /// Waits until all workers have finished their jobs. Returns the number and the total size of
    /// the published files.
    pub(crate) fn join(&mut self) -> Result<FileTotals, ExportError> {
        self.queues.clear();
        let results: Vec<_> = self.threads.drain(..).map(JoinHandle::join).collect();
        results
            .into_iter()
            .try_fold(FileTotals::default(), |sum, result| {
                let FileTotals { files, bytes } = result.map_err(|_| self.stopped_error())??;
                Ok(FileTotals {
                    files: sum.files + files,
                    bytes: sum.bytes + bytes,
                })
            })
    }
}

impl Drop for WriterPool {
    fn drop(&mut self) {
        // The run has already failed for another reason.
        let _ = self.join();
    }
}

struct WriterWorker {
    output_dir: Arc<OutputDir>,
    queue_capacity: Arc<Semaphore>,
    throttle: Arc<DiskThrottle>,
    open_files: HashMap<usize, OpenFile>,
    totals: FileTotals,
}

#[derive(Default)]
struct OpenFile {
    len: u64,
    encoder: Option<ParquetEncoder>,
}

/// Appends to a file, and syncs it and evicts it from the page cache at intervals.
struct Appender<'a> {
    file: &'a dyn File,
    len: &'a mut u64,
    throttle: &'a DiskThrottle,
}

impl Write for Appender<'_> {
    /// Appends up to `step_bytes` to the file, and syncs it after every `step_bytes`. So a broker
    /// on the same disk never waits behind the sync of a whole file. While a broker throttles the
    /// export, the steps are smaller, and only one thread writes at a time.
    ///
    /// Also evicts the file from the page cache, where it would push out the broker's records.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_throttled = self.throttle.is_on.load(Ordering::Relaxed);
        let step_bytes = if is_throttled {
            YIELDING_SYNC_BYTES
        } else {
            SYNC_BYTES
        };
        let bytes = &bytes[..bytes
            .len()
            .min(usize::try_from(step_bytes).unwrap_or(usize::MAX))];
        let _write_guard = is_throttled.then(|| self.throttle.write_lock.blocking_lock());
        self.file.write_all_at(&[IoSlice::new(bytes)], *self.len)?;

        let old_len = *self.len;
        *self.len += bytes.len() as u64;
        let crossed_multiple_of = |step_bytes| old_len / step_bytes != *self.len / step_bytes;
        if crossed_multiple_of(step_bytes) {
            self.file.sync_data()?;
        }
        if crossed_multiple_of(EVICT_BYTES) {
            self.file.evict();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WriterWorker {
    /// Runs the queued file operations until the channel closes or one fails. Returns the number
    /// and the size of the completed files.
    fn run(mut self, messages: &mpsc::Receiver<JobBatch>) -> Result<FileTotals, ExportError> {
        for (partition, jobs, _permit) in messages {
            for job in jobs {
                self.execute_job(partition, job)
                    .map_err(disk_error(&self.output_dir.partition_dir(partition)))?;
            }
        }
        Ok(self.totals)
    }

    /// Performs one file operation for a partition: appends buffered rows to its temporary file,
    /// completes that file, or writes or removes a bookmark (an empty file whose name stores the
    /// export's position).
    fn execute_job(&mut self, partition: usize, job: WriteJob) -> io::Result<()> {
        let OutputDir { disk, format, .. } = &*self.output_dir;
        let path = self.output_dir.temp_file_path(partition);
        match job {
            WriteJob::Append(layout, chunk) => {
                let open_file = self.open_files.entry(partition).or_default();
                let mode = if open_file.len == 0 {
                    OpenMode::CreateNew
                } else {
                    OpenMode::Write
                };
                let file = disk.open(&path, mode)?;
                let mut out = Appender {
                    file: &*file,
                    len: &mut open_file.len,
                    throttle: &self.throttle,
                };
                if let (Format::Parquet(compression), None) = (format, &open_file.encoder) {
                    open_file.encoder = Some(ParquetEncoder::new(&layout, *compression, &mut out)?);
                }

                match (chunk, &mut open_file.encoder) {
                    (RowBuffer::Parquet(group), Some(encoder)) => {
                        encoder.write(*group, &mut out)?;
                    }
                    (RowBuffer::Parquet(_), None) => unreachable!("a run has one format"),
                    (RowBuffer::Ndjson(lines), _) => {
                        lines
                            .pages
                            .iter()
                            .try_for_each(|page| out.write_all(page))?;
                    }
                }
            }
            WriteJob::CompleteFile(first_offset, cursor) => {
                let open_file = self.open_files.entry(partition).or_default();
                let file = disk.open(&path, OpenMode::Write)?;
                if let Some(encoder) = open_file.encoder.take() {
                    let mut out = Appender {
                        file: &*file,
                        len: &mut open_file.len,
                        throttle: &self.throttle,
                    };
                    encoder.finish(&cursor, &mut out)?;
                }
                file.sync_data()?;
                self.output_dir.publish(partition, first_offset, &cursor)?;
                self.totals.files += 1;
                self.totals.bytes += open_file.len;
                self.open_files.remove(&partition);
            }
            WriteJob::WriteBookmark(path) => self.output_dir.write_bookmark(partition, &path)?,
            // The next run removes a bookmark that stays.
            WriteJob::RemoveBookmark(path) => _ = self.output_dir.remove(&path),
        }
        Ok(())
    }
}

impl Drop for WriterWorker {
    fn drop(&mut self) {
        self.queue_capacity.close();
        for partition in self.open_files.keys() {
            // The open file may take up the last free space of the disk. If the removal fails, the
            // next run removes it.
            let _ = self
                .output_dir
                .disk
                .remove_file(&self.output_dir.temp_file_path(*partition));
        }
    }
}

#[cfg(test)]
mod tests {
    use env::Disk;
    use env::sim::{CrashLoss, SimDisk};

    use super::*;

    #[test]
    fn a_lane_that_yields_syncs_in_small_steps() {
        for (yields, durable) in [(false, 0), (true, 2 * YIELDING_SYNC_BYTES)] {
            let disk = SimDisk::new();
            let path = "/lake/file".as_ref();
            disk.create_dir_all("/lake".as_ref()).unwrap();
            let file = disk.open(path, OpenMode::CreateNew).unwrap();
            ["/", "/lake"]
                .iter()
                .for_each(|dir| disk.sync_dir(dir.as_ref()).unwrap());
            let yielding = DiskThrottle {
                is_on: yields.into(),
                ..DiskThrottle::default()
            };
            Appender {
                file: &*file,
                len: &mut 0,
                throttle: &yielding,
            }
            .write_all(&vec![7; 600 << 10])
            .unwrap();
            disk.crash(CrashLoss::Everything);
            assert_eq!(
                disk.open(path, OpenMode::Read).unwrap().len().unwrap(),
                durable
            );
        }
    }
}
