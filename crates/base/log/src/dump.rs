//! Reads the files of a log directory offline and shows what is in them and where they are damaged.
//!
//! [`open`] chooses the format by the file name and returns an iterator of [`TxnIndexEntry`].
//! Damage is an entry with a position. If it is impossible to continue after damage, the iterator
//! ends. This module writes nothing and takes no lock, so a file of a running node may end in the
//! middle of a batch.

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
use crate::epochs::LeaderEpochCache;
use crate::index::{self, OFFSET_ENTRY_LEN, TIME_ENTRY_LEN};
use crate::journal::chain;
use crate::keys::file::{RunHeader, RunTable};
use crate::names;
use crate::names::CATALOGUE;
use crate::producers::{ProducedBatch, ProducerEntry, ProducerStates};
use crate::quarantine::Quarantine;
use crate::transactions::aborted::{AbortedTransaction, TxnIndexFile};
use crate::walk::{HeaderWalk, WalkError};

/// Largest index file, snapshot or checkpoint that is read, in bytes. These files are read as a
/// whole.
const SMALL_FILE_BYTES_MAX: u64 = 256 << 20;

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
pub enum DumpEntry {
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

impl DumpEntry {
    /// Whether this entry reports damage.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            DumpEntry::Damage { .. } => true,
            DumpEntry::Batch(batch) => !batch.crc_is_valid,
            DumpEntry::Offset { .. }
            | DumpEntry::Time { .. }
            | DumpEntry::Aborted(_)
            | DumpEntry::Producer(_)
            | DumpEntry::Epoch { .. }
            | DumpEntry::Partition { .. }
            | DumpEntry::Line(_) => false,
        }
    }
}

impl fmt::Display for DumpEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DumpEntry::Batch(batch) => write!(f, "{batch}"),
            DumpEntry::Offset { offset, position } => {
                write!(f, "offset: {offset} position: {position}")
            }
            DumpEntry::Time { timestamp, offset } => {
                write!(f, "timestamp: {timestamp} offset: {offset}")
            }
            DumpEntry::Aborted(AbortedTransaction {
                producer_id,
                first_offset: first,
                marker_offset: last,
            }) => {
                write!(
                    f,
                    "producerId: {producer_id} firstOffset: {first} marker: {last}"
                )
            }
            DumpEntry::Producer(entry) => write!(f, "{entry}"),
            DumpEntry::Epoch { epoch, start } => write!(f, "epoch: {epoch} startOffset: {start}"),
            DumpEntry::Partition {
                topic,
                partition,
                offset,
            } => {
                write!(f, "topic: {topic} partition: {partition} offset: {offset}")
            }
            DumpEntry::Line(line) => f.write_str(line),
            DumpEntry::Damage { position, what } => {
                write!(f, "DAMAGED at position {position}: {what}")
            }
        }
    }
}

