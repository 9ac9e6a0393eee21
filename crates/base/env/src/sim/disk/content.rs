//! The content of a simulated file: its current bytes, its durable bytes, and the changes in
//! between.

use std::collections::BTreeSet;

use super::dice::CrashRandom;

/// The smallest part of a write that is either kept or lost as a whole.
pub const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// The number of changes before those in `unsynced`.
    settled: u64,
    /// The numbers of the pages that are not in memory.
    cold: BTreeSet<usize>,
    /// The time of the last change.
    pub modified_ms: i64,
    /// The file has space on the disk up to this position, which may be past its end.
    allocated: usize,
}

/// The unit in which content is in memory or not.
const PAGE_BYTES: usize = 4096;

fn write(bytes: &mut Vec<u8>, position: usize, written: &[u8]) {
    let end = position + written.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    if let Some(place) = bytes.get_mut(position..end) {
        place.copy_from_slice(written);
    }
}

impl Content {
    pub fn len(&self) -> usize {
        self.now.len()
    }

    /// The disk space that the file uses.
    pub fn used(&self) -> usize {
        self.now.len().max(self.allocated)
    }

    /// The disk space that the file would use with a length of `len`.
    pub fn used_with(&self, len: usize) -> usize {
        self.used().max(len)
    }

    pub fn allocate(&mut self, end: usize) {
        self.allocated = self.allocated.max(end);
    }

    pub fn read(&self, bytes: &mut [u8], position: u64) -> usize {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let there = self.now.get(position..).unwrap_or_default();
        let len = there.len().min(bytes.len());
        for (to, from) in bytes.iter_mut().zip(there) {
            *to = *from;
        }
        len
    }

    /// Drops the whole content from memory.
    pub fn evict(&mut self) {
        self.cold = (0..self.now.len().div_ceil(PAGE_BYTES)).collect();
    }

    /// The number of bytes in memory from `position` on, up to the first missing page.
    pub fn in_memory(&self, position: u64, len: usize) -> usize {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let first_cold = self.cold.range(position / PAGE_BYTES..).next();
        let warm = first_cold.map_or(len, |page| (page * PAGE_BYTES).saturating_sub(position));
        warm.min(len)
    }

    /// Marks the pages of a range as being in memory.
    pub fn warm(&mut self, position: u64, len: usize) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let end = position.saturating_add(len);
        self.cold.retain(|page| (page + 1) * PAGE_BYTES <= position || page * PAGE_BYTES >= end);
    }

    pub fn write(&mut self, position: u64, bytes: Vec<u8>) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        write(&mut self.now, position, &bytes);
        self.unsynced.push(Change::Write(position, bytes));
    }

    pub fn set_len(&mut self, len: usize) {
        self.allocated = 0;
        self.now.resize(len, 0);
        self.unsynced.push(Change::SetLen(len));
    }

    /// The number of changes so far. A sync that starts now covers exactly these.
    pub fn changes(&self) -> u64 {
        self.settled + self.unsynced.len() as u64
    }

    /// Removes and returns the unsynced ones among the first `changes` changes.
    fn take_unsynced(&mut self, changes: u64) -> Vec<Change> {
        let count = usize::try_from(changes.saturating_sub(self.settled)).unwrap_or(usize::MAX);
        let count = count.min(self.unsynced.len());
        self.settled += count as u64;
        self.unsynced.drain(..count).collect()
    }

    /// Makes the first `changes` changes durable.
    pub fn sync(&mut self, changes: u64) {
        for change in self.take_unsynced(changes) {
            match change {
                Change::Write(position, bytes) => write(&mut self.durable, position, &bytes),
                Change::SetLen(len) => self.durable.resize(len, 0),
            }
        }
    }

    /// Handles a failed sync of the first `changes` changes: readers still see them, but they never
    /// become durable.
    pub fn forget_unsynced(&mut self, changes: u64) {
        self.take_unsynced(changes);
    }

    /// Simulates a crash. Without `dice`, loses all unsynced changes. With them, keeps, tears or loses each one at random.
    pub fn crash(&mut self, dice: Option<&mut CrashRandom>) {
        let unsynced = self.take_unsynced(u64::MAX);
        self.allocated = 0;
        if let Some(dice) = dice {
            for change in unsynced {
                match (change, dice.roll() % 4) {
                    (_, 0) => {}
                    (Change::SetLen(len), _) => self.durable.resize(len, 0),
                    (Change::Write(position, bytes), 1) => self.tear(position, &bytes, dice),
                    (Change::Write(position, bytes), _) => {
                        write(&mut self.durable, position, &bytes);
                    }
                }
            }
        }
        self.now.clone_from(&self.durable);
    }

    /// Keeps some sectors of a write. The file may have grown even if the last sector is lost.
    fn tear(&mut self, position: usize, bytes: &[u8], dice: &mut CrashRandom) {
        let end = position + bytes.len();
        if dice.coin() && self.durable.len() < end {
            self.durable.resize(end, 0);
        }

        let mut at = position;
        let mut rest = bytes;
        while !rest.is_empty() {
            let in_sector = SECTOR_BYTES - at % SECTOR_BYTES;
            let (sector, after) = rest.split_at(in_sector.min(rest.len()));
            if dice.coin() {
                write(&mut self.durable, at, sector);
            }
            at += sector.len();
            rest = after;
        }
    }

    /// Flips one bit in both the current and the durable content. Returns false if `position` is beyond the end.
    pub fn flip(&mut self, position: u64, bit: u32) -> bool {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let Some(byte) = self.now.get_mut(position) else { return false };
        *byte ^= 1 << (bit % 8);
        if let Some(byte) = self.durable.get_mut(position) {
            *byte ^= 1 << (bit % 8);
        }
        // The damage is on the disk, so nobody sees it without reading the page from there.
        self.cold.insert(position / PAGE_BYTES);
        true
    }
}
