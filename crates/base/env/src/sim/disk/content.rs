//! The content of a simulated file: its current bytes, its durable bytes, and the changes in
//! between.

use std::collections::BTreeSet;

use super::crash_random::CrashRandom;

/// The smallest part of a write that is either kept or lost as a whole.
pub const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug)]
enum ContentChange {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct FileContent {
    current: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<ContentChange>,
    /// The number of changes before those in `unsynced`.
    finished_change_count: u64,
    /// The numbers of the pages that are not in memory.
    uncached_pages: BTreeSet<usize>,
    /// The time of the last change.
    pub modified_ms: i64,
    /// The file has space on the disk up to this position, which may be past its end.
    allocated: usize,
}

/// The unit in which content is in memory or not.
const PAGE_BYTES: usize = 4096;

/// Copies `data` into `bytes` at `position`, and first extends `bytes` with zeros if needed.
fn write_at(bytes: &mut Vec<u8>, position: usize, data: &[u8]) {
    let end = position + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    if let Some(target) = bytes.get_mut(position..end) {
        target.copy_from_slice(data);
    }
}

impl FileContent {
    pub fn len(&self) -> usize {
        self.current.len()
    }

    /// The disk space that the file uses.
    pub fn used_bytes(&self) -> usize {
        self.current.len().max(self.allocated)
    }

    /// The disk space that the file would use with a length of `len`.
    pub fn used_bytes_with_len(&self, len: usize) -> usize {
        self.used_bytes().max(len)
    }

    pub fn allocate(&mut self, end: usize) {
        self.allocated = self.allocated.max(end);
    }

    /// Copies the file's content at `position` into `bytes`. Returns the number of bytes read.
    pub fn read(&self, bytes: &mut [u8], position: u64) -> usize {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let available = self.current.get(position..).unwrap_or_default();
        let len = available.len().min(bytes.len());
        for (to, from) in bytes.iter_mut().zip(available) {
            *to = *from;
        }
        len
    }

    /// Drops the whole content from memory.
    pub fn evict(&mut self) {
        self.uncached_pages = (0..self.current.len().div_ceil(PAGE_BYTES)).collect();
    }

    /// The number of bytes in the simulated page cache from `position` on, up to the first missing
    /// page, and at most `len`.
    pub fn cached_len(&self, position: u64, len: usize) -> usize {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let first_uncached = self.uncached_pages.range(position / PAGE_BYTES..).next();
        let cached =
            first_uncached.map_or(len, |page| (page * PAGE_BYTES).saturating_sub(position));
        cached.min(len)
    }

    /// Marks the pages of a range as being in memory.
    pub fn mark_cached(&mut self, position: u64, len: usize) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let end = position.saturating_add(len);
        self.uncached_pages
            .retain(|page| (page + 1) * PAGE_BYTES <= position || page * PAGE_BYTES >= end);
    }

    pub fn write(&mut self, position: u64, bytes: Vec<u8>) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        write_at(&mut self.current, position, &bytes);
        self.unsynced.push(ContentChange::Write(position, bytes));
    }

    pub fn set_len(&mut self, len: usize) {
        self.allocated = 0;
        self.current.resize(len, 0);
        self.unsynced.push(ContentChange::SetLen(len));
    }

    /// The number of changes so far. A sync that starts now covers exactly these.
    pub fn change_count(&self) -> u64 {
        self.finished_change_count + self.unsynced.len() as u64
    }

    /// Removes and returns the unsynced ones among the file's first `change_count` changes.
    fn take_unsynced(&mut self, change_count: u64) -> Vec<ContentChange> {
        let count = usize::try_from(change_count.saturating_sub(self.finished_change_count))
            .unwrap_or(usize::MAX);
        let count = count.min(self.unsynced.len());
        self.finished_change_count += count as u64;
        self.unsynced.drain(..count).collect()
    }

    /// Makes the first `change_count` writes and length changes of this simulated file durable.
    pub fn sync(&mut self, change_count: u64) {
        for change in self.take_unsynced(change_count) {
            match change {
                ContentChange::Write(position, bytes) => {
                    write_at(&mut self.durable, position, &bytes);
                }
                ContentChange::SetLen(len) => self.durable.resize(len, 0),
            }
        }
    }

    /// Handles a failed sync of the first `change_count` changes: readers still see them, but they
    /// never become durable.
    pub fn forget_unsynced(&mut self, change_count: u64) {
        self.take_unsynced(change_count);
    }

    /// Simulates a power loss for this file. Without `rng`, all unsynced changes are lost. With it,
    /// each one is kept, torn or lost at random.
    pub fn crash(&mut self, rng: Option<&mut CrashRandom>) {
        let unsynced = self.take_unsynced(u64::MAX);
        self.allocated = 0;
        if let Some(rng) = rng {
            for change in unsynced {
                match (change, rng.next_u64() % 4) {
                    // One change in four is lost, and one write in four is torn.
                    (_, 0) => {}
                    (ContentChange::SetLen(len), _) => self.durable.resize(len, 0),
                    (ContentChange::Write(position, bytes), 1) => {
                        self.apply_torn_write(position, &bytes, rng);
                    }
                    (ContentChange::Write(position, bytes), _) => {
                        write_at(&mut self.durable, position, &bytes);
                    }
                }
            }
        }
        self.current.clone_from(&self.durable);
    }

    /// Simulates a torn write: each sector of it becomes durable or not at random. The file may
    /// have grown even if the last sector is lost.
    fn apply_torn_write(&mut self, position: usize, bytes: &[u8], rng: &mut CrashRandom) {
        let end = position + bytes.len();
        if rng.next_bool() && self.durable.len() < end {
            self.durable.resize(end, 0);
        }

        let mut sector_position = position;
        let mut rest = bytes;
        while !rest.is_empty() {
            let sector_remaining = SECTOR_BYTES - sector_position % SECTOR_BYTES;
            let (sector, after) = rest.split_at(sector_remaining.min(rest.len()));
            if rng.next_bool() {
                write_at(&mut self.durable, sector_position, sector);
            }
            sector_position += sector.len();
            rest = after;
        }
    }

    /// Simulates disk corruption: flips one bit in both the current and the durable content.
    /// Returns false if `position` is beyond the end.
    pub fn flip_bit(&mut self, position: u64, bit: u32) -> bool {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let Some(byte) = self.current.get_mut(position) else {
            return false;
        };
        *byte ^= 1 << (bit % 8);
        if let Some(byte) = self.durable.get_mut(position) {
            *byte ^= 1 << (bit % 8);
        }
        // The damage is on the disk, so nobody sees it without reading the page from there.
        self.uncached_pages.insert(position / PAGE_BYTES);
        true
    }
}
