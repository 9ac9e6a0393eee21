//! The catalogue: one file with the state of every partition, so that a start does not have to open
//! them.
//!
//! An entry has the log start, the recovery point, the durable end and the leader epochs. If the
//! log was closed cleanly, it also describes the last segment. If that segment is unchanged, the
//! log is opened as it is. Otherwise it is recovered from its recovery point on.
//!
//! The catalogue also has the number of the first journal entry that is still needed. Everything in
//! earlier entries is covered by the catalogue. A second number can follow: that of the first entry
//! whose marks (log start, recovery point and durable end) are not covered yet. Entries between the
//! two are needed for their records, but their marks are outdated.
//!
//! Checkpoints replace the file as a whole, so a crash leaves either the old or the new version.
//! Changes in between that must not be lost (a higher log start, a truncation) go into the journal
//! first. A damaged file is an error: if it were taken for an empty one, recovery would truncate
//! acknowledged records. A missing one is rebuilt from the partitions. There is no I/O in this module.

use std::collections::BTreeMap;
use std::fmt;

use records::{Cursor, LeaderEpoch, Offset, Timestamp};
use uuid::Uuid;

use crate::epochs::{Epochs, ListedEpochs};
use crate::names;

/// Identifies a partition by topic id and partition number.
pub(crate) type Key = (Uuid, i32);

/// "WC" and the version of the format. Version 2 adds [`Catalogue::marks_from`] and is written only
/// if that differs from `journal_start`.
const MAGIC: u32 = 0x5743_0001;
const MAGIC_WITH_MARKS_FROM: u32 = 0x5743_0002;

/// The position after the checksum, where the bytes that it covers begin.
const COVERED_FROM: usize = 8;

/// Flag: the log was closed cleanly, and a [`CleanClose`] follows.
const RESTS: u8 = 1;
/// Flag: there is a checksum of index files.
const INDEXED: u8 = 2;
/// Flag: there are leader epochs.
const EPOCHS: u8 = 4;
/// Flag: the log was closed cleanly, and has an open transaction.
const OPEN_TRANSACTION: u8 = 8;
/// Flag: the log has quarantined ranges.
const DAMAGED: u8 = 16;

/// A log's *marks*: its start offset, and how far it is durable. `recovery_point <= durable_end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The first offset in the log.
    pub log_start: Offset,
    /// Everything before this offset was synced in its segment, together with the small files that
    /// describe it.
    pub recovery_point: Offset,
    /// Everything before this offset is durable. The journal may hold records that are not synced
    /// in their segments.
    pub durable_end: Offset,
}

impl Marks {
    /// Combines two sets of marks, taking the higher offset of each field.
    pub fn highest(self, other: Marks) -> Marks {
        Marks {
            log_start: self.log_start.max(other.log_start),
            recovery_point: self.recovery_point.max(other.recovery_point),
            durable_end: self.durable_end.max(other.durable_end),
        }
    }
}

/// The state of a log that was closed cleanly. Its log end is its recovery point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CleanClose {
    /// Base offset and size of the last segment.
    pub last_base: Offset,
    pub last_size: u32,
    /// The size of all segments in bytes.
    pub bytes: u64,
    /// The time from which the age of the first segment counts.
    pub oldest: Option<Timestamp>,
    /// Whether a transaction is open, so that the last stable offset is not the log end.
    pub has_open_transaction: bool,
}

/// The catalogue's entry for a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CatalogueEntry {
    pub marks: Marks,
    /// `None` while the log is in use, and after a crash.
    pub rest: Option<CleanClose>,
    /// The checksum of the index files that were last written and synced while their segment was
    /// active ([`crate::index::checksum`]). Index files with another checksum may be torn.
    pub index: Option<u32>,
    /// The start offset of each leader epoch before `epochs_to`. `None` if an older version wrote
    /// the catalogue and Kafka's file has the epochs.
    pub epochs: Option<ListedEpochs>,
    /// The recovery point when `epochs` was written. The journal may have raised the recovery point
    /// since. Epochs that began in between are not in the list.
    pub epochs_to: Offset,
    /// The log has quarantined ranges, so the file that lists them must exist.
    pub is_damaged: bool,
}

