//! Iterates over the batches of a segment file: either only their headers, or whole batches with
//! checksum verification.
//!
//! Both iterators stop at `limit`, which is the published size or, in recovery, the length of the
//! file. They compare every declared length with the bytes that are left before they use it, and
//! the buffer never grows beyond one batch.

use std::io;
use std::sync::Arc;

use env::File;
use records::{Batch, BatchError, BatchHeader, HEADER_LEN, Offset};

use crate::damage::Hole;
use crate::index::OffsetEntry;

/// Size of a read when only headers are needed. It covers one index interval of small batches.
const HEADERS_READ: usize = 4096;
/// Size of a read when whole batches are needed.
const BATCHES_READ: usize = 1 << 20;

/// Why a walk stopped before its limit.
#[derive(Debug)]
pub(crate) enum WalkError {
    /// The file could not be read.
    Io(io::Error),
    /// There is no valid batch at `position`.
    Damaged { position: u32, what: String },
}

impl From<io::Error> for WalkError {
    fn from(error: io::Error) -> WalkError {
        WalkError::Io(error)
    }
}

/// Fails if a batch that begins at `offset` cannot follow one that ends at `end`.
pub(crate) fn in_order(position: u32, end: Offset, offset: Offset) -> Result<(), WalkError> {
    if offset >= end {
        return Ok(());
    }
    Err(WalkError::Damaged {
        position,
        what: format!("offset {offset} follows a batch that ends at {end}"),
    })
}

/// The damaged parts of a file, in order. Nearly all files have none.
pub(crate) type Holes = Option<Arc<Vec<Hole>>>;

/// The first position at or after `position` that is not in a hole.
fn skip_holes(holes: &Holes, position: u32) -> u32 {
    let Some(holes) = holes else { return position };
    holes.iter().fold(position, |at, hole| {
        if hole.position <= at && at < hole.end_position { hole.end_position } else { at }
    })
}

/// The current position in a file, and the part of the file that is in memory.
struct Walk<'a> {
    file: &'a dyn File,
    position: u32,
    limit: u32,
    /// Minimum size of a read.
    at_once: usize,
    buffer: Vec<u8>,
    buffer_at: u32,
    holes: Holes,
}

impl<'a> Walk<'a> {
    fn new(file: &'a dyn File, position: u32, limit: u32, at_once: usize) -> Walk<'a> {
        let buffer = Vec::new();
        Walk { file, position, limit, at_once, buffer, buffer_at: position, holes: None }
    }

    /// Skips holes and reads the header of the next batch. Returns the batch's position, header and
    /// size.
    fn header(&mut self) -> Result<Option<(u32, BatchHeader, u32)>, WalkError> {
        self.position = skip_holes(&self.holes, self.position);
        let position = self.position;
        let left = self.limit.saturating_sub(position);
        if left == 0 {
            return Ok(None);
        }
        let bytes = self.bytes(HEADER_LEN)?;
        let header = BatchHeader::parse(bytes).map_err(|error| damaged(position, &error))?;
        let size = size_of_batch(&header, position, left)?;
        Ok(Some((position, header, size)))
    }

    /// Returns the bytes from the current position on: at least `wanted`, or all up to the limit.
    fn bytes(&mut self, wanted: usize) -> Result<&[u8], WalkError> {
        let left = to_usize(self.limit.saturating_sub(self.position));
        let skip = to_usize(self.position.saturating_sub(self.buffer_at));
        if self.buffer.len() >= skip.saturating_add(wanted.min(left)) {
            return Ok(self.buffer.get(skip..).unwrap_or_default());
        }

        self.buffer.resize(left.min(wanted.max(self.at_once)), 0);
        if let Err(error) = self.file.read_exact_at(&mut self.buffer, u64::from(self.position)) {
            // The buffer does not hold valid data now.
            self.buffer.clear();
            return Err(error.into());
        }

        self.buffer_at = self.position;
        Ok(&self.buffer)
    }
}

/// Iterates over batch headers.
pub(crate) struct HeaderWalk<'a>(Walk<'a>);

impl<'a> HeaderWalk<'a> {
    pub fn new(file: &'a dyn File, position: u32, limit: u32) -> HeaderWalk<'a> {
        HeaderWalk(Walk::new(file, position, limit, HEADERS_READ))
    }

    /// Skips the damaged parts of the file.
    pub fn over(self, holes: Holes) -> HeaderWalk<'a> {
        HeaderWalk(Walk { holes, ..self.0 })
    }

