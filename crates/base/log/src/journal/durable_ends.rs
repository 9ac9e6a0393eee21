//! The file `durable-ends`: how far the journal and each recently written partition are durable.
//!
//! Nothing follows the last write that could prove it, so damage to it looks like a torn write.
//! This file is written after each sync and before the acknowledgement. It is overwritten in place
//! and never synced, so an acknowledgement still waits for one sync only.
//!
//! What a crash leaves: after a killed process, the newest values. After a power cut, each slot may
//! be older or fail its checksum. That only claims less, because every slot was true when it was
//! written, and a later truncation voids it. Proof entries ([`super::proof`]) make the same facts
//! durable within two seconds.
//!
//! Locks: `table` is taken last, and is held for writes into the page cache.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::disk::{OpenMode, PAGE_BYTES};
use env::{Disk, File};
use parking_lot::Mutex;
use records::crc::crc32c_parts;
use records::{Cursor, Offset};
use uuid::Uuid;

use super::partition::JournalPartition;
use crate::catalogue::TopicIdPartition;
use crate::names::DURABLE_ENDS;

/// Topic id, partition, end offset, entry number and checksum.
const SLOT_BYTES: usize = 16 + 4 + 8 + 8 + 4;

/// Enough for millions of partitions.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The first slot names no partition. Only its entry number counts.
const JOURNAL_KEY: TopicIdPartition = (Uuid::nil(), -1);

/// The content of a slot: a partition was durable up to `end_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DurableEnd {
    pub key: TopicIdPartition,
    pub end_offset: Offset,
    /// All journal entries before this sequence number were durable. A record in this entry or a
    /// later one that forgets the partition voids `end_offset`.
    pub sequence: u64,
}

impl DurableEnd {
    /// Encodes a slot of the `durable-ends` file, which says how far one partition is durable. The
    /// checksum also covers `directory_id`, so that a file of another log directory says nothing.
    fn encode(self, directory_id: Uuid) -> Vec<u8> {
        let (topic_id, partition) = self.key;
        let mut bytes = Vec::with_capacity(SLOT_BYTES);
        bytes.extend(topic_id.as_bytes());
        bytes.extend(partition.to_be_bytes());
        bytes.extend(self.end_offset.0.to_be_bytes());
        bytes.extend(self.sequence.to_be_bytes());
        bytes.extend(crc32c_parts(&[directory_id.as_bytes(), &bytes]).to_be_bytes());
        bytes
    }

    /// Decodes a slot of the `durable-ends` file, which says how far one partition is durable.
    /// `None` if its checksum is wrong: the slot is torn, unused, or of another log directory.
    fn decode(slot: &[u8], directory_id: Uuid) -> Option<DurableEnd> {
        let (checksummed_bytes, crc) = slot.split_last_chunk()?;
        if crc32c_parts(&[directory_id.as_bytes(), checksummed_bytes]).to_be_bytes() != *crc {
            return None;
        }

        let mut cursor = Cursor(checksummed_bytes);
        let key = (Uuid::from_bytes(cursor.array()?), cursor.i32()?);
        Some(DurableEnd {
            key,
            end_offset: Offset(cursor.i64()?),
            sequence: cursor.u64()?,
        })
    }
}

/// The file, and its content in memory.
#[derive(Debug)]
pub(super) struct DurableEndsFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory_id: Uuid,
    table: Mutex<SlotTable>,
}

#[derive(Debug, Default)]
struct SlotTable {
    bytes: Vec<u8>,
    /// The index and the content of each partition's slot.
    slots: BTreeMap<TopicIdPartition, (usize, DurableEnd)>,
    free_slots: Vec<usize>,
    /// The slots that have changed since the last write.
    dirty_slots: Vec<usize>,
    /// All journal entries before this one are durable.
    next_sequence: u64,
    file: Option<Arc<dyn File>>,
    /// The last write failed, and that was logged.
    has_failed: bool,
}

