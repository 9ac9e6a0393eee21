//! A region of a segment file. Readers get regions instead of the bytes themselves.
//!
//! To find out whether a region is in memory, only some of its pages are probed. If a cold page
//! between them goes unnoticed, the thread that sends the region has to wait for the disk, and
//! nothing else happens. Each check probes other pages. The kernel counts a probe as a use of the
//! page, so if the same pages were always probed, it would keep only those and evict all others.

mod buffer;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use env::File;
use env::disk::{CachedOnly, PAGE_BYTES};

/// A region of a segment file.
#[derive(Clone, Debug)]
pub struct Region {
    /// The file.
    pub file: Arc<dyn File>,
    /// The position at which the region begins.
    pub position: u64,
    /// The length of the region in bytes.
    pub len: usize,
}

/// Distance between two probes. A megabyte takes 16 probes of 0.2 µs, compared with 250 µs to send
/// it.
const PROBE_STRIDE: usize = 64 * 1024;
const PAGES_IN_STRIDE: usize = PROBE_STRIDE / PAGE_BYTES;
/// Number of pages by which the probed page moves from one check to the next. It is odd, so that
/// every page gets its turn.
const PAGES_SKIPPED: usize = 7;

/// Bytes that were read without going through the page cache.
#[derive(Clone, Debug)]
pub struct UncachedBytes {
    memory: Bytes,
    place: Range<usize>,
}

impl UncachedBytes {
    /// The bytes.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.memory.slice(self.place.clone())
    }

    /// Returns the memory for use by another read. It is empty if some of the bytes are still in
    /// use.
    #[must_use]
    pub fn into_memory(self) -> BytesMut {
        self.memory.try_into_mut().unwrap_or_default()
    }
}

impl Region {
    /// A region for bytes that are in memory.
    #[must_use]
    pub fn of(bytes: Bytes) -> Region {
        Region { position: 0, len: bytes.len(), file: Arc::new(buffer::Buffer(bytes)) }
    }

    /// Reads the bytes.
    pub fn load(&self) -> io::Result<Bytes> {
        self.load_from(&*self.file)
    }

    /// Reads the bytes, or returns `None` if that would have to wait for the disk.
    pub fn load_in_memory(&self) -> io::Result<Option<Bytes>> {
        match self.load_from(&CachedOnly(&*self.file)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    fn load_from(&self, file: &dyn File) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.len];
        file.read_exact_at(&mut bytes, self.position)?;
        Ok(bytes.into())
    }

    /// Whether the first `len` bytes are in memory. Errors, such as the end of the file, are
    /// ignored here and left to the actual read.
    #[must_use]
    pub fn is_in_memory(&self, len: usize) -> bool {
        let file = CachedOnly(&*self.file);
        let file: &dyn File = &file;
        let cold = |position| match file.read_exact_at(&mut [0], position) {
            Ok(()) => false,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        !self.probes(len).any(cold)
    }

    /// Reads the first `len` bytes without going through the page cache. This is for readers that
    /// read a lot and only once: they would push out data that others read repeatedly. `memory` is
    /// reused if it is large enough, because the kernel has to allocate new memory page by page.
    pub fn load_uncached(&self, len: usize, memory: BytesMut) -> io::Result<UncachedBytes> {
        let len = len.min(self.len);
        // Read whole pages, including some bytes before and after the region.
        let before = usize::try_from(self.position % PAGE_BYTES as u64).unwrap_or(0);
        let pages = (before + len).next_multiple_of(PAGE_BYTES);
        let mut memory = memory;
        if memory.len() < PAGE_BYTES + pages {
            memory = BytesMut::zeroed(PAGE_BYTES + pages);
        }

        let start = memory.as_ptr().align_offset(PAGE_BYTES);
        let mut read = 0;
        let from = self.position - before as u64;
        while read < before + len {
            let rest = memory.get_mut(start + read..start + pages).unwrap_or_default();
            match self.file.read_uncached(rest, from + read as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(more) => read += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        let begin = start + before;
        Ok(UncachedBytes { memory: memory.freeze(), place: begin..begin + len })
    }

    /// The positions to probe in the first `len` bytes. In each stride, they are on another page
    /// than the last time.
    fn probes(&self, len: usize) -> impl Iterator<Item = u64> + use<> {
        static LOOKS: AtomicUsize = AtomicUsize::new(0);
        let position = self.position;
        let len = len.min(self.len);
        let look = LOOKS.fetch_add(1, Ordering::Relaxed);
        (0..len).step_by(PROBE_STRIDE).enumerate().map(move |(at, begin)| {
            let page = look.wrapping_add(at).wrapping_mul(PAGES_SKIPPED) % PAGES_IN_STRIDE;
            let end = len.min(begin + PROBE_STRIDE);
            position + (end - 1).min(begin + page * PAGE_BYTES) as u64
        })
    }
}

#[cfg(test)]
mod tests;