impl CatalogueEntry {
    /// Copies the leader epochs from `before`, the entry of this log before a truncation. Leaves out the epochs that start at or after
    /// the new end. An empty log gets none.
    pub fn keep_epochs(&mut self, before: &CatalogueEntry) {
        let Marks { log_start, durable_end: end, .. } = self.marks;
        let survives = |(_, start): &(LeaderEpoch, Offset)| *start < end && log_start < end;
        let surviving = |epochs: &ListedEpochs| -> ListedEpochs {
            epochs.iter().copied().take_while(survives).collect()
        };
        self.epochs = before.epochs.as_ref().map(surviving);
        self.epochs_to = before.epochs_to.min(end);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topic {
    pub name: String,
    pub partitions: BTreeMap<i32, CatalogueEntry>,
}

/// The state of all partitions in a log directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalogue {
    /// The first journal entry that is still needed.
    pub journal_start: u64,
    /// The first journal entry whose marks are not covered by the catalogue. Never before
    /// `journal_start`.
    pub marks_from: u64,
    pub topics: BTreeMap<Uuid, Topic>,
}

impl Catalogue {
    pub fn get(&self, key: Key) -> Option<&CatalogueEntry> {
        self.topics.get(&key.0)?.partitions.get(&key.1)
    }

    pub fn get_mut(&mut self, key: Key) -> Option<&mut CatalogueEntry> {
        self.topics.get_mut(&key.0)?.partitions.get_mut(&key.1)
    }

    /// The entry of a partition. Creates it if it is missing.
    pub fn entry(&mut self, key: Key, topic: &str) -> &mut CatalogueEntry {
        let entry = self
            .topics
            .entry(key.0)
            .or_insert_with(|| Topic { name: topic.to_owned(), partitions: BTreeMap::new() });
        entry.partitions.entry(key.1).or_default()
    }

    pub fn remove(&mut self, key: Key) -> Option<CatalogueEntry> {
        let topic = self.topics.get_mut(&key.0)?;
        let listed = topic.partitions.remove(&key.1);
        if topic.partitions.is_empty() {
            self.topics.remove(&key.0);
        }
        listed
    }

    /// All partitions, with the names of their topics.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &str, &CatalogueEntry)> {
        self.topics.iter().flat_map(|(id, topic)| {
            let all = topic.partitions.iter();
            all.map(|(number, listed)| ((*id, *number), &*topic.name, listed))
        })
    }

    /// Encodes the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let has_marks_from = self.marks_from > self.journal_start;
        let magic = if has_marks_from { MAGIC_WITH_MARKS_FROM } else { MAGIC };
        bytes.extend(magic.to_be_bytes());
        bytes.extend([0; 4]);
        bytes.extend(self.journal_start.to_be_bytes());
        if has_marks_from {
            bytes.extend(self.marks_from.to_be_bytes());
        }

        bytes.extend(u32::try_from(self.topics.len()).unwrap_or(u32::MAX).to_be_bytes());
        for (id, topic) in &self.topics {
            bytes.extend(id.as_bytes());
            bytes.extend(u16::try_from(topic.name.len()).unwrap_or(u16::MAX).to_be_bytes());
            bytes.extend(topic.name.as_bytes());
            bytes.extend(u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).to_be_bytes());
            for (number, listed) in &topic.partitions {
                put(&mut bytes, *number, listed);
            }
        }

        let crc = records::crc::crc32c(bytes.get(COVERED_FROM..).unwrap_or_default());
        if let Some(checksum_field) = bytes.get_mut(4..COVERED_FROM) {
            checksum_field.copy_from_slice(&crc.to_be_bytes());
        }
        bytes
    }

    /// Decodes the file, or says what is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<Catalogue, &'static str> {
        let mut from = Cursor(bytes);
        let covered = bytes.get(COVERED_FROM..).unwrap_or_default();
        let magic = from.u32();
        if magic != Some(MAGIC) && magic != Some(MAGIC_WITH_MARKS_FROM) {
            return Err("it is not a catalogue or has an unsupported version");
        }
        if from.u32() != Some(records::crc::crc32c(covered)) {
            return Err("its checksum does not match its content");
        }

        let mut catalogue = Catalogue::default();
        let has_marks_from = magic == Some(MAGIC_WITH_MARKS_FROM);
        fill(&mut from, &mut catalogue, has_marks_from)
            .filter(|()| from.0.is_empty())
            .ok_or("its length is wrong")?;
        Ok(catalogue)
    }
}

