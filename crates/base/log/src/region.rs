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
use records::{LeaderEpoch, Offset};

use crate::fresh::Freshness;
use crate::page_cache::is_cached;
use crate::walk::{BatchWalk, WalkError, in_order, to_usize};

/// Consecutive bytes of batches. A holder may narrow it with `position` and `len`.
#[derive(Clone, Debug)]
pub struct Region {
    source: Source,
    /// The position at which the region begins, in its buffer or file.
    pub position: u64,
    /// The length of the region in bytes.
    pub len: usize,
}

#[derive(Clone, Debug)]
enum Source {
    Buffer(Bytes),
    File(Arc<FreshBatches>),
}

/// Whole batches of one leader epoch, which were fresh when they were found.
#[derive(Debug)]
pub(crate) struct FreshBatches {
    pub file: Arc<dyn File>,
    pub freshness: Arc<Freshness>,
    pub start: Boundary,
    pub end: Boundary,
    pub epoch: Option<LeaderEpoch>,
    /// Where the last verification ended, so that the next part need not begin at `start`.
    pub resume: Mutex<Boundary>,
}

/// A place between two batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    pub position: u32,
    pub offset: Offset,
}

impl Region {
    /// A region for bytes that are in memory.
    #[must_use]
    pub fn of(bytes: Bytes) -> Region {
        Region { position: 0, len: bytes.len(), source: Source::Buffer(bytes) }
    }

    pub(crate) fn of_fresh(batches: FreshBatches) -> Region {
        Region {
            position: batches.start.position.into(),
            len: to_usize(batches.end.position - batches.start.position),
            source: Source::File(Arc::new(batches)),
        }
    }

    /// The first `len` bytes, or all if there are fewer.
    #[must_use]
    pub fn prefix(&self, len: usize) -> Region {
        Region { len: len.min(self.len), ..self.clone() }
    }

    /// Whether `next` begins where this region ends, in the result of the same read.
    #[must_use]
    pub fn is_followed_by(&self, next: &Region) -> bool {
        let has_same_source = match (&self.source, &next.source) {
            (Source::Buffer(ours), Source::Buffer(other)) => std::ptr::eq(&**ours, &**other),
            (Source::File(ours), Source::File(other)) => Arc::ptr_eq(ours, other),
            _ => false,
        };
        has_same_source && self.position + self.len as u64 == next.position
    }

    /// Whether holding the region holds its bytes in the memory of this process.
    #[must_use]
    pub fn is_buffer(&self) -> bool {
        matches!(self.source, Source::Buffer(_))
    }

    /// The file from which the region may be sent right now, without verification.
    #[must_use]
    pub fn fresh_file(&self) -> Option<&dyn File> {
        match &self.source {
            Source::File(batches) if batches.freshness.covers(self.position) => {
                Some(&*batches.file)
            }
            Source::File(_) | Source::Buffer(_) => None,
        }
    }

    /// Whether the region has a [`Region::fresh_file`], whose next `len` bytes are in the page
    /// cache.
    #[must_use]
    pub fn is_sendable(&self, len: usize) -> bool {
        self.fresh_file().is_some_and(|file| is_cached(file, self.position, len.min(self.len)))
    }

    /// Returns the bytes. May wait for the disk, and fails with `InvalidData` if it finds damage.
    pub fn load(&self) -> io::Result<Bytes> {
        match (self.load_in_memory()?, &self.source) {
            (Some(bytes), _) => Ok(bytes),
            (None, Source::File(batches)) => batches.reload(self.range()),
            (None, Source::Buffer(_)) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns the bytes, or `None` if they have to be read and verified again.
    pub fn load_in_memory(&self) -> io::Result<Option<Bytes>> {
        if let Source::Buffer(buffer) = &self.source {
            let part = buffer.get(self.range()).ok_or(io::ErrorKind::UnexpectedEof)?;
            // A part is copied, because it would keep more memory alive than its holder counts.
            let is_whole = part.len() == buffer.len();
            return Ok(Some(if is_whole { buffer.clone() } else { Bytes::copy_from_slice(part) }));
        }

        let Some(file) = self.fresh_file() else { return Ok(None) };
        let cached: &dyn File = &CachedOnly(file);
        let mut bytes = vec![0; self.len];
        match cached.read_exact_at(&mut bytes, self.position) {
            // A short read is a miss, although the rest may have arrived for the next attempt.
            Ok(()) => Ok(self.fresh_file().map(|_| bytes.into())),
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
    /// Returns the bytes at `wanted`, after verifying every batch that overlaps them.
    fn reload(&self, wanted: Range<usize>) -> io::Result<Bytes> {
        self.copy_verified(wanted).map_err(|error| match error {
            WalkError::Io(error) => error,
            WalkError::Damaged { position, what } => io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the batch at position {position} is damaged: {what}"),
            ),
        })
    }

    fn copy_verified(&self, wanted: Range<usize>) -> Result<Bytes, WalkError> {
        let resume = *self.resume.lock();
        let start = if to_usize(resume.position) <= wanted.start { resume } else { self.start };
        let mut walk = BatchWalk::new(&*self.file, start.position, self.end.position);
        let mut previous_end = start.offset;
        let mut bytes = Vec::with_capacity(wanted.len());
        while let Some((position, batch)) = walk.next()? {
            let header = &batch.header;
            in_order(position, previous_end, header.base_offset)?;
            in_order(position, header.next_offset(), self.end.offset)?;
            if self.epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
                let what = format!("the leader epoch has changed to {}", header.leader_epoch);
                return Err(WalkError::Damaged { position, what });
            }

            // The batch after the wanted bytes only confirms the offsets of the one before it.
            let begin = to_usize(position);
            if begin >= wanted.end {
                break;
            }

            let overlap =
                wanted.start.saturating_sub(begin)..batch.bytes.len().min(wanted.end - begin);
            bytes.extend_from_slice(batch.bytes.get(overlap).unwrap_or_default());
            *self.resume.lock() = Boundary { position, offset: previous_end };
            previous_end = header.next_offset();
        }

        if bytes.len() < wanted.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests;
