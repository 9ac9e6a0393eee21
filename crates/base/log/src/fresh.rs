//! Knows which bytes of a segment are *fresh*: this process has just written them, and they have
//! not left the page cache since. Only fresh bytes are served without verification.
//!
//! That a page is cached proves nothing, because any reader may have loaded it from the disk, and
//! so may a mere probe. So bytes stop being fresh in two ways:
//!
//! - They expire one to two seconds after their write. The kernel evicts the oldest pages first.
//! - A read of this process misses the page cache among them ([`WatchedFile`]).
//!
//! Bytes never become fresh again, and nothing is fresh after a start.
//!
//! The positions of the last few appends are kept too. A reader at the tail begins at one of them,
//! so it need not read any header to find its first batch.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use env::disk::PAGE_BYTES;
use env::{Clock, File};
use parking_lot::Mutex;
use records::Offset;

/// The appends of this long a time form a generation, and expire together.
const GENERATION_DURATION: Duration = Duration::from_secs(1);
/// How long after its first append a generation expires.
pub(crate) const FRESH_FOR: Duration = GENERATION_DURATION.saturating_mul(2);

/// How many appends have their positions kept. A follower is seldom further behind.
const RECENT_APPENDS: usize = 16;

/// A position between two batches, with its offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchBoundary {
    pub position: u32,
    pub offset: Offset,
}

/// The fresh end of one segment.
#[derive(Debug, Default)]
pub(crate) struct Freshness(Mutex<Option<Generations>>);

#[derive(Debug)]
struct Generations {
    older: Generation,
    newer: Generation,
    /// Where the last appends begin, oldest first.
    recent_appends: VecDeque<BatchBoundary>,
    clock: Arc<dyn Clock>,
}

/// Everything from `position` on was written at `started_at` or later.
#[derive(Clone, Copy, Debug)]
struct Generation {
    position: u64,
    started_at: Duration,
}

impl Freshness {
    /// Records an append at `position`. For one to two seconds, its bytes count as fresh: they are
    /// still in the page cache, and are served without verifying their checksum. Appends are
    /// grouped into generations of one second, of which the last two are kept. Call this before the
    /// write, which may be slow.
    pub fn record_append(&self, position: u32, clock: &Arc<dyn Clock>) {
        let generation = Generation {
            position: position.into(),
            started_at: clock.monotonic(),
        };
        match &mut *self.0.lock() {
            Some(generations)
                if generation.started_at < generations.newer.started_at + GENERATION_DURATION => {}
            Some(generations) => {
                generations.older = std::mem::replace(&mut generations.newer, generation);
            }
            empty => {
                *empty = Some(Generations {
                    older: generation,
                    newer: generation,
                    recent_appends: VecDeque::new(),
                    clock: clock.clone(),
                });
            }
        }
    }

    /// Keeps the position and the first offset of an append that has succeeded.
    pub fn record_append_start(&self, start: BatchBoundary) {
        if let Some(Generations { recent_appends, .. }) = &mut *self.0.lock() {
            if recent_appends.len() == RECENT_APPENDS {
                recent_appends.pop_front();
            }
            recent_appends.push_back(start);
        }
    }

    /// The start of the recent append whose first offset is `offset`, if there is one.
    pub fn append_starting_at(&self, offset: Offset) -> Option<BatchBoundary> {
        let generations = self.0.lock();
        let mut starts = generations.as_ref()?.recent_appends.iter().copied();
        starts.rfind(|start| start.offset == offset)
    }

    /// Frees the positions of the appends, when the segment takes no more.
    pub fn forget_append_starts(&self) {
        if let Some(generations) = &mut *self.0.lock() {
            generations.recent_appends = VecDeque::new();
        }
    }

    /// Whether everything from `position` on is fresh.
    pub fn is_fresh_from(&self, position: u64) -> bool {
        self.start_position().is_some_and(|start| start <= position)
    }

    /// The position from which the segment's bytes are fresh: written so recently that they are
    /// still in the page cache and need no verification. `None` if no byte is.
    pub fn start_position(&self) -> Option<u64> {
        let generations = self.0.lock();
        let Generations {
            older,
            newer,
            clock,
            ..
        } = generations.as_ref()?;
        let now = clock.monotonic();
        let oldest = [older, newer]
            .into_iter()
            .find(|generation| now < generation.started_at + FRESH_FOR)?;
        Some(oldest.position)
    }

    /// Records that a read which ends at `end` missed the page cache. The kernel loads whole pages.
    fn record_cache_miss(&self, end: u64) {
        let loaded_end = end.next_multiple_of(PAGE_BYTES as u64);
        if self
            .start_position()
            .is_some_and(|start| start < loaded_end)
        {
            self.revoke();
        }
    }

    /// Ends the freshness of everything that was written so far.
    pub fn revoke(&self) {
        *self.0.lock() = None;
    }
}

/// The file of a segment with fresh bytes. It reports every read that misses the page cache.
#[derive(Debug)]
pub(crate) struct WatchedFile {
    pub file: Arc<dyn File>,
    pub freshness: Arc<Freshness>,
}

impl File for WatchedFile {
    /// Tries the page cache first, so that a miss is noticed and the bytes lose their exemption
    /// from verification.
    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        // The first attempt also turns off read-ahead, which would load pages unnoticed.
        match self.read_in_memory_at(bytes, position) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.file.read_at(bytes, position)
            }
            result => result,
        }
    }

    /// Reads only from the page cache. After a miss, the kernel may load the pages from the disk,
    /// so recently written bytes there have to be verified again.
    fn read_in_memory_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        let result = self.file.read_in_memory_at(bytes, position);
        let is_complete = result.as_ref().is_ok_and(|count| *count == bytes.len());
        if !is_complete {
            self.freshness
                .record_cache_miss(position + bytes.len() as u64);
        }
        result
    }

    fn read_uncached(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_uncached(bytes, position)
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.file.write_all_at(parts, position)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.allocate(position, len)
    }
    fn modified_ms(&self) -> io::Result<i64> {
        self.file.modified_ms()
    }
    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.file.set_modified_ms(ms)
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.fd()
    }
}