/// Appends the encoded entry of partition `number` to `bytes`: flags, marks, and the optional parts that the flags announce.
fn put(bytes: &mut Vec<u8>, number: i32, listed: &CatalogueEntry) {
    let Marks { log_start, recovery_point, durable_end } = listed.marks;
    bytes.extend(number.to_be_bytes());
    let rests = if listed.rest.is_some() { RESTS } else { 0 };
    let indexed = if listed.index.is_some() { INDEXED } else { 0 };
    let epochs = if listed.epochs.is_some() { EPOCHS } else { 0 };
    let is_open = listed.rest.is_some_and(|rest| rest.has_open_transaction);
    let damaged = if listed.is_damaged { DAMAGED } else { 0 };
    bytes.push(rests | indexed | epochs | damaged | if is_open { OPEN_TRANSACTION } else { 0 });

    // A reader trusts the list of epochs up to the recovery point.
    let recovery_point = recovery_point.min(listed.epochs_to.max(log_start));
    for offset in [log_start, recovery_point, durable_end] {
        bytes.extend(offset.0.to_be_bytes());
    }

    if let Some(CleanClose { last_base, last_size, bytes: total_bytes, oldest, .. }) = listed.rest {
        bytes.extend(last_base.0.to_be_bytes());
        bytes.extend(last_size.to_be_bytes());
        bytes.extend(total_bytes.to_be_bytes());
        bytes.extend(oldest.unwrap_or(Timestamp::NONE).0.to_be_bytes());
    }

    if let Some(checksum) = listed.index {
        bytes.extend(checksum.to_be_bytes());
    }

    if let Some(epochs) = &listed.epochs {
        bytes.extend(u32::try_from(epochs.len()).unwrap_or(u32::MAX).to_be_bytes());
        for (epoch, start) in &**epochs {
            bytes.extend(epoch.0.to_be_bytes());
            bytes.extend(start.0.to_be_bytes());
        }
    }
}

fn take_name(from: &mut Cursor<'_>) -> Option<String> {
    let len = from.u16()?;
    String::from_utf8(from.take(usize::from(len))?.to_vec()).ok()
}

/// Decodes everything after the checksum into `catalogue`. Returns `None` if the bytes end early or are invalid.
fn fill(from: &mut Cursor<'_>, catalogue: &mut Catalogue, has_marks_from: bool) -> Option<()> {
    catalogue.journal_start = from.u64()?;
    catalogue.marks_from = if has_marks_from {
        from.u64().filter(|entry| *entry > catalogue.journal_start)?
    } else {
        catalogue.journal_start
    };

    for _ in 0..from.u32()? {
        let id = Uuid::from_bytes(from.array()?);
        let mut topic = Topic { name: take_name(from)?, partitions: BTreeMap::new() };
        for _ in 0..from.u32()? {
            let number = from.i32()?;
            topic.partitions.insert(number, take_listed(from)?);
        }
        catalogue.topics.insert(id, topic);
    }
    Some(())
}

/// Decodes the entry of one partition, after its number. Returns `None` if the bytes end early or are invalid.
fn take_listed(from: &mut Cursor<'_>) -> Option<CatalogueEntry> {
    let [flags] = from.array()?;
    let log_start = from.i64().map(Offset)?;
    let recovery_point = from.i64().map(Offset)?;
    let durable_end = from.i64().map(Offset)?;
    let rest = if flags & RESTS == 0 {
        None
    } else {
        Some(CleanClose {
            last_base: from.i64().map(Offset)?,
            last_size: from.u32()?,
            bytes: from.u64()?,
            oldest: from.i64().map(Timestamp).filter(|time| time.is_some()),
            has_open_transaction: flags & OPEN_TRANSACTION != 0,
        })
    };

    let index = if flags & INDEXED == 0 { None } else { Some(from.u32()?) };
    let epochs = if flags & EPOCHS == 0 { None } else { Some(take_epochs(from)?) };
    let marks = Marks { log_start, recovery_point, durable_end };
    let is_damaged = flags & DAMAGED != 0;
    Some(CatalogueEntry { marks, rest, index, epochs, epochs_to: recovery_point, is_damaged })
}

fn take_epochs(from: &mut Cursor<'_>) -> Option<ListedEpochs> {
    let mut entries = Vec::new();
    for _ in 0..from.u32()? {
        let epoch = from.i32()?;
        entries.push((LeaderEpoch(epoch), from.i64().map(Offset)?));
    }
    Epochs::of_list(&entries).map(|_| entries.into())
}

