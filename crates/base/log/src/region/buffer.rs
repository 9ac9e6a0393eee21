//! Bytes in memory that pose as a file, because readers expect regions of files.

use std::io::{self, IoSlice, Read};
use std::os::fd::BorrowedFd;

use bytes::Bytes;
use env::disk::File;

/// Batches in memory, as a file that can only be read.
#[derive(Debug)]
pub(super) struct Buffer(pub Bytes);

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl File for Buffer {
    fn len(&self) -> io::Result<u64> {
        u64::try_from(self.0.len()).map_err(io::Error::other)
    }
    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        self.0.get(position..).unwrap_or_default().read(bytes)
    }
    fn is_buffer(&self) -> bool {
        true
    }
    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        unsupported()
    }
    fn sync_data(&self) -> io::Result<()> {
        unsupported()
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        unsupported()
    }
    fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
        unsupported()
    }
    fn modified_ms(&self) -> io::Result<i64> {
        unsupported()
    }
    fn set_modified_ms(&self, _: i64) -> io::Result<()> {
        unsupported()
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
