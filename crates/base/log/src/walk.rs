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

use crate::damage::DamagedRegion;
use crate::index::OffsetEntry;

/// Size of a read when only headers are needed. It covers one index interval of small batches.
const HEADER_READ_BYTES: usize = 4096;
/// Size of a read when whole batches are needed.
const BATCH_READ_BYTES: usize = 1 << 20;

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

/// Reports damage at `position` if a batch that begins at `offset` cannot follow one that ends at
/// `previous_end`.
pub(crate) fn check_offset_order(
    position: u32,
    previous_end: Offset,
    offset: Offset,
) -> Result<(), WalkError> {
    if offset >= previous_end {
        return Ok(());
    }
    Err(WalkError::Damaged {
        position,
        what: format!("offset {offset} follows a batch that ends at {previous_end}"),
    })
}

/// The damaged parts of a file, in order. Nearly all files have none.
pub(crate) type DamagedRegions = Option<Arc<Vec<DamagedRegion>>>;

/// The first position at or after `position` that is not in a damaged region.
fn skip_damaged_regions(damaged_regions: &DamagedRegions, position: u32) -> u32 {
    let Some(damaged_regions) = damaged_regions else {
        return position;
    };
    damaged_regions.iter().fold(position, |current, region| {
        if region.position <= current && current < region.end_position {
            region.end_position
        } else {
            current
        }
    })
}

/// The current position in a file, and the part of the file that is in memory.
struct BufferedWalk<'a> {
    file: &'a dyn File,
    position: u32,
    limit: u32,
    /// Minimum size of a read.
    read_bytes_min: usize,
    buffer: Vec<u8>,
    buffer_position: u32,
    damaged_regions: DamagedRegions,
}

impl<'a> BufferedWalk<'a> {
    /// Starts to read `file` from `position` up to `limit`, at least `read_bytes_min` at a time.
    fn new(
        file: &'a dyn File,
        position: u32,
        limit: u32,
        read_bytes_min: usize,
    ) -> BufferedWalk<'a> {
        let buffer = Vec::new();
        BufferedWalk {
            file,
            position,
            limit,
            read_bytes_min,
            buffer,
            buffer_position: position,
            damaged_regions: None,
        }
    }

    /// Skips damaged regions and reads the header of the next batch, without advancing past it.
    /// Returns the batch's position, header and size, or `None` at the limit.
    fn peek_header(&mut self) -> Result<Option<(u32, BatchHeader, u32)>, WalkError> {
        self.position = skip_damaged_regions(&self.damaged_regions, self.position);
        let position = self.position;
        let remaining = self.limit.saturating_sub(position);
        if remaining == 0 {
            return Ok(None);
        }
        let bytes = self.fill_buffer(HEADER_LEN)?;
        let header = BatchHeader::parse(bytes).map_err(|error| damage_at(position, &error))?;
        let size = checked_batch_size(&header, position, remaining)?;
        Ok(Some((position, header, size)))
    }

    /// Returns the file's bytes from the current position on: at least `min_len`, or all up to the
    /// limit. Reads from the file only if the buffer does not have them.
    fn fill_buffer(&mut self, min_len: usize) -> Result<&[u8], WalkError> {
        let remaining = to_usize(self.limit.saturating_sub(self.position));
        let buffer_index = to_usize(self.position.saturating_sub(self.buffer_position));
        if self.buffer.len() >= buffer_index.saturating_add(min_len.min(remaining)) {
            return Ok(self.buffer.get(buffer_index..).unwrap_or_default());
        }

        self.buffer
            .resize(remaining.min(min_len.max(self.read_bytes_min)), 0);
        if let Err(error) = self
            .file
            .read_exact_at(&mut self.buffer, u64::from(self.position))
        {
            // The buffer does not hold valid data now.
            self.buffer.clear();
            return Err(error.into());
        }

        self.buffer_position = self.position;
        Ok(&self.buffer)
    }
}

/// Iterates over batch headers.
pub(crate) struct HeaderWalk<'a>(BufferedWalk<'a>);

