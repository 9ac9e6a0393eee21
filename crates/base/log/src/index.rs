//! The sparse indexes of a segment: offset to position, and timestamp to offset.
//!
//! Both are only hints for where to start reading. An entry of the offset index holds the *last*
//! offset of a batch and the position at which the batch begins. An entry of the time index holds
//! the highest timestamp so far and the last offset of the batch with that timestamp. Offsets are
//! relative to the segment's base offset. Entries strictly increase, and [`SegmentIndex::decode`]
//! insists on that: it rejects a file that a crash has torn, and the index is then rebuilt from the
//! records.

use std::ops::Range;

use records::{Offset, Timestamp};

/// Size of an entry in an `.index` file, in bytes.
pub(crate) const OFFSET_ENTRY_LEN: usize = 8;
/// Size of an entry in a `.timeindex` file, in bytes.
pub(crate) const TIME_ENTRY_LEN: usize = 12;

/// Where a batch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    /// Last offset of the batch, relative to the base offset of the segment.
    pub relative_offset: u32,
    /// Where the batch begins.
    pub position: u32,
}

/// The highest timestamp up to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    /// The highest timestamp of the segment so far.
    pub timestamp: Timestamp,
    /// Last offset of the batch with that timestamp, relative to the base offset of the segment.
    pub relative_offset: u32,
}

/// Batches that have no entries yet ([`crate::segment::gap`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexGap {
    pub positions: Range<u32>,
    /// The relative offset in the first entry of the offset index after the gap.
    pub next_relative_offset: u32,
    /// How many entries of each index come before the gap.
    pub earlier_offset_entries: usize,
    pub earlier_time_entries: usize,
}

/// Both indexes of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    /// By offset.
    pub offsets: Vec<OffsetEntry>,
    /// By time.
    pub times: Vec<TimeEntry>,
    /// The files do not have this.
    pub gap: Option<IndexGap>,
}

impl SegmentIndex {
    /// A copy that ends with the gap. `None` if there is no gap.
    #[must_use]
    pub fn before_gap(&self) -> Option<SegmentIndex> {
        let gap = self.gap.clone()?;
        Some(SegmentIndex {
            offsets: self.offsets.get(..gap.earlier_offset_entries)?.to_vec(),
            times: self.times.get(..gap.earlier_time_entries)?.to_vec(),
            gap: Some(gap),
        })
    }

    /// Replaces the entries before the gap with `start`, which also covers the gap. Does nothing if
    /// the gap is already closed.
    pub fn close_gap(&mut self, start: SegmentIndex) {
        let Some(gap) = self.gap.take() else {
            return;
        };
        let old = std::mem::replace(self, start);
        for entry in old.offsets.iter().skip(gap.earlier_offset_entries) {
            self.push_offset(entry.relative_offset, entry.position);
        }
        for entry in old.times.iter().skip(gap.earlier_time_entries) {
            self.push_time(entry.timestamp, entry.relative_offset);
        }
    }

    /// Adds an offset index entry for a batch. Ignores one that does not come after the last entry,
    /// because entries must strictly increase.
    pub fn push_offset(&mut self, relative_offset: u32, position: u32) {
        let last_entry = self.offsets.last();
        if last_entry
            .is_none_or(|last| relative_offset > last.relative_offset && position > last.position)
        {
            self.offsets.push(OffsetEntry {
                relative_offset,
                position,
            });
        }
    }

    /// Adds a time index entry if its timestamp is greater than that of the last entry.
    pub fn push_time(&mut self, timestamp: Timestamp, relative_offset: u32) {
        let last_entry = self.times.last();
        if last_entry.is_none_or(|last| {
            timestamp > last.timestamp && relative_offset >= last.relative_offset
        }) {
            self.times.push(TimeEntry {
                timestamp,
                relative_offset,
            });
        }
    }

    /// The last entry at or before `relative_offset`. A walk that starts there finds the batch with
    /// that offset.
    #[must_use]
    pub fn floor_entry(&self, relative_offset: u32) -> Option<OffsetEntry> {
        let count = self
            .offsets
            .partition_point(|entry| entry.relative_offset <= relative_offset);
        self.last_of_first(count)
    }

    /// The last entry whose batch ends before `relative_offset` and begins at or before `position`.
    #[must_use]
    pub fn last_entry_before(&self, relative_offset: u32, position: u32) -> Option<OffsetEntry> {
        let count = self.offsets.partition_point(|entry| {
            entry.relative_offset < relative_offset && entry.position <= position
        });
        self.last_of_first(count)
    }

