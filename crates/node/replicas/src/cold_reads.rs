//! Reads from disk, on threads of their own.
//!
//! A connection's worker only reads what is in memory. Everything else is read by a thread that may wait
//! for the disk. The number of these threads is limited; further reads wait in a queue, without a thread.
//!
//! A consumer that is far behind reads past the page cache, one part at a time, so that it does not evict
//! what others read again and again. The last parts are kept for a moment: consumers that fell behind
//! together often read the same records shortly after each other.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use env::File;
use log::{Region, UncachedBytes};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::limits::{COLD_PARTS_KEPT, COLD_READ_BYTES, COLD_READS_MAX};

/// The queue for reads from disk, and the parts that were read last. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ColdReads {
    permits: Arc<Semaphore>,
    recent: Arc<Mutex<RecentParts>>,
}

/// The parts that were read last, newest first.
#[derive(Debug, Default)]
struct RecentParts {
    parts: VecDeque<Part>,
    /// Whether a part was used since the last round of upkeep.
    was_used: bool,
}

#[derive(Debug)]
struct Part {
    file: Weak<dyn File>,
    position: u64,
    read: UncachedBytes,
}

impl Part {
    /// The beginning of `region`, if this part contains it.
    fn beginning_of(&self, region: &Region) -> Option<Bytes> {
        let skip = usize::try_from(region.position.checked_sub(self.position)?).ok()?;
        let bytes = self.read.bytes();
        let is_there = skip < bytes.len() && self.file.ptr_eq(&Arc::downgrade(&region.file));
        is_there.then(|| bytes.slice(skip..bytes.len().min(skip + region.len)))
    }
}

impl Default for ColdReads {
    fn default() -> ColdReads {
        ColdReads {
            permits: Arc::new(Semaphore::new(COLD_READS_MAX)),
            recent: Arc::new(Mutex::new(RecentParts::default())),
        }
    }
}

impl ColdReads {
    /// Runs `work`, which may wait for the disk, on another thread. Work that has started continues if the
    /// future is dropped, and counts towards the limit until it ends.
    pub fn run<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let permits = self.permits.clone();
        async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let done = env::blocking(move || {
                let _permit = permit;
                work()
            });
            done.await.map_err(io::Error::other)
        }
    }

    /// Reads the beginning of a region, at most [`COLD_READ_BYTES`]. Waits for the disk, so it must be
    /// called inside [`ColdReads::run`].
    pub fn load(&self, region: &Region) -> io::Result<Bytes> {
        if let Some(bytes) = self.recent(region) {
            return Ok(bytes);
        }

        let oldest = {
            let mut recent = self.recent.lock();
            recent.was_used = true;
            (recent.parts.len() >= COLD_PARTS_KEPT).then(|| recent.parts.pop_back()).flatten()
        };

        let memory = oldest.map(|part| part.read.into_memory()).unwrap_or_default();
        let read = region.load_uncached(COLD_READ_BYTES, memory)?;

        let file = Arc::downgrade(&region.file);
        let bytes = read.bytes();
        let mut recent = self.recent.lock();
        recent.parts.truncate(COLD_PARTS_KEPT - 1);
        recent.parts.push_front(Part { file, position: region.position, read });
        Ok(bytes)
    }

    /// The beginning of a region, if it is among the parts that were read last. Does not wait for the disk.
    #[must_use]
    pub fn recent(&self, region: &Region) -> Option<Bytes> {
        self.recent.lock().parts.iter().find_map(|part| part.beginning_of(region))
    }

    /// Frees the cached parts if nothing was read since the last call.
    pub(crate) fn forget_unused(&self) {
        let mut recent = self.recent.lock();
        if !std::mem::take(&mut recent.was_used) {
            recent.parts = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use env::Disk;
    use env::disk::OpenMode;
    use env::sim::SimDisk;

    use super::*;

    fn region(disk: &SimDisk, path: &str) -> Region {
        disk.create_dir_all("/d".as_ref()).unwrap();
        let file = disk.open(path.as_ref(), OpenMode::CreateNew).unwrap();
        let content: Vec<u8> = (0..3 * COLD_READ_BYTES).map(|at| (at % 251) as u8).collect();
        file.write_all_at(&[IoSlice::new(&content)], 0).unwrap();
        Region { file, position: 0, len: content.len() }
    }

    #[test]
    fn who_follows_close_behind_needs_no_disk() {
        let disk = SimDisk::new();
        let (region, other) = (region(&disk, "/d/a"), region(&disk, "/d/b"));
        let from = |position: usize| Region {
            position: position as u64,
            len: region.len - position,
            ..region.clone()
        };
        let reads = ColdReads::default();
        assert_eq!(reads.load(&region).unwrap().len(), COLD_READ_BYTES);

        disk.forget_pages();
        disk.fail_reads(true);
        // What is left of a part that somebody else began to read elsewhere.
        let rest = reads.load(&from(1000)).unwrap();
        assert_eq!((rest.len(), rest[0]), (COLD_READ_BYTES - 1000, (1000 % 251) as u8));
        assert_eq!(reads.load(&Region { len: 7, ..from(1000) }).unwrap().len(), 7);
        assert!(reads.load(&from(COLD_READ_BYTES)).is_err(), "nobody read that far");
        assert!(reads.load(&other).is_err(), "another file");

        disk.fail_reads(false);
        for part in 1..=COLD_PARTS_KEPT {
            reads.load(&from(COLD_READ_BYTES + part)).unwrap();
            reads.load(&Region { len: 1, ..from(2 * COLD_READ_BYTES + part) }).unwrap();
        }

        assert!(reads.recent.lock().parts.len() <= COLD_PARTS_KEPT);
        let last = from(2 * COLD_READ_BYTES + COLD_PARTS_KEPT);
        reads.forget_unused();
        assert!(reads.recent(&last).is_some(), "it was just read");

        reads.forget_unused();
        assert!(reads.recent(&last).is_none());
    }
}
