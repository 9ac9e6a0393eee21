//! Reads the files of a log directory offline and shows what is in them and where they are damaged.
//!
//! [`open`] chooses the format by the file name and returns an iterator of [`Entry`]. Damage is an
//! entry with a position. If it is impossible to continue after damage, the iterator ends. This
//! module writes nothing and takes no lock, so a file of a running node may end in the middle of a
//! batch.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, File};
use records::{BatchHeader, LeaderEpoch, Offset, TimestampType};
use thiserror::Error;

use crate::catalogue::{self, Catalogue};
use crate::checkpoint;
use crate::epochs::Epochs;
use crate::index::{self, OFFSET_ENTRY_LEN, TIME_ENTRY_LEN};
use crate::journal::chain;
use crate::keys::file::{Head, Table};
use crate::names;
use crate::names::CATALOGUE;
use crate::producers::{ProducedBatch, ProducerEntry, Producers};
use crate::quarantine::Quarantine;
use crate::transactions::aborted::{AbortedTransaction, IndexFile};
use crate::walk::{HeaderWalk, WalkError};

/// Largest index file, snapshot or checkpoint that is read, in bytes. These files are read as a
/// whole.
const WHOLE_FILE_MAX: u64 = 256 << 20;

/// Why a file cannot be dumped.
#[derive(Debug, Error)]
pub enum DumpError {
    /// The file name is not one that occurs in a log directory.
    #[error(
        "{path} is not a file of a log directory: expected a segment (.log), its .index, .timeindex, \
         .txnindex, .keys or .snapshot, a .journal, the catalogue, a quarantine, or a checkpoint"
    )]
    UnknownKind {
        /// The file.
        path: PathBuf,
    },
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// A batch of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchEntry {
    /// Where the batch begins.
    pub position: u64,
    /// The batch header.
    pub header: BatchHeader,
    /// Whether the checksum matches.
    pub crc_is_valid: bool,
}

/// A producer of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotEntry {
    /// The producer.
    pub producer: ProducerEntry,
    /// Its latest batches, oldest first.
    pub batches: Vec<ProducedBatch>,
}

/// An entry of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A batch of a `.log` file.
    Batch(BatchEntry),
    /// An entry of an `.index` file.
    Offset {
        /// The last offset of a batch.
        offset: Offset,
        /// Where that batch begins in the segment.
        position: u32,
    },
    /// An entry of a `.timeindex` file.
    Time {
        /// The highest timestamp so far.
        timestamp: records::Timestamp,
        /// The last offset of the batch with that timestamp.
        offset: Offset,
    },
    /// An entry of a `.txnindex` file.
    Aborted(AbortedTransaction),
    /// A producer of a `.snapshot` file.
    Producer(SnapshotEntry),
    /// A line of `leader-epoch-checkpoint`.
    Epoch {
        /// The epoch.
        epoch: LeaderEpoch,
        /// The first offset of the epoch.
        start: Offset,
    },
    /// A line of a checkpoint that covers all partitions.
    Partition {
        /// The topic.
        topic: String,
        /// The partition number.
        partition: i32,
        /// The offset stored for the partition.
        offset: Offset,
    },
    /// A line of a text file.
    Line(String),
    /// A damaged part of the file.
    Damage {
        /// Where the damage begins.
        position: u64,
        /// What is wrong.
        what: String,
    },
}

impl Entry {
    /// Whether this entry reports damage.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Entry::Damage { .. } => true,
            Entry::Batch(batch) => !batch.crc_is_valid,
            Entry::Offset { .. }
            | Entry::Time { .. }
            | Entry::Aborted(_)
            | Entry::Producer(_)
            | Entry::Epoch { .. }
            | Entry::Partition { .. }
            | Entry::Line(_) => false,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Entry::Batch(batch) => write!(f, "{batch}"),
            Entry::Offset { offset, position } => {
                write!(f, "offset: {offset} position: {position}")
            }
            Entry::Time { timestamp, offset } => {
                write!(f, "timestamp: {timestamp} offset: {offset}")
            }
            Entry::Aborted(AbortedTransaction { producer_id, first, last }) => {
                write!(f, "producerId: {producer_id} firstOffset: {first} marker: {last}")
            }
            Entry::Producer(entry) => write!(f, "{entry}"),
            Entry::Epoch { epoch, start } => write!(f, "epoch: {epoch} startOffset: {start}"),
            Entry::Partition { topic, partition, offset } => {
                write!(f, "topic: {topic} partition: {partition} offset: {offset}")
            }
            Entry::Line(line) => f.write_str(line),
            Entry::Damage { position, what } => write!(f, "DAMAGED at position {position}: {what}"),
        }
    }
}

