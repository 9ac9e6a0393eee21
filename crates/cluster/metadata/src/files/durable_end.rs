//! The durable end of the log, kept in a small file beside the segments and overwritten in place.
//!
//! A valid frame proves that the frame before it was synced and acknowledged. Nothing follows the
//! last frame, so this file records after each sync how far the log is durable.
//!
//! The file itself is not synced ([`super::in_place`]). An older value or none is safe. Durable
//! bytes of the log are never overwritten, and the number of a segment that had any is never
//! reused, so an older value is still true and only covers less.

use std::path::{Path, PathBuf};

use env::Disk;
use records::Cursor;

use super::error::FileError;
use super::in_place::{self, InPlaceFile};

const MAGIC: [u8; 8] = *b"WALSDEND";
const VERSION: u16 = 1;
/// Magic, version, sequence, length, checksum.
const LEN: usize = 8 + 2 + 8 + 8 + 4;

/// All earlier segments are durable, and so are the first `len` bytes of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurableEnd {
    /// The segment's sequence number.
    pub(crate) sequence: u64,
    /// The number of durable bytes, including the segment header.
    pub(crate) len: u64,
}

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("durable-end")
}

impl DurableEnd {
    /// Encodes the marker of how far the metadata log is synced, without its checksum.
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LEN);
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_be_bytes());
        bytes.extend(self.sequence.to_be_bytes());
        bytes.extend(self.len.to_be_bytes());
        bytes
    }

    /// Returns `None` if the bytes are of an unknown version.
    fn decode(bytes: &[u8]) -> Option<DurableEnd> {
        let mut cursor = Cursor(bytes);
        if cursor.take(MAGIC.len())? != MAGIC || cursor.u16()? != VERSION {
            return None;
        }
        Some(DurableEnd {
            sequence: cursor.u64()?,
            len: cursor.u64()?,
        })
    }
}

/// Reads the durable end. Returns `None` if the file is missing or invalid.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<DurableEnd>, FileError> {
    let bytes = in_place::read::<LEN>(disk, &path(dir))?;
    Ok(bytes.and_then(|bytes| DurableEnd::decode(&bytes)))
}

/// Writes the durable end and keeps its file open.
#[derive(Debug, Default)]
pub(crate) struct DurableEndFile(InPlaceFile);

impl DurableEndFile {
    /// Records how far the log is synced.
    pub(crate) fn put(&mut self, disk: &dyn Disk, dir: &Path, end: DurableEnd) {
        let consequence = "until this works again, damage to the last entry of the metadata log will be mistaken for \
                    an unfinished write";
        self.0.put(disk, &path(dir), &end.encode(), consequence);
    }
}

#[cfg(test)]
mod tests {
    use records::crc::crc32c;

    use super::*;

    #[test]
    fn the_bytes_are_these_and_any_flipped_bit_is_seen() {
        let end = DurableEnd {
            sequence: 3,
            len: 0x0102,
        };
        let disk = env::sim::SimDisk::new();
        let disk: &dyn Disk = &disk;
        let dir = Path::new("/");
        DurableEndFile::default().put(disk, dir, end);

        let bytes = disk.read(&path(dir), 100).unwrap();
        let pinned = b"WALSDEND\x00\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\x01\x02";
        assert_eq!(bytes.split_at(LEN - 4).0, pinned);
        assert_eq!(bytes[LEN - 4..], crc32c(pinned).to_be_bytes());
        assert_eq!(read(disk, dir).unwrap(), Some(end));

        for bit in 0..LEN * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            disk.replace(&path(dir), &flipped).unwrap();
            assert_eq!(read(disk, dir).unwrap(), None, "bit {bit}");
        }

        for len in 0..LEN {
            disk.replace(&path(dir), &bytes[..len]).unwrap();
            assert_eq!(read(disk, dir).unwrap(), None, "{len} bytes");
        }
    }
}
