//! The result of a read, and whether the read may wait for the disk.

use std::io;

use bytes::Bytes;
use records::Offset;

use crate::region::Region;

/// Whole batches, as regions of files.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The offset of the first record in the slice, or the requested offset if the slice is empty.
    pub start: Offset,
    /// The offset from which to continue reading.
    pub next: Offset,
    /// The locations of the batches, in order.
    pub regions: Vec<Region>,
}

impl Slice {
    /// An empty slice, after which reading continues at the same offset.
    #[must_use]
    pub fn empty(at: Offset) -> Slice {
        Slice { start: at, next: at, regions: Vec::new() }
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
        let mut bytes = vec![0; self.len()];
        let mut rest = bytes.as_mut_slice();
        for region in &self.regions {
            let Some((part, after)) = rest.split_at_mut_checked(region.len) else { break };
            region.file.read_exact_at(part, region.position)?;
            rest = after;
        }
        Ok(bytes.into())
    }
}

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The read may wait.
    ForDisk,
    /// The read must not wait and fails with [`LogError::NotInMemory`](crate::LogError::NotInMemory) instead.
    Never,
}