impl fmt::Display for BatchEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BatchEntry { position, header, crc_is_valid } = self;
        let stamped = match header.attributes.timestamp_type() {
            TimestampType::CreateTime => "CreateTime",
            TimestampType::LogAppendTime => "LogAppendTime",
        };
        write!(
            f,
            "baseOffset: {} lastOffset: {} count: {} position: {position} size: {} {stamped}: {} \
             compression: {} leaderEpoch: {}",
            header.base_offset,
            header.last_offset(),
            header.record_count,
            header.size_in_bytes(),
            header.max_timestamp,
            header.codec().name(),
            header.leader_epoch,
        )?;

        if let Some(id) = header.producer_id {
            write!(
                f,
                " producerId: {id} producerEpoch: {} sequence: {}-{}",
                header.producer_epoch,
                header.base_sequence,
                header.last_sequence()
            )?;
        }

        if header.attributes.is_transactional() {
            f.write_str(" transactional")?;
        }
        if header.attributes.is_control() {
            f.write_str(" control")?;
        }

        let valid = if *crc_is_valid { "valid" } else { "DAMAGED" };
        write!(f, " crc: {:08x} {valid}", header.crc)
    }
}

impl fmt::Display for SnapshotEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let producer = &self.producer;
        write!(
            f,
            "producerId: {} producerEpoch: {} lastTimestamp: {}",
            producer.producer_id, producer.epoch, producer.last_timestamp
        )?;
        if let Some(start) = producer.txn_start {
            write!(f, " transactionStart: {start}")?;
        }
        if let Some(epoch) = producer.coordinator_epoch {
            write!(f, " coordinatorEpoch: {epoch}")?;
        }

        f.write_str(" batches:")?;
        for batch in &self.batches {
            write!(
                f,
                " {}-{}@{}",
                batch.first_sequence,
                batch.last_sequence,
                batch.first_offset()
            )?;
        }
        Ok(())
    }
}

/// The entries of a file, in order.
#[derive(Debug)]
pub struct Dump(Source);

#[derive(Debug)]
enum Source {
    Segment(SegmentDump),
    Read(std::vec::IntoIter<Entry>),
}

impl Iterator for Dump {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        match &mut self.0 {
            Source::Segment(segment) => segment.next(),
            Source::Read(entries) => entries.next(),
        }
    }
}

/// Opens a file of a log directory.
pub fn open(disk: &dyn Disk, path: &Path) -> Result<Dump, DumpError> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let name = name.strip_suffix(names::DELETED).unwrap_or(&name);
    let failed = |source| DumpError::Io { path: path.to_owned(), source };
    // The copy of a segment's torn end has the format of a segment.
    if let Some((base, kind)) = names::parse_segment_file(name)
        && (kind == names::LOG || kind.ends_with(names::TORN))
    {
        let file = disk.open(path, OpenMode::Read).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        return Ok(Dump(Source::Segment(SegmentDump { file, len, position: 0, next: base })));
    }

    let read = || disk.read(path, WHOLE_FILE_MAX).map_err(failed);
    let entries = match names::parse_segment_file(name) {
        Some((base, names::INDEX)) => offsets(base, &read()?),
        Some((base, names::TIME_INDEX)) => times(base, &read()?),
        Some((_, names::TXN_INDEX)) => aborted(&read()?),
        Some((_, names::SNAPSHOT)) => snapshot(&read()?),
        Some(_) | None => match name {
            names::EPOCHS => epochs(&read()?),
            "recovery-point-offset-checkpoint"
            | "log-start-offset-checkpoint"
            | "replication-offset-checkpoint" => partitions(&read()?),
            names::PARTITION_METADATA | "meta.properties" => lines(&read()?),
            CATALOGUE => catalogue_lines(&read()?),
            names::QUARANTINE => quarantined_ranges(&read()?),
            name if name.ends_with(names::KEYS) => {
                run_of_keys(&*disk.open(path, OpenMode::Read).map_err(failed)?)
            }
            name if name.ends_with(names::JOURNAL) => journal_entries(disk, path)?,
            _ => return Err(DumpError::UnknownKind { path: path.to_owned() }),
        },
    };
    Ok(Dump(Source::Read(entries.into_iter())))
}

#[derive(Debug)]
struct SegmentDump {
    file: Arc<dyn File>,
    len: u64,
    position: u64,
    next: Offset,
}

