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

use super::member::Member;
use crate::catalogue::Key;
use crate::names::DURABLE_ENDS;

/// Topic id, partition, end offset, entry number and checksum.
const SLOT_BYTES: usize = 16 + 4 + 8 + 8 + 4;

/// Room for millions of partitions.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The first slot names no partition. Only its entry number counts.
const JOURNAL_KEY: Key = (Uuid::nil(), -1);

/// The content of a slot: a partition was durable up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DurableEnd {
    pub key: Key,
    pub end: Offset,
    /// All journal entries before this one were durable. A record in this entry or a later one
    /// that forgets the partition voids `end`.
    pub entry: u64,
}

impl DurableEnd {
    /// The checksum also covers `directory`, so that a file of another log directory says nothing.
    fn encode(self, directory: Uuid) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SLOT_BYTES);
        bytes.extend(self.key.0.as_bytes());
        bytes.extend(self.key.1.to_be_bytes());
        bytes.extend(self.end.0.to_be_bytes());
        bytes.extend(self.entry.to_be_bytes());
        bytes.extend(crc32c_parts(&[directory.as_bytes(), &bytes]).to_be_bytes());
        bytes
    }

    fn decode(slot: &[u8], directory: Uuid) -> Option<DurableEnd> {
        let (covered, crc) = slot.split_last_chunk()?;
        if crc32c_parts(&[directory.as_bytes(), covered]).to_be_bytes() != *crc {
            return None;
        }

        let mut from = Cursor(covered);
        let key = (Uuid::from_bytes(from.array()?), from.i32()?);
        Some(DurableEnd { key, end: Offset(from.i64()?), entry: from.u64()? })
    }
}

/// The file, and its content in memory.
#[derive(Debug)]
pub(super) struct DurableEnds {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory: Uuid,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    bytes: Vec<u8>,
    /// The index and the content of each partition's slot.
    slots: BTreeMap<Key, (usize, DurableEnd)>,
    free: Vec<usize>,
    /// The slots that have changed since the last write.
    changed: Vec<usize>,
    /// All journal entries before this one are durable.
    next_entry: u64,
    file: Option<Arc<dyn File>>,
    /// The last write failed, and that was logged.
    has_failed: bool,
}

impl DurableEnds {
    /// Reads the file of the log directory `dir`. One that is missing or unreadable claims nothing.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path, directory: Uuid) -> DurableEnds {
        let path = dir.join(DURABLE_ENDS);
        let mut bytes = disk.read(&path, FILE_BYTES_MAX).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %path.display(), %error, "cannot read this file; {RISK}");
            }
            Vec::new()
        });
        bytes.resize((bytes.len() / SLOT_BYTES).max(1) * SLOT_BYTES, 0);

        let mut table = Table::default();
        for (index, slot) in bytes.chunks(SLOT_BYTES).enumerate() {
            table.load(index, DurableEnd::decode(slot, directory));
        }
        table.bytes = bytes;
        DurableEnds { disk: disk.clone(), path, directory, table: Mutex::new(table) }
    }

    /// The number of the first journal entry that is not known to be durable.
    pub fn next_entry(&self) -> u64 {
        self.table.lock().next_entry
    }

    /// The ends of the partitions. The journal may have voided some of them.
    pub fn partitions(&self) -> Vec<DurableEnd> {
        self.table.lock().slots.values().map(|(_, end)| *end).collect()
    }

    /// Notes that a start has synced all entries before `next_entry`.
    pub fn resume_at(&self, next_entry: u64) {
        self.table.lock().next_entry = next_entry;
    }

    /// Records that the journal is durable up to and including `entry`, which ends `members` at
    /// these offsets.
    pub fn record_entry<'a>(
        &self,
        entry: u64,
        members: impl Iterator<Item = (&'a Member, Offset)>,
    ) {
        let mut table = self.table.lock();
        table.next_entry = entry + 1;
        let journal = DurableEnd { key: JOURNAL_KEY, end: Offset::ZERO, entry: entry + 1 };
        table.put(0, &journal.encode(self.directory));

        for (member, end) in members {
            self.raise(&mut table, member, end, entry);
        }
        self.write(&mut table);
    }

    /// Records that the segments of a partition are synced up to `end`. The caller keeps
    /// truncations of that partition away.
    pub fn record_sync(&self, member: &Member, end: Offset) {
        let mut table = self.table.lock();
        let entry = table.next_entry;
        self.raise(&mut table, member, end, entry);
        self.write(&mut table);
    }

    /// Frees the slots that the catalogue covers, now that it needs no entry before `start`.
    pub fn release(&self, start: u64) {
        let mut table = self.table.lock();
        let Table { slots, free, .. } = &mut *table;
        let covered = slots.extract_if(.., |_, (_, end)| end.entry < start);
        free.extend(covered.map(|(_, (index, _))| index));
    }

    fn raise(&self, table: &mut Table, member: &Member, end: Offset, entry: u64) {
        // A commit and a sync of the segment may end in any order.
        if member.recorded.fetch_max(end.0, Ordering::AcqRel) >= end.0 {
            return;
        }

        let key = (member.topic_id, member.partition);
        let index = match table.slots.get(&key) {
            Some((index, _)) => *index,
            None => table.free.pop().unwrap_or(table.bytes.len() / SLOT_BYTES),
        };
        let durable = DurableEnd { key, end, entry };
        table.slots.insert(key, (index, durable));
        table.put(index, &durable.encode(self.directory));
    }

    /// Writes the changed slots. A failure is only logged, because the records are durable anyway.
    fn write(&self, table: &mut Table) {
        if table.changed.is_empty() {
            return;
        }

        let written = table.write_changed(&*self.disk, &self.path);
        if let Err(error) = &written
            && !table.has_failed
        {
            tracing::warn!(file = %self.path.display(), %error, "cannot write this file; {RISK}");
        }
        table.has_failed = written.is_err();
    }
}

/// What it means to be without the file.
const RISK: &str = "after a crash, damage to the newest records may look like an unfinished write";

impl Table {
    /// Takes over a slot that was read from the file. `None` if it is invalid.
    fn load(&mut self, index: usize, slot: Option<DurableEnd>) {
        self.next_entry = self.next_entry.max(slot.map_or(0, |slot| slot.entry));
        if index == 0 {
            return;
        }

        let Some(slot) = slot else {
            self.free.push(index);
            return;
        };
        // A freed slot keeps its content, so a partition may have older ones too.
        match self.slots.get(&slot.key).copied() {
            Some((_, other)) if (other.entry, other.end) >= (slot.entry, slot.end) => {
                self.free.push(index);
            }
            older => {
                self.free.extend(older.map(|(index, _)| index));
                self.slots.insert(slot.key, (index, slot));
            }
        }
    }

    fn put(&mut self, index: usize, slot: &[u8]) {
        let end = (index + 1) * SLOT_BYTES;
        self.bytes.resize(self.bytes.len().max(end), 0);
        if let Some(place) = self.bytes.get_mut(index * SLOT_BYTES..end) {
            place.copy_from_slice(slot);
        }
        self.changed.push(index);
    }

    /// Slots that are less than a page apart share a write.
    fn write_changed(&mut self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(disk.open(path, OpenMode::Create)?),
        };

        for run in changed.chunk_by(|one, next| (next - one) * SLOT_BYTES < PAGE_BYTES) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            let position = first * SLOT_BYTES;
            let bytes = self.bytes.get(position..(last + 1) * SLOT_BYTES).unwrap_or_default();
            file.write_all_at(&[IoSlice::new(bytes)], position as u64)?;
        }
        Ok(())
    }
}
