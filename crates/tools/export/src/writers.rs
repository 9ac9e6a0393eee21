//! The writer threads, called lanes, that compress, write and publish. A partition always uses the same lane, so its jobs stay in
//! order.
//!
//! A lane stops at its first error and removes its open files, so nothing appears after a file that failed. A file has
//! a handle only during a job, because partitions can outnumber handles.

use std::collections::HashMap;
use std::io::{self, IoSlice, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use env::File;
use env::disk::OpenMode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::chunk::Chunk;
use crate::columns::Layout;
use crate::cursor::Cursor;
use crate::error::{ExportError, at};
use crate::folder::Folder;
use crate::limits::{EVICT_BYTES, LANES_MAX, QUEUED_BYTES_MAX, SYNC_BYTES, YIELDING_SYNC_BYTES};
use crate::options::Format;
use crate::parquet::Encoder;

pub(crate) enum Job {
    Append(Arc<Layout>, Chunk),
    /// Completes the open file, whose first record has this offset.
    Publish(i64, Cursor),
    Bookmark(PathBuf),
    /// Removes a bookmark that is no longer needed.
    Remove(PathBuf),
}

/// The count and the size of complete files.
type FileTotals = (u64, u64);
/// A partition, its next jobs, and the permit for their memory.
type Message = (usize, Vec<Job>, OwnedSemaphorePermit);

pub(crate) struct Lanes {
    queues: Vec<mpsc::Sender<Message>>,
    threads: Vec<JoinHandle<Result<FileTotals, ExportError>>>,
    /// Limits the queued bytes. A lane that stops closes this semaphore.
    room: Arc<Semaphore>,
    folder: Arc<Folder>,
    yielding: Arc<DiskThrottle>,
}

/// Makes the lanes write one at a time and in small steps, so that a broker on the same disk does not have to wait.
#[derive(Default)]
struct DiskThrottle {
    is_on: AtomicBool,
    /// Held by the lane that writes a step.
    turn: tokio::sync::Mutex<()>,
}

impl Lanes {
    /// Starts the lanes: the threads that write files into `folder`, each with its own queue of jobs. They share one limit on queued bytes.
    pub(crate) fn start(folder: &Arc<Folder>) -> Result<Lanes, ExportError> {
        let room = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        let queues = vec![];
        let threads = vec![];
        let yielding = Arc::default();
        let mut lanes = Lanes { queues, threads, room, folder: folder.clone(), yielding };
        for _ in 0..(2 * folder.disk.threads_max() - 1).min(LANES_MAX) {
            let (queue, jobs) = mpsc::channel();
            let folder = folder.clone();
            let room = lanes.room.clone();
            let yielding = lanes.yielding.clone();
            let lane = Lane { folder, room, yielding, open: HashMap::new(), written: (0, 0) };
            let thread = std::thread::Builder::new().name("export".to_owned());
            lanes
                .threads
                .push(thread.spawn(move || lane.run(&jobs)).map_err(at(&lanes.folder.dir))?);
            lanes.queues.push(queue);
        }
        Ok(lanes)
    }

    pub(crate) fn set_yielding(&self, is_on: bool) {
        self.yielding.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Waits until jobs of this size may be queued.
    pub(crate) async fn room(&mut self, bytes: usize) -> Result<OwnedSemaphorePermit, ExportError> {
        let permits = bytes.clamp(4096, QUEUED_BYTES_MAX) as u32;
        self.room.clone().acquire_many_owned(permits).await.map_err(|_| self.failure())
    }

    pub(crate) fn send(&self, partition: usize, jobs: Vec<Job>, room: OwnedSemaphorePermit) {
        if let Some(lane) = partition.checked_rem(self.queues.len()) {
            // A lane that has stopped reports why when it is joined.
            let _ = self.queues[lane].send((partition, jobs, room));
        }
    }

    pub(crate) fn check(&mut self) -> Result<(), ExportError> {
        if self.room.is_closed() { Err(self.failure()) } else { Ok(()) }
    }

    /// Joins all lanes after one has stopped, and returns its error.
    fn failure(&mut self) -> ExportError {
        self.join().err().unwrap_or_else(|| self.stopped())
    }

    fn stopped(&self) -> ExportError {
        at(&self.folder.dir)(io::Error::other("a thread that writes has stopped"))
    }

    /// Waits until all lanes have finished their jobs. Returns the number and the total size of the published files.
    pub(crate) fn join(&mut self) -> Result<FileTotals, ExportError> {
        self.queues.clear();
        let ended: Vec<_> = self.threads.drain(..).map(JoinHandle::join).collect();
        ended.into_iter().try_fold((0, 0), |sum, ended| {
            let (files, bytes) = ended.map_err(|_| self.stopped())??;
            Ok((sum.0 + files, sum.1 + bytes))
        })
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        // The run has already failed for another reason.
        let _ = self.join();
    }
}

struct Lane {
    folder: Arc<Folder>,
    room: Arc<Semaphore>,
    yielding: Arc<DiskThrottle>,
    open: HashMap<usize, OpenFile>,
    written: FileTotals,
}

#[derive(Default)]
struct OpenFile {
    len: u64,
    encoder: Option<Encoder>,
}

/// Appends to a file, and syncs it and evicts it from the page cache at intervals.
struct Appender<'a> {
    file: &'a dyn File,
    len: &'a mut u64,
    yielding: &'a DiskThrottle,
}

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let yields = self.yielding.is_on.load(Ordering::Relaxed);
        let step = if yields { YIELDING_SYNC_BYTES } else { SYNC_BYTES };
        let bytes = &bytes[..bytes.len().min(usize::try_from(step).unwrap_or(usize::MAX))];
        let _turn = yields.then(|| self.yielding.turn.blocking_lock());
        self.file.write_all_at(&[IoSlice::new(bytes)], *self.len)?;

        let before = *self.len;
        *self.len += bytes.len() as u64;
        let has_passed = |step| before / step != *self.len / step;
        if has_passed(step) {
            self.file.sync_data()?;
        }
        if has_passed(EVICT_BYTES) {
            self.file.evict();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Lane {
    fn run(mut self, messages: &mpsc::Receiver<Message>) -> Result<FileTotals, ExportError> {
        for (partition, jobs, _room) in messages {
            for job in jobs {
                self.work(partition, job).map_err(at(&self.folder.of(partition)))?;
            }
        }
        Ok(self.written)
    }

    /// Performs one file operation for a partition: appends a chunk to its open file, completes that file, or writes or removes a bookmark.
    fn work(&mut self, partition: usize, job: Job) -> io::Result<()> {
        let Folder { disk, format, .. } = &*self.folder;
        let path = self.folder.open_file(partition);
        match job {
            Job::Append(layout, chunk) => {
                let open = self.open.entry(partition).or_default();
                let mode = if open.len == 0 { OpenMode::CreateNew } else { OpenMode::Write };
                let file = disk.open(&path, mode)?;
                let mut out =
                    Appender { file: &*file, len: &mut open.len, yielding: &self.yielding };
                if let (Format::Parquet(compression), None) = (format, &open.encoder) {
                    open.encoder = Some(Encoder::new(&layout, *compression, &mut out)?);
                }

                match (chunk, &mut open.encoder) {
                    (Chunk::Parquet(group), Some(encoder)) => encoder.write(*group, &mut out)?,
                    (Chunk::Parquet(_), None) => unreachable!("a run has one format"),
                    (Chunk::Ndjson(lines), _) => {
                        lines.pages.iter().try_for_each(|it| out.write_all(it))?;
                    }
                }
            }
            Job::Publish(first, cursor) => {
                let open = self.open.entry(partition).or_default();
                let file = disk.open(&path, OpenMode::Write)?;
                if let Some(encoder) = open.encoder.take() {
                    let mut out =
                        Appender { file: &*file, len: &mut open.len, yielding: &self.yielding };
                    encoder.finish(&cursor, &mut out)?;
                }
                file.sync_data()?;
                self.folder.publish(partition, first, &cursor)?;
                self.written = (self.written.0 + 1, self.written.1 + open.len);
                self.open.remove(&partition);
            }
            Job::Bookmark(path) => self.folder.mark(partition, &path)?,
            // The next run removes a bookmark that stays.
            Job::Remove(path) => _ = self.folder.remove(&path),
        }
        Ok(())
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.room.close();
        for partition in self.open.keys() {
            // The open file may take up the last free space of the disk. If the removal fails, the next run removes it.
            let _ = self.folder.disk.remove_file(&self.folder.open_file(*partition));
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
            ["/", "/lake"].iter().for_each(|it| disk.sync_dir(it.as_ref()).unwrap());
            let yielding = DiskThrottle { is_on: yields.into(), ..DiskThrottle::default() };
            Appender { file: &*file, len: &mut 0, yielding: &yielding }
                .write_all(&vec![7; 600 << 10])
                .unwrap();
            disk.crash(CrashLoss::Everything);
            assert_eq!(disk.open(path, OpenMode::Read).unwrap().len().unwrap(), durable);
        }
    }
}