impl SegmentDump {
    /// Reads the next batch and verifies its checksum. After an unreadable header, returns the damage and then ends.
    fn next(&mut self) -> Option<Entry> {
        if self.position >= self.len {
            return None;
        }

        let position = self.position;
        let damage = |what: String| Some(Entry::Damage { position, what });
        let (Ok(from), Ok(limit)) = (u32::try_from(self.position), u32::try_from(self.len)) else {
            self.position = self.len;
            return damage("a segment holds at most 2 GiB".to_owned());
        };

        let header = match HeaderWalk::new(&*self.file, from, limit).next() {
            Ok(Some((_, header))) => header,
            Ok(None) => return None,
            Err(error) => {
                // The length of this batch is unknown, so the next one cannot be found.
                self.position = self.len;
                return damage(match error {
                    WalkError::Io(error) => error.to_string(),
                    WalkError::Damaged { what, .. } => what,
                });
            }
        };

        let size = header.size_in_bytes();
        self.position += u64::try_from(size).unwrap_or(u64::MAX);
        let expected = std::mem::replace(&mut self.next, header.next_offset());
        if header.base_offset < expected {
            return damage(format!(
                "offset {} where {expected} or more was due",
                header.base_offset
            ));
        }

        let mut bytes = vec![0; size];
        if let Err(error) = self.file.read_exact_at(&mut bytes, position) {
            return damage(error.to_string());
        }

        let crc_is_valid =
            records::Batch::parse(&bytes).is_ok_and(|batch| batch.check_crc().is_ok());
        Some(Entry::Batch(BatchEntry { position, header, crc_is_valid }))
    }
}

/// Returns the length of all complete entries. Reports any bytes left over at the end as damage.
fn complete_len(bytes: &[u8], entry_len: usize, entries: &mut Vec<Entry>) -> usize {
    let whole = bytes.len() - bytes.len() % entry_len;
    if whole != bytes.len() {
        entries.push(Entry::Damage {
            position: position(whole),
            what: format!("{} bytes are not a whole entry", bytes.len() - whole),
        });
    }
    whole
}

fn position(at: usize) -> u64 {
    u64::try_from(at).unwrap_or(u64::MAX)
}

/// Lists the entries of an `.index` file, and reports those that do not increase as damage.
fn offsets(base: Offset, bytes: &[u8]) -> Vec<Entry> {
    let mut tail = Vec::new();
    let whole = complete_len(bytes, OFFSET_ENTRY_LEN, &mut tail);
    let mut entries = Vec::new();
    let mut last: Option<index::OffsetEntry> = None;
    let found = index::offset_entries(bytes.get(..whole).unwrap_or_default());

    for (number, entry) in found.into_iter().flatten().enumerate() {
        let increases = last
            .is_none_or(|last| entry.relative > last.relative && entry.position > last.position);
        let offset = base.plus(i64::from(entry.relative));
        entries.push(Entry::Offset { offset, position: entry.position });
        if !increases {
            let position = position(number * OFFSET_ENTRY_LEN);
            entries.push(Entry::Damage { position, what: "the entries go back".to_owned() });
        }
        last = Some(entry);
    }

    entries.append(&mut tail);
    entries
}

/// Lists the entries of a `.timeindex` file, and reports those that do not increase as damage.
fn times(base: Offset, bytes: &[u8]) -> Vec<Entry> {
    let mut tail = Vec::new();
    let whole = complete_len(bytes, TIME_ENTRY_LEN, &mut tail);
    let mut entries = Vec::new();
    let mut last: Option<index::TimeEntry> = None;
    let found = index::time_entries(bytes.get(..whole).unwrap_or_default());

    for (number, entry) in found.into_iter().flatten().enumerate() {
        let increases = last
            .is_none_or(|last| entry.timestamp > last.timestamp && entry.relative >= last.relative);
        let offset = base.plus(i64::from(entry.relative));
        entries.push(Entry::Time { timestamp: entry.timestamp, offset });
        if !increases {
            let position = position(number * TIME_ENTRY_LEN);
            entries.push(Entry::Damage { position, what: "the entries go back".to_owned() });
        }
        last = Some(entry);
    }

    entries.append(&mut tail);
    entries
}

fn aborted(bytes: &[u8]) -> Vec<Entry> {
    match IndexFile::decode(bytes) {
        Ok(file) => {
            file.entries.into_iter().map(|entry| Entry::Aborted(entry.transaction)).collect()
        }
        Err(what) => vec![Entry::Damage { position: 0, what: what.to_owned() }],
    }
}

