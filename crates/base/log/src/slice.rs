//! The result of a read, and whether the read may wait for the disk.

use std::io;

use bytes::Bytes;
use records::Offset;

use crate::region::Region;

/// Whole batches, in regions.
#[derive(Clone, Debug)]
pub struct LogSlice {
    /// The offset of the first record in the slice, or the requested offset if the slice is empty.
    pub start_offset: Offset,
    /// The offset from which to continue reading.
    pub next_offset: Offset,
    /// The locations of the batches, in order.
    pub regions: Vec<Region>,
    /// How many bytes had to be read from the disk.
    pub disk_bytes: usize,
}

impl LogSlice {
    /// An empty slice, after which reading continues at the same offset.
    #[must_use]
    pub fn empty(offset: Offset) -> LogSlice {
        LogSlice {
            start_offset: offset,
            next_offset: offset,
            regions: Vec::new(),
            disk_bytes: 0,
        }
    }

    /// The size of all regions in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.regions.iter().map(|region| region.len).sum()
    }

    /// Whether the slice has no batches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty()
    }

    /// Reads the batches into memory.
    pub fn load(&self) -> io::Result<Bytes> {
        if let [only_region] = self.regions.as_slice() {
            return only_region.load();
        }

        let mut bytes = Vec::with_capacity(self.len());
        for region in &self.regions {
            bytes.extend_from_slice(&region.load()?);
        }
        Ok(bytes.into())
    }
}

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskWait {
    /// The read may wait.
    Allowed,
    /// The read must not wait and fails with
    /// [`LogError::NotInMemory`](crate::LogError::NotInMemory) instead.
    Never,
}
