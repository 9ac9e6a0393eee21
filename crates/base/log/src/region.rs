//! The batches that a read returns: verified bytes in memory, or fresh bytes in a segment file.
//!
//! A region never yields a byte that came from the disk unverified. Its holder may be slow, so a
//! region in a file checks at each use that it is still fresh. If it is not, it loads its batches
//! again and verifies them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use env::File;
use env::disk::CachedOnly;
use parking_lot::Mutex;
use records::LeaderEpoch;

use crate::fresh::{BatchBoundary, Freshness};
use crate::page_cache::is_cached;
use crate::walk::{BatchWalk, WalkError, check_offset_order, to_usize};

/// Consecutive bytes of batches. A holder may narrow it with `position` and `len`.
#[derive(Clone, Debug)]
pub struct Region {
    source: RegionSource,
    /// The position at which the region begins, in its buffer or file.
    pub position: u64,
    /// The length of the region in bytes.
    pub len: usize,
}

#[derive(Clone, Debug)]
enum RegionSource {
    Buffer(Bytes),
    File(Arc<FreshBatches>),
}

/// Whole batches of one leader epoch, which were fresh when they were found.
#[derive(Debug)]
pub(crate) struct FreshBatches {
    pub file: Arc<dyn File>,
    pub freshness: Arc<Freshness>,
    pub start: BatchBoundary,
    pub end: BatchBoundary,
    pub epoch: Option<LeaderEpoch>,
    /// Where the last verification ended, so that the next part need not begin at `start`.
    pub verified_up_to: Mutex<BatchBoundary>,
}

impl Region {
    /// A region for bytes that are in memory.
    #[must_use]
    pub fn from_bytes(bytes: Bytes) -> Region {
        Region {
            position: 0,
            len: bytes.len(),
            source: RegionSource::Buffer(bytes),
        }
    }

    pub(crate) fn from_fresh(batches: FreshBatches) -> Region {
        Region {
            position: batches.start.position.into(),
            len: to_usize(batches.end.position - batches.start.position),
            source: RegionSource::File(Arc::new(batches)),
        }
    }

    /// The first `len` bytes, or all if there are fewer.
    #[must_use]
    pub fn prefix(&self, len: usize) -> Region {
        Region {
            len: len.min(self.len),
            ..self.clone()
        }
    }

    /// Whether `next` begins where this region ends, in the result of the same read.
    #[must_use]
    pub fn is_followed_by(&self, next: &Region) -> bool {
        let has_same_source = match (&self.source, &next.source) {
            (RegionSource::Buffer(source), RegionSource::Buffer(next_source)) => {
                std::ptr::eq(&**source, &**next_source)
            }
            (RegionSource::File(source), RegionSource::File(next_source)) => {
                Arc::ptr_eq(source, next_source)
            }
            _ => false,
        };
        has_same_source && self.position + self.len as u64 == next.position
    }

    /// Whether holding the region holds its bytes in the memory of this process.
    #[must_use]
    pub fn is_buffer(&self) -> bool {
        matches!(self.source, RegionSource::Buffer(_))
    }

    /// The file from which the region may be sent with `sendfile` right now, without verification.
    /// That is allowed only while its bytes are *fresh*: just written by this process, and never
    /// evicted from the page cache.
    #[must_use]
    pub fn zero_copy_file(&self) -> Option<&dyn File> {
        match &self.source {
            RegionSource::File(batches) if batches.freshness.is_fresh_from(self.position) => {
                Some(&*batches.file)
            }
            RegionSource::File(_) | RegionSource::Buffer(_) => None,
        }
    }

    /// Whether the region has a [`Region::zero_copy_file`], whose next `len` bytes are in the page
    /// cache.
    #[must_use]
    pub fn is_sendable(&self, len: usize) -> bool {
        self.zero_copy_file()
            .is_some_and(|file| is_cached(file, self.position, len.min(self.len)))
    }

    /// Returns the region's bytes. If they have to come from the disk, waits for it and verifies
    /// them, and fails with `InvalidData` if it finds damage.
    pub fn load(&self) -> io::Result<Bytes> {
        match (self.load_in_memory()?, &self.source) {
            (Some(bytes), _) => Ok(bytes),
            (None, RegionSource::File(batches)) => batches.reload(self.range()),
            (None, RegionSource::Buffer(_)) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns the region's bytes without waiting for the disk. `None` if they are in a file and no
    /// longer *fresh* (just written, and never evicted from the page cache), so that they have to
    /// be read and verified again.
    pub fn load_in_memory(&self) -> io::Result<Option<Bytes>> {
        if let RegionSource::Buffer(buffer) = &self.source {
            let part = buffer
                .get(self.range())
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            // A part is copied, because it would keep more memory alive than its holder counts.
            let is_whole = part.len() == buffer.len();
            return Ok(Some(if is_whole {
                buffer.clone()
            } else {
                Bytes::copy_from_slice(part)
            }));
        }

        let Some(file) = self.zero_copy_file() else {
            return Ok(None);
        };
        let cache_only_file: &dyn File = &CachedOnly(file);
        let mut bytes = vec![0; self.len];
        match cache_only_file.read_exact_at(&mut bytes, self.position) {
            // A short read is a cache miss, although the rest may have arrived for the next
            // attempt. So check again that the bytes are fresh.
            Ok(()) => Ok(self.zero_copy_file().map(|_| bytes.into())),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn range(&self) -> Range<usize> {
        let start = usize::try_from(self.position).unwrap_or(usize::MAX);
        start..start.saturating_add(self.len)
    }
}

impl FreshBatches {
    /// Reads the bytes at `positions` from the file again, after verifying every batch that
    /// overlaps them. Damage becomes an `InvalidData` error.
    fn reload(&self, positions: Range<usize>) -> io::Result<Bytes> {
        self.copy_verified(positions).map_err(|error| match error {
            WalkError::Io(error) => error,
            WalkError::Damaged { position, what } => io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the batch at position {position} is damaged: {what}"),
            ),
        })
    }

    /// Copies the bytes at `positions` from the segment file, and checks the checksum, offsets and
    /// leader epoch of every batch that overlaps them. Continues where the last call ended, if that
    /// is not too late.
    fn copy_verified(&self, positions: Range<usize>) -> Result<Bytes, WalkError> {
        let last_boundary = *self.verified_up_to.lock();
        let start = if to_usize(last_boundary.position) <= positions.start {
            last_boundary
        } else {
            self.start
        };
        let mut walk = BatchWalk::new(&*self.file, start.position, self.end.position);
        let mut previous_end = start.offset;
        let mut bytes = Vec::with_capacity(positions.len());
        while let Some((position, batch)) = walk.next()? {
            let header = &batch.header;
            check_offset_order(position, previous_end, header.base_offset)?;
            check_offset_order(position, header.next_offset(), self.end.offset)?;
            if self.epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
                let what = format!("the leader epoch has changed to {}", header.leader_epoch);
                return Err(WalkError::Damaged { position, what });
            }

            // The batch after the requested bytes only confirms the offsets of the one before it.
            let batch_start = to_usize(position);
            if batch_start >= positions.end {
                break;
            }

            let overlap = positions.start.saturating_sub(batch_start)
                ..batch.bytes.len().min(positions.end - batch_start);
            bytes.extend_from_slice(batch.bytes.get(overlap).unwrap_or_default());
            *self.verified_up_to.lock() = BatchBoundary {
                position,
                offset: previous_end,
            };
            previous_end = header.next_offset();
        }

        if bytes.len() < positions.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests;