impl fmt::Display for CatalogueEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Marks { log_start, recovery_point, durable_end } = self.marks;
        write!(
            f,
            "logStart: {log_start} recoveryPoint: {recovery_point} durableEnd: {durable_end}"
        )?;
        match &self.rest {
            None => f.write_str(" in use"),
            Some(CleanClose { last_base, last_size, bytes, has_open_transaction, .. }) => {
                write!(f, " at rest, segment: {last_base} size: {last_size} of {bytes}")?;
                f.write_str(if *has_open_transaction { " open transaction" } else { "" })
            }
        }?;
        for (nth, (epoch, start)) in self.epochs.iter().flat_map(|all| all.iter()).enumerate() {
            write!(f, "{} {epoch}@{start}", if nth == 0 { " epochs:" } else { "" })?;
        }
        Ok(())
    }
}

/// Formats the catalogue as human-readable lines.
pub(crate) fn describe(catalogue: &Catalogue) -> impl Iterator<Item = String> {
    let first = format!("journal: from entry {} on", catalogue.journal_start);
    let listed = catalogue.iter().map(|((id, partition), topic, listed)| {
        format!("topic: {topic} partition: {partition} topicId: {} {listed}", names::id_text(id))
    });
    std::iter::once(first).chain(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(
        marks: Marks,
        rest: Option<CleanClose>,
        index: Option<u32>,
        epochs: &[(i32, i64)],
    ) -> CatalogueEntry {
        let epochs = epochs.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)));
        let epochs_to = marks.recovery_point;
        CatalogueEntry {
            marks,
            rest,
            index,
            epochs: Some(epochs.collect()),
            epochs_to,
            is_damaged: rest.is_none(),
        }
    }

    fn sample() -> Catalogue {
        let marks = |log_start, recovery_point, durable_end| Marks {
            log_start: Offset(log_start),
            recovery_point: Offset(recovery_point),
            durable_end: Offset(durable_end),
        };
        let mut catalogue = Catalogue { journal_start: 77, marks_from: 77, ..Catalogue::default() };
        let a = Uuid::from_u128(1);
        let b = Uuid::from_u128(2);
        *catalogue.entry((a, 0), "größe") =
            listed(marks(1, 5, 9), None, Some(6), &[(3, 1), (5, 2)]);

        let rest = CleanClose {
            last_base: Offset(3),
            last_size: 88,
            bytes: 1 << 40,
            oldest: None,
            has_open_transaction: false,
        };

        *catalogue.entry((a, 7), "größe") =
            CatalogueEntry { epochs: None, ..listed(marks(0, 4, 4), Some(rest), None, &[]) };
        let rest = CleanClose { oldest: Some(Timestamp(12)), has_open_transaction: true, ..rest };
        *catalogue.entry((b, -1), "") = listed(marks(0, 0, 0), Some(rest), Some(0), &[]);
        catalogue
    }

    #[test]
    fn the_file_round_trips_and_any_damage_is_detected() {
        let file = sample().encode();
        assert_eq!(Catalogue::decode(&file), Ok(sample()));
        assert_eq!(Catalogue::decode(&Catalogue::default().encode()), Ok(Catalogue::default()));

        let behind = Catalogue { marks_from: 79, ..sample() };
        assert_eq!(Catalogue::decode(&behind.encode()), Ok(behind));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Catalogue::decode(&flipped).is_err(), "bit {bit}");
        }

        for len in 0..file.len() {
            assert!(Catalogue::decode(&file[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn epochs_that_do_not_increase_are_refused() {
        let mut catalogue = sample();
        for epochs in [[(3, 1), (3, 2)], [(3, 1), (4, 1)], [(3, 1), (2, 2)]] {
            let entry = catalogue.entry((Uuid::from_u128(1), 0), "größe");
            *entry = listed(entry.marks, None, None, &epochs);
            assert!(Catalogue::decode(&catalogue.encode()).is_err(), "{epochs:?}");
        }
    }

    #[test]
    fn a_topic_is_removed_with_its_last_partition() {
        let mut catalogue = sample();
        let b = Uuid::from_u128(2);
        assert!(catalogue.remove((b, -1)).is_some());
        assert!(catalogue.remove((b, -1)).is_none());
        assert!(!catalogue.topics.contains_key(&b));
        assert_eq!(catalogue.iter().count(), 2);
    }
}