fn snapshot(bytes: &[u8]) -> Vec<Entry> {
    match Producers::decode(bytes, 0) {
        Ok(producers) => {
            let entry = |producer: ProducerEntry| {
                let batches = producers.batches_of(producer.producer_id).collect();
                Entry::Producer(SnapshotEntry { producer, batches })
            };
            producers.entries().into_iter().map(entry).collect()
        }
        Err(error) => vec![Entry::Damage { position: 0, what: error.to_string() }],
    }
}

/// Lists the entries of a leader epoch file, or one entry of damage if it cannot be decoded.
fn epochs(bytes: &[u8]) -> Vec<Entry> {
    match Epochs::decode(bytes) {
        Some(epochs) => epochs
            .entries()
            .iter()
            .map(|(epoch, start)| Entry::Epoch { epoch: *epoch, start: *start })
            .collect(),
        None => vec![Entry::Damage {
            position: 0,
            what: "not a list of rising epochs and offsets".to_owned(),
        }],
    }
}

/// Lists the lines of a checkpoint file with one offset per partition. Reports an invalid line or a wrong checksum as damage.
fn partitions(bytes: &[u8]) -> Vec<Entry> {
    match checkpoint::decode(bytes) {
        Ok(mut entries) => {
            let what = "its checksum does not match its content".to_owned();
            let is_wrong = checkpoint::take_checksum(&mut entries) == Some(false);
            entries
                .into_iter()
                .map(|((topic, partition), offset)| Entry::Partition { topic, partition, offset })
                .chain(is_wrong.then_some(Entry::Damage { position: 0, what }))
                .collect()
        }
        Err(line) => {
            let before = String::from_utf8_lossy(bytes)
                .split_inclusive('\n')
                .take(line.saturating_sub(1))
                .map(str::len)
                .sum::<usize>();
            let what = format!("line {line} is not what was written");
            vec![Entry::Damage { position: position(before), what }]
        }
    }
}

/// Lists the entries of a journal file, each followed by its records, and the damage between them.
fn journal_entries(disk: &dyn Disk, path: &Path) -> Result<Vec<Entry>, DumpError> {
    let failed = |source| DumpError::Io { path: path.to_owned(), source };
    let file = disk.open(path, OpenMode::Read).map_err(failed)?;
    let described = chain::describe(path, file).map_err(|error| failed(io::Error::other(error)))?;
    let mut entries = Vec::new();
    for (position, described) in described {
        match described {
            chain::JournalItem::Entry(head, records) => {
                entries.push(Entry::Line(format!("{head} position: {position}")));
                entries
                    .extend(records.into_iter().map(|record| Entry::Line(format!("  {record}"))));
            }
            chain::JournalItem::Damage(what) => entries.push(Entry::Damage { position, what }),
        }
    }
    Ok(entries)
}

/// Reports each quarantined range as damage, because that part of the log is damaged.
fn quarantined_ranges(bytes: &[u8]) -> Vec<Entry> {
    let Some(quarantine) = Quarantine::decode(bytes) else {
        return vec![Entry::Damage { position: 0, what: "not what was written".to_owned() }];
    };
    let ranges = quarantine.ranges().iter();
    ranges
        .map(|range| Entry::Damage { position: range.position.into(), what: range.to_string() })
        .collect()
}

/// Verifies a whole file of the key index, and returns a one-line summary. The hashes in it would tell a person nothing.
fn run_of_keys(file: &dyn File) -> Vec<Entry> {
    match Table::read(file).and_then(|table| table.entries(file).map(|_| table.head)) {
        Ok(Head { offsets, entries, .. }) => vec![Entry::Line(format!(
            "{entries} keys of the records from offset {} to before {}",
            offsets.start, offsets.end
        ))],
        Err(error) => vec![Entry::Damage { position: 0, what: error.to_string() }],
    }
}

fn catalogue_lines(bytes: &[u8]) -> Vec<Entry> {
    match Catalogue::decode(bytes) {
        Ok(known) => catalogue::describe(&known).map(Entry::Line).collect(),
        Err(what) => vec![Entry::Damage { position: 0, what: what.to_owned() }],
    }
}

fn lines(bytes: &[u8]) -> Vec<Entry> {
    String::from_utf8_lossy(bytes).lines().map(|line| Entry::Line(line.to_owned())).collect()
}

#[cfg(test)]
mod tests;