    fn last_of_first(&self, count: usize) -> Option<OffsetEntry> {
        count
            .checked_sub(1)
            .and_then(|last| self.offsets.get(last))
            .copied()
    }

    /// The last entry with a lower timestamp. No batch up to the one that it names reaches
    /// `timestamp`.
    #[must_use]
    pub fn time_entry_before(&self, timestamp: Timestamp) -> Option<TimeEntry> {
        let count = self
            .times
            .partition_point(|entry| entry.timestamp < timestamp);
        count
            .checked_sub(1)
            .and_then(|last| self.times.get(last))
            .copied()
    }

    /// Returns the contents of the `.index` and the `.timeindex` file, in that order and in Kafka's
    /// format.
    #[must_use]
    pub fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut offsets = Vec::with_capacity(self.offsets.len() * OFFSET_ENTRY_LEN);
        for entry in &self.offsets {
            offsets.extend_from_slice(&entry.relative_offset.to_be_bytes());
            offsets.extend_from_slice(&entry.position.to_be_bytes());
        }

        let mut times = Vec::with_capacity(self.times.len() * TIME_ENTRY_LEN);
        for entry in &self.times {
            times.extend_from_slice(&entry.timestamp.0.to_be_bytes());
            times.extend_from_slice(&entry.relative_offset.to_be_bytes());
        }
        (offsets, times)
    }

    /// Parses the `.index` and `.timeindex` files of a segment with `segment_size` bytes. Returns
    /// `None` if their entries are incomplete, do not increase or point beyond the segment, as
    /// after a torn write.
    #[must_use]
    pub fn decode(offsets: &[u8], times: &[u8], segment_size: u32) -> Option<SegmentIndex> {
        let mut index = SegmentIndex::default();
        for entry in offset_entries(offsets)? {
            let increases = index.offsets.last().is_none_or(|last| {
                entry.relative_offset > last.relative_offset && entry.position > last.position
            });
            if !increases || entry.position >= segment_size {
                return None;
            }
            index.offsets.push(entry);
        }

        for entry in time_entries(times)? {
            let increases = index.times.last().is_none_or(|last| {
                entry.timestamp > last.timestamp && entry.relative_offset >= last.relative_offset
            });
            if !increases {
                return None;
            }
            index.times.push(entry);
        }
        Some(index)
    }
}

/// The checksum of both index files, which is stored elsewhere because the files have none of their
/// own.
pub(crate) fn checksum(base_offset: Offset, offsets: &[u8], times: &[u8]) -> u32 {
    let len = u64::try_from(offsets.len()).unwrap_or(u64::MAX);
    let parts = [
        &base_offset.0.to_be_bytes()[..],
        &len.to_be_bytes(),
        offsets,
        times,
    ];
    records::crc::crc32c(&parts.concat())
}

/// The entries of an `.index` file, unchecked: each is a relative offset and a position of four
/// bytes. `None` if the file ends inside an entry.
pub(crate) fn offset_entries(bytes: &[u8]) -> Option<impl Iterator<Item = OffsetEntry> + '_> {
    let (entries, rest) = bytes.as_chunks::<OFFSET_ENTRY_LEN>();
    rest.is_empty().then(|| {
        entries.iter().map(|&[a, b, c, d, e, f, g, h]| OffsetEntry {
            relative_offset: u32::from_be_bytes([a, b, c, d]),
            position: u32::from_be_bytes([e, f, g, h]),
        })
    })
}

/// The entries of a `.timeindex` file, unchecked: each is a timestamp of eight bytes and a relative
/// offset of four. `None` if the file ends inside an entry.
pub(crate) fn time_entries(bytes: &[u8]) -> Option<impl Iterator<Item = TimeEntry> + '_> {
    let (entries, rest) = bytes.as_chunks::<TIME_ENTRY_LEN>();
    rest.is_empty().then(|| {
        entries
            .iter()
            .map(|&[a, b, c, d, e, f, g, h, i, j, k, l]| TimeEntry {
                timestamp: Timestamp(i64::from_be_bytes([a, b, c, d, e, f, g, h])),
                relative_offset: u32::from_be_bytes([i, j, k, l]),
            })
    })
}

/// The distance from `base_offset` to `offset`, limited to the range of a `u32`.
#[must_use]
pub(crate) fn to_relative_offset(base_offset: Offset, offset: Offset) -> u32 {
    u32::try_from((offset - base_offset).max(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