impl DurableEndsFile {
    /// Reads the `durable-ends` file of the log directory `dir`, which says how far the journal and
    /// each recently written partition are durable. A missing or unreadable file is treated as
    /// empty, because it only helps to tell damage from a torn write.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path, directory_id: Uuid) -> DurableEndsFile {
        let path = dir.join(DURABLE_ENDS);
        let mut bytes = disk.read(&path, FILE_BYTES_MAX).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %path.display(), %error, "cannot read this file; {MISSING_FILE_RISK}");
            }
            Vec::new()
        });
        // Drops an incomplete last slot. The first slot, which is about the journal itself, always
        // exists.
        bytes.resize((bytes.len() / SLOT_BYTES).max(1) * SLOT_BYTES, 0);

        let mut table = SlotTable::default();
        for (index, slot) in bytes.chunks(SLOT_BYTES).enumerate() {
            table.load_slot(index, DurableEnd::decode(slot, directory_id));
        }
        table.bytes = bytes;
        DurableEndsFile {
            disk: disk.clone(),
            path,
            directory_id,
            table: Mutex::new(table),
        }
    }

    /// The sequence number of the first journal entry that is not known to be durable.
    pub fn next_sequence(&self) -> u64 {
        self.table.lock().next_sequence
    }

    /// The ends of the partitions. The journal may have voided some of them.
    pub fn partitions(&self) -> Vec<DurableEnd> {
        self.table
            .lock()
            .slots
            .values()
            .map(|(_, end)| *end)
            .collect()
    }

    /// Records that startup has synced all journal entries before `next_sequence`.
    pub fn resume_at(&self, next_sequence: u64) {
        self.table.lock().next_sequence = next_sequence;
    }

    /// Records in the `durable-ends` file that the journal is durable up to and including the entry
    /// `sequence`, and that each of `partitions` is durable up to its offset. The file is written
    /// but not synced.
    pub fn record_entry<'a>(
        &self,
        sequence: u64,
        partitions: impl Iterator<Item = (&'a JournalPartition, Offset)>,
    ) {
        let mut table = self.table.lock();
        table.next_sequence = sequence + 1;
        let journal_slot = DurableEnd {
            key: JOURNAL_KEY,
            end_offset: Offset::ZERO,
            sequence: sequence + 1,
        };
        table.set_slot(0, &journal_slot.encode(self.directory_id));

        for (partition, end_offset) in partitions {
            self.raise_durable_end(&mut table, partition, end_offset, sequence);
        }
        self.flush(&mut table);
    }

    /// Records that the segments of a partition are synced up to `end`. The caller keeps
    /// truncations of that partition away.
    pub fn record_sync(&self, partition: &JournalPartition, end: Offset) {
        let mut table = self.table.lock();
        let next_sequence = table.next_sequence;
        self.raise_durable_end(&mut table, partition, end, next_sequence);
        self.flush(&mut table);
    }

    /// Frees the slots that the catalogue covers, now that it needs no journal entry before
    /// `start`.
    pub fn release_before(&self, start: u64) {
        let mut table = self.table.lock();
        let SlotTable {
            slots, free_slots, ..
        } = &mut *table;
        let covered = slots.extract_if(.., |_, (_, end)| end.sequence < start);
        free_slots.extend(covered.map(|(_, (index, _))| index));
    }

    /// Raises a partition's slot in the in-memory table to say that it was durable up to
    /// `end_offset` as of the journal entry `sequence`. Allocates a slot if it has none. Does
    /// nothing if an offset as high was already recorded.
    fn raise_durable_end(
        &self,
        table: &mut SlotTable,
        partition: &JournalPartition,
        end_offset: Offset,
        sequence: u64,
    ) {
        // A commit and a sync of the segment may end in any order.
        let recorded_end = partition
            .recorded_end
            .fetch_max(end_offset.0, Ordering::AcqRel);
        if recorded_end >= end_offset.0 {
            return;
        }

        let key = (partition.topic_id, partition.index);
        let index = match table.slots.get(&key) {
            Some((index, _)) => *index,
            None => table
                .free_slots
                .pop()
                .unwrap_or(table.bytes.len() / SLOT_BYTES),
        };
        let durable_end = DurableEnd {
            key,
            end_offset,
            sequence,
        };
        table.slots.insert(key, (index, durable_end));
        table.set_slot(index, &durable_end.encode(self.directory_id));
    }

    /// Writes the changed slots of the `durable-ends` file, without a sync. A failure is only
    /// logged, once in a series, because the records themselves are durable anyway.
    fn flush(&self, table: &mut SlotTable) {
        if table.dirty_slots.is_empty() {
            return;
        }

        let result = table.write_dirty_slots(&*self.disk, &self.path);
        if let Err(error) = &result
            && !table.has_failed
        {
            tracing::warn!(file = %self.path.display(), %error, "cannot write this file; {MISSING_FILE_RISK}");
        }
        table.has_failed = result.is_err();
    }
}

/// What it means to be without the file.
const MISSING_FILE_RISK: &str =
    "after a crash, damage to the newest records may look like an unfinished write";

impl SlotTable {
    /// Adds the slot at `index` of the `durable-ends` file to the table. `slot` is `None` if it is
    /// invalid. Keeps the newest slot of each partition, and marks the others as free.
    fn load_slot(&mut self, index: usize, slot: Option<DurableEnd>) {
        self.next_sequence = self.next_sequence.max(slot.map_or(0, |slot| slot.sequence));
        if index == 0 {
            // The first slot names no partition.
            return;
        }

        let Some(slot) = slot else {
            self.free_slots.push(index);
            return;
        };
        // A freed slot keeps its content, so a partition may have older ones too.
        match self.slots.get(&slot.key).copied() {
            Some((_, current))
                if (current.sequence, current.end_offset) >= (slot.sequence, slot.end_offset) =>
            {
                self.free_slots.push(index);
            }
            outdated => {
                self.free_slots.extend(outdated.map(|(index, _)| index));
                self.slots.insert(slot.key, (index, slot));
            }
        }
    }

    /// Stores the encoded `slot` at `index` in the in-memory copy of the file, which grows if
    /// necessary, and marks it for the next write.
    fn set_slot(&mut self, index: usize, slot: &[u8]) {
        let end = (index + 1) * SLOT_BYTES;
        self.bytes.resize(self.bytes.len().max(end), 0);
        if let Some(slot_bytes) = self.bytes.get_mut(index * SLOT_BYTES..end) {
            slot_bytes.copy_from_slice(slot);
        }
        self.dirty_slots.push(index);
    }

    /// Writes the changed slots to their positions in the file, which is opened on first use. Slots
    /// that are less than a page apart share a write.
    fn write_dirty_slots(&mut self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let mut dirty_slots = std::mem::take(&mut self.dirty_slots);
        dirty_slots.sort_unstable();
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(disk.open(path, OpenMode::Create)?),
        };

        for nearby_slots in
            dirty_slots.chunk_by(|previous, next| (next - previous) * SLOT_BYTES < PAGE_BYTES)
        {
            let (Some(first), Some(last)) = (nearby_slots.first(), nearby_slots.last()) else {
                continue;
            };
            let position = first * SLOT_BYTES;
            let bytes = self
                .bytes
                .get(position..(last + 1) * SLOT_BYTES)
                .unwrap_or_default();
            file.write_all_at(&[IoSlice::new(bytes)], position as u64)?;
        }
        Ok(())
    }
}