impl<'a> HeaderWalk<'a> {
    pub fn new(file: &'a dyn File, position: u32, limit: u32) -> HeaderWalk<'a> {
        HeaderWalk(BufferedWalk::new(file, position, limit, HEADER_READ_BYTES))
    }

    /// Skips the damaged parts of the file.
    pub fn skipping(self, damaged_regions: DamagedRegions) -> HeaderWalk<'a> {
        HeaderWalk(BufferedWalk {
            damaged_regions,
            ..self.0
        })
    }

    /// Starts iterating over batch headers at the offset index entry `hint`, if the batch that it
    /// names really begins there, and otherwise at the position `start`. A damaged index therefore
    /// only costs time.
    pub fn from_index_hint(
        file: &'a dyn File,
        base_offset: Offset,
        hint: Option<OffsetEntry>,
        start: u32,
        limit: u32,
    ) -> HeaderWalk<'a> {
        if let Some(hint) = hint.filter(|hint| hint.position > start && hint.position < limit) {
            let mut walk = HeaderWalk::new(file, hint.position, limit);
            let header = match walk.0.fill_buffer(HEADER_LEN) {
                // The read must not wait for the disk, so it is not known yet whether the entry is
                // right. The first step returns the same error.
                Err(error) if error.would_block() => return walk,
                bytes => bytes.ok().and_then(|bytes| BatchHeader::parse(bytes).ok()),
            };

            let expected_last_offset = base_offset.plus(i64::from(hint.relative_offset));
            if header.is_some_and(|header| header.last_offset() == expected_last_offset) {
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
        let Some((position, header, size)) = self.0.peek_header()? else {
            return Ok(None);
        };
        self.0.position += size;
        // After a large batch, the next is likely to be large too. Its header mostly lies in one
        // page, and a full read takes two.
        self.0.read_bytes_min = if to_usize(size) > HEADER_READ_BYTES {
            HEADER_LEN
        } else {
            HEADER_READ_BYTES
        };
        Ok(Some((position, header)))
    }
}

/// Iterates over whole batches and verifies their checksums.
pub(crate) struct BatchWalk<'a>(BufferedWalk<'a>);

impl<'a> BatchWalk<'a> {
    pub fn new(file: &'a dyn File, position: u32, limit: u32) -> BatchWalk<'a> {
        BatchWalk(BufferedWalk::new(file, position, limit, BATCH_READ_BYTES))
    }

    /// Skips the damaged parts of the file.
    pub fn skipping(self, damaged_regions: DamagedRegions) -> BatchWalk<'a> {
        BatchWalk(BufferedWalk {
            damaged_regions,
            ..self.0
        })
    }

    /// Reads this many bytes at a time, or one larger batch.
    pub fn with_read_size(self, read_bytes_min: usize) -> BatchWalk<'a> {
        BatchWalk(BufferedWalk {
            read_bytes_min,
            ..self.0
        })
    }

    /// Returns the next batch of the file and its position, after verifying its checksum. `None` at
    /// the limit.
    pub fn next(&mut self) -> Result<Option<(u32, Batch<'_>)>, WalkError> {
        let Some((position, _, size)) = self.0.peek_header()? else {
            return Ok(None);
        };
        self.0.fill_buffer(to_usize(size))?;
        self.0.position += size;
        let buffer_index = to_usize(position.saturating_sub(self.0.buffer_position));
        let bytes = self.0.buffer.get(buffer_index..).unwrap_or_default();
        let batch = Batch::parse(bytes).map_err(|error| damage_at(position, &error))?;
        batch
            .check_crc()
            .map_err(|error| damage_at(position, &error))?;
        Ok(Some((position, batch)))
    }
}

/// The size of the batch at `position`. Reports damage if its header declares more than the
/// `remaining` bytes of the file.
fn checked_batch_size(
    header: &BatchHeader,
    position: u32,
    remaining: u32,
) -> Result<u32, WalkError> {
    let needed = header.size_in_bytes();
    match u32::try_from(needed) {
        Ok(size) if size <= remaining => Ok(size),
        Ok(_) | Err(_) => {
            let error = BatchError::Truncated {
                needed,
                available: to_usize(remaining),
            };
            Err(damage_at(position, &error))
        }
    }
}

pub(crate) fn damage_at(position: u32, error: &BatchError) -> WalkError {
    WalkError::Damaged {
        position,
        what: error.to_string(),
    }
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
    pub fn into_log_error(self, path: &std::path::Path, offset: Offset) -> crate::error::LogError {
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