    /// Starts at an index entry if the batch it refers to really begins there, and otherwise at
    /// `start`. A damaged index therefore only costs time.
    pub fn hinted(
        file: &'a dyn File,
        base: Offset,
        hint: Option<OffsetEntry>,
        start: u32,
        limit: u32,
    ) -> HeaderWalk<'a> {
        if let Some(hint) = hint.filter(|hint| hint.position > start && hint.position < limit) {
            let mut walk = HeaderWalk::new(file, hint.position, limit);
            let header = match walk.0.bytes(HEADER_LEN) {
                // It is not known yet whether the entry is right. The first step returns the same
                // error.
                Err(error) if error.would_block() => return walk,
                bytes => bytes.ok().and_then(|bytes| BatchHeader::parse(bytes).ok()),
            };

            let last = base.plus(i64::from(hint.relative));
            if header.is_some_and(|header| header.last_offset() == last) {
                return walk;
            }
        }
        HeaderWalk::new(file, start, limit)
    }

    /// The position of the next batch.
    pub fn position(&self) -> u32 {
        self.0.position
    }

    /// Returns the position and the header of the next batch.
    pub fn next(&mut self) -> Result<Option<(u32, BatchHeader)>, WalkError> {
        let Some((position, header, size)) = self.0.header()? else { return Ok(None) };
        self.0.position += size;
        // After a large batch, the next is likely to be large too. Its header mostly lies in one page, and a full read takes two.
        self.0.at_once = if to_usize(size) > HEADERS_READ { HEADER_LEN } else { HEADERS_READ };
        Ok(Some((position, header)))
    }
}

/// Iterates over whole batches and verifies their checksums.
pub(crate) struct BatchWalk<'a>(Walk<'a>);

impl<'a> BatchWalk<'a> {
    pub fn new(file: &'a dyn File, position: u32, limit: u32) -> BatchWalk<'a> {
        BatchWalk(Walk::new(file, position, limit, BATCHES_READ))
    }

    /// Skips the damaged parts of the file.
    pub fn over(self, holes: Holes) -> BatchWalk<'a> {
        BatchWalk(Walk { holes, ..self.0 })
    }

    /// Reads this many bytes at a time, or one larger batch.
    pub fn in_steps_of(self, at_once: usize) -> BatchWalk<'a> {
        BatchWalk(Walk { at_once, ..self.0 })
    }

    /// Returns the next batch and its position.
    pub fn next(&mut self) -> Result<Option<(u32, Batch<'_>)>, WalkError> {
        let Some((position, _, size)) = self.0.header()? else { return Ok(None) };
        self.0.bytes(to_usize(size))?;
        self.0.position += size;
        let skip = to_usize(position.saturating_sub(self.0.buffer_at));
        let bytes = self.0.buffer.get(skip..).unwrap_or_default();
        let batch = Batch::parse(bytes).map_err(|error| damaged(position, &error))?;
        batch.check_crc().map_err(|error| damaged(position, &error))?;
        Ok(Some((position, batch)))
    }
}

fn size_of_batch(header: &BatchHeader, position: u32, left: u32) -> Result<u32, WalkError> {
    let needed = header.size_in_bytes();
    match u32::try_from(needed) {
        Ok(size) if size <= left => Ok(size),
        Ok(_) | Err(_) => {
            let error = BatchError::Truncated { needed, available: to_usize(left) };
            Err(damaged(position, &error))
        }
    }
}

pub(crate) fn damaged(position: u32, error: &BatchError) -> WalkError {
    WalkError::Damaged { position, what: error.to_string() }
}

pub(crate) fn to_usize(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

impl WalkError {
    /// Whether the read failed only because it would have had to wait for the disk.
    pub fn would_block(&self) -> bool {
        matches!(self, WalkError::Io(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Converts the error, adding the path of the file and the offset that was expected.
    pub fn in_file(self, path: &std::path::Path, offset: Offset) -> crate::error::LogError {
        match self {
            WalkError::Io(error) => crate::error::LogError::io(path, "read", error),
            WalkError::Damaged { position, what } => crate::error::LogError::Damaged {
                path: path.to_owned(),
                position: u64::from(position),
                offset,
                what,
            },
        }
    }
}