impl fmt::Display for BatchEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BatchEntry {
            position,
            header,
            crc_is_valid,
        } = self;
        let timestamp_type = match header.attributes.timestamp_type() {
            TimestampType::CreateTime => "CreateTime",
            TimestampType::LogAppendTime => "LogAppendTime",
        };
        write!(
            f,
            "baseOffset: {} lastOffset: {} count: {} position: {position} size: {} {timestamp_type}: {} \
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

        let crc_status = if *crc_is_valid { "valid" } else { "DAMAGED" };
        write!(f, " crc: {:08x} {crc_status}", header.crc)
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
pub struct Dump(DumpSource);

#[derive(Debug)]
enum DumpSource {
    Segment(SegmentDump),
    Loaded(std::vec::IntoIter<DumpEntry>),
}

impl Iterator for Dump {
    type Item = DumpEntry;

    fn next(&mut self) -> Option<DumpEntry> {
        match &mut self.0 {
            DumpSource::Segment(segment) => segment.next_entry(),
            DumpSource::Loaded(entries) => entries.next(),
        }
    }
}

/// Opens any file of a log directory to list its entries, like Kafka's `DumpLogSegments`. The file
/// name selects the format. A segment is read batch by batch, and all other files at once.
pub fn open(disk: &dyn Disk, path: &Path) -> Result<Dump, DumpError> {
    let name = path
        .file_name()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default();
    let name = name.strip_suffix(names::DELETED).unwrap_or(&name);
    let to_error = |source| DumpError::Io {
        path: path.to_owned(),
        source,
    };
    // A `.torn` file, which has the bytes that recovery cut off a segment, has the format of a
    // segment.
    if let Some((base_offset, extension)) = names::parse_segment_file(name)
        && (extension == names::LOG || extension.ends_with(names::TORN))
    {
        let file = disk.open(path, OpenMode::Read).map_err(to_error)?;
        let len = file.len().map_err(to_error)?;
        return Ok(Dump(DumpSource::Segment(SegmentDump {
            file,
            len,
            position: 0,
            next_offset: base_offset,
        })));
    }

    let read = || disk.read(path, SMALL_FILE_BYTES_MAX).map_err(to_error);
    let entries = match names::parse_segment_file(name) {
        Some((base_offset, names::INDEX)) => dump_offset_index(base_offset, &read()?),
        Some((base_offset, names::TIME_INDEX)) => dump_time_index(base_offset, &read()?),
        Some((_, names::TXN_INDEX)) => dump_txn_index(&read()?),
        Some((_, names::SNAPSHOT)) => dump_producer_snapshot(&read()?),
        Some(_) | None => match name {
            names::EPOCHS => dump_leader_epochs(&read()?),
            "recovery-point-offset-checkpoint"
            | "log-start-offset-checkpoint"
            | "replication-offset-checkpoint" => dump_offset_checkpoint(&read()?),
            names::PARTITION_METADATA | "meta.properties" => dump_text(&read()?),
            CATALOGUE => dump_catalogue(&read()?),
            names::QUARANTINE => dump_quarantine(&read()?),
            name if name.ends_with(names::KEYS) => {
                dump_key_index(&*disk.open(path, OpenMode::Read).map_err(to_error)?)
            }
            name if name.ends_with(names::JOURNAL) => dump_journal_file(disk, path)?,
            _ => {
                return Err(DumpError::UnknownKind {
                    path: path.to_owned(),
                });
            }
        },
    };
    Ok(Dump(DumpSource::Loaded(entries.into_iter())))
}

#[derive(Debug)]
struct SegmentDump {
    file: Arc<dyn File>,
    len: u64,
    position: u64,
    next_offset: Offset,
}

impl SegmentDump {
    /// Reads the next batch of the segment and verifies its checksum. Returns `None` at the end of
    /// the file. After an unreadable header, returns the damage and then ends.
    fn next_entry(&mut self) -> Option<DumpEntry> {
        if self.position >= self.len {
            return None;
        }

        let position = self.position;
        let damage = |what: String| Some(DumpEntry::Damage { position, what });
        let (Ok(start_position), Ok(end_position)) =
            (u32::try_from(self.position), u32::try_from(self.len))
        else {
            self.position = self.len;
            return damage("a segment holds at most 2 GiB".to_owned());
        };

        let header = match HeaderWalk::new(&*self.file, start_position, end_position).next() {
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
        let expected_offset = std::mem::replace(&mut self.next_offset, header.next_offset());
        if header.base_offset < expected_offset {
            return damage(format!(
                "offset {} where {expected_offset} or more was due",
                header.base_offset
            ));
        }

        let mut bytes = vec![0; size];
        if let Err(error) = self.file.read_exact_at(&mut bytes, position) {
            return damage(error.to_string());
        }

        let crc_is_valid =
            records::Batch::parse(&bytes).is_ok_and(|batch| batch.check_crc().is_ok());
        Some(DumpEntry::Batch(BatchEntry {
            position,
            header,
            crc_is_valid,
        }))
    }
}

/// Returns how many of `bytes` belong to complete index entries of `entry_len` bytes. Adds any
/// bytes left over at the end to `entries` as damage.
fn complete_len(bytes: &[u8], entry_len: usize, entries: &mut Vec<DumpEntry>) -> usize {
    let complete_bytes = bytes.len() - bytes.len() % entry_len;
    if complete_bytes != bytes.len() {
        entries.push(DumpEntry::Damage {
            position: to_position(complete_bytes),
            what: format!(
                "{} bytes are not a whole entry",
                bytes.len() - complete_bytes
            ),
        });
    }
    complete_bytes
}

fn to_position(index: usize) -> u64 {
    u64::try_from(index).unwrap_or(u64::MAX)
}

/// Lists the entries of an `.index` file, and reports those that do not increase as damage.
fn dump_offset_index(base_offset: Offset, bytes: &[u8]) -> Vec<DumpEntry> {
    let mut trailing_damage = Vec::new();
    let complete_bytes = complete_len(bytes, OFFSET_ENTRY_LEN, &mut trailing_damage);
    let mut entries = Vec::new();
    let mut previous: Option<index::OffsetEntry> = None;
    let index_entries = index::offset_entries(bytes.get(..complete_bytes).unwrap_or_default());

    for (entry_index, entry) in index_entries.into_iter().flatten().enumerate() {
        let increases = previous.is_none_or(|previous| {
            entry.relative_offset > previous.relative_offset && entry.position > previous.position
        });
        let offset = base_offset.plus(i64::from(entry.relative_offset));
        entries.push(DumpEntry::Offset {
            offset,
            position: entry.position,
        });
        if !increases {
            let position = to_position(entry_index * OFFSET_ENTRY_LEN);
            entries.push(DumpEntry::Damage {
                position,
                what: "the entries go back".to_owned(),
            });
        }
        previous = Some(entry);
    }

    entries.append(&mut trailing_damage);
    entries
}

/// Lists the entries of a `.timeindex` file, and reports those that do not increase as damage.
fn dump_time_index(base_offset: Offset, bytes: &[u8]) -> Vec<DumpEntry> {
    let mut trailing_damage = Vec::new();
    let complete_bytes = complete_len(bytes, TIME_ENTRY_LEN, &mut trailing_damage);
    let mut entries = Vec::new();
    let mut previous: Option<index::TimeEntry> = None;
    let index_entries = index::time_entries(bytes.get(..complete_bytes).unwrap_or_default());

    for (entry_index, entry) in index_entries.into_iter().flatten().enumerate() {
        let increases = previous.is_none_or(|previous| {
            entry.timestamp > previous.timestamp
                && entry.relative_offset >= previous.relative_offset
        });
        let offset = base_offset.plus(i64::from(entry.relative_offset));
        entries.push(DumpEntry::Time {
            timestamp: entry.timestamp,
            offset,
        });
        if !increases {
            let position = to_position(entry_index * TIME_ENTRY_LEN);
            entries.push(DumpEntry::Damage {
                position,
                what: "the entries go back".to_owned(),
            });
        }
        previous = Some(entry);
    }

    entries.append(&mut trailing_damage);
    entries
}

/// Lists the aborted transactions in a `.txnindex` file, or one entry of damage if it cannot be
/// decoded.
fn dump_txn_index(bytes: &[u8]) -> Vec<DumpEntry> {
    match TxnIndexFile::decode(bytes) {
        Ok(file) => file
            .entries
            .into_iter()
            .map(|entry| DumpEntry::Aborted(entry.transaction))
            .collect(),
        Err(what) => vec![DumpEntry::Damage {
            position: 0,
            what: what.to_owned(),
        }],
    }
}

/// Lists the producers in a `.snapshot` file, or one entry of damage if it cannot be decoded.
fn dump_producer_snapshot(bytes: &[u8]) -> Vec<DumpEntry> {
    // The time only matters for the expiry of producers.
    match ProducerStates::decode(bytes, 0) {
        Ok(producers) => {
            let to_entry = |producer: ProducerEntry| {
                let batches = producers.batches_of(producer.producer_id).collect();
                DumpEntry::Producer(SnapshotEntry { producer, batches })
            };
            producers.entries().into_iter().map(to_entry).collect()
        }
        Err(error) => vec![DumpEntry::Damage {
            position: 0,
            what: error.to_string(),
        }],
    }
}

/// Lists the entries of a leader epoch file, or one entry of damage if it cannot be decoded.
fn dump_leader_epochs(bytes: &[u8]) -> Vec<DumpEntry> {
    match LeaderEpochCache::decode(bytes) {
        Some(epochs) => epochs
            .entries()
            .iter()
            .map(|(epoch, start)| DumpEntry::Epoch {
                epoch: *epoch,
                start: *start,
            })
            .collect(),
        None => vec![DumpEntry::Damage {
            position: 0,
            what: "not a list of rising epochs and offsets".to_owned(),
        }],
    }
}

/// Lists the lines of a checkpoint file with one offset per partition. Reports an invalid line or a
/// wrong checksum as damage.
fn dump_offset_checkpoint(bytes: &[u8]) -> Vec<DumpEntry> {
    match checkpoint::decode(bytes) {
        Ok(mut entries) => {
            let what = "its checksum does not match its content".to_owned();
            let has_wrong_checksum = checkpoint::take_checksum(&mut entries) == Some(false);
            entries
                .into_iter()
                .map(|((topic, partition), offset)| DumpEntry::Partition {
                    topic,
                    partition,
                    offset,
                })
                .chain(has_wrong_checksum.then_some(DumpEntry::Damage { position: 0, what }))
                .collect()
        }
        Err(line_number) => {
            let line_start = String::from_utf8_lossy(bytes)
                .split_inclusive('\n')
                .take(line_number.saturating_sub(1))
                .map(str::len)
                .sum::<usize>();
            let what = format!("line {line_number} is not what was written");
            vec![DumpEntry::Damage {
                position: to_position(line_start),
                what,
            }]
        }
    }
}

/// Lists the entries of a file of the write-ahead journal, each followed by its records, and the
/// damage between them.
fn dump_journal_file(disk: &dyn Disk, path: &Path) -> Result<Vec<DumpEntry>, DumpError> {
    let to_error = |source| DumpError::Io {
        path: path.to_owned(),
        source,
    };
    let file = disk.open(path, OpenMode::Read).map_err(to_error)?;
    let items = chain::describe(path, file).map_err(|error| to_error(io::Error::other(error)))?;
    let mut entries = Vec::new();
    for (position, item) in items {
        match item {
            chain::JournalItem::Entry(header, records) => {
                entries.push(DumpEntry::Line(format!("{header} position: {position}")));
                entries.extend(
                    records
                        .into_iter()
                        .map(|record| DumpEntry::Line(format!("  {record}"))),
                );
            }
            chain::JournalItem::Damage(what) => entries.push(DumpEntry::Damage { position, what }),
        }
    }
    Ok(entries)
}

/// Lists the ranges in a partition's `quarantine` file, which names the damaged records that are no
/// longer served. Each is reported as damage.
fn dump_quarantine(bytes: &[u8]) -> Vec<DumpEntry> {
    let Some(quarantine) = Quarantine::decode(bytes) else {
        return vec![DumpEntry::Damage {
            position: 0,
            what: "not what was written".to_owned(),
        }];
    };
    let ranges = quarantine.ranges().iter();
    ranges
        .map(|range| DumpEntry::Damage {
            position: range.position.into(),
            what: range.to_string(),
        })
        .collect()
}

/// Verifies a whole file of the key index, which maps hashes of record keys to offsets, and returns
/// a one-line summary. The hashes in it would tell a person nothing.
fn dump_key_index(file: &dyn File) -> Vec<DumpEntry> {
    match RunTable::read(file).and_then(|table| table.read_all_entries(file).map(|_| table.header))
    {
        Ok(RunHeader {
            offsets,
            entry_count: entries,
            ..
        }) => vec![DumpEntry::Line(format!(
            "{entries} keys of the records from offset {} to before {}",
            offsets.start, offsets.end
        ))],
        Err(error) => vec![DumpEntry::Damage {
            position: 0,
            what: error.to_string(),
        }],
    }
}

fn dump_catalogue(bytes: &[u8]) -> Vec<DumpEntry> {
    match Catalogue::decode(bytes) {
        Ok(catalogue) => catalogue::describe(&catalogue)
            .map(DumpEntry::Line)
            .collect(),
        Err(what) => vec![DumpEntry::Damage {
            position: 0,
            what: what.to_owned(),
        }],
    }
}

fn dump_text(bytes: &[u8]) -> Vec<DumpEntry> {
    String::from_utf8_lossy(bytes)
        .lines()
        .map(|line| DumpEntry::Line(line.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests;
