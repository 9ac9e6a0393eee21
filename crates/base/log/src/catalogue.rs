//! The catalogue: one file with the state of every partition, so that a start does not have to open
//! them.
//!
//! An entry has the log start, the recovery point, the durable end and the leader epochs. If the
//! log was closed cleanly, it also describes the last segment. If that segment is unchanged, the
//! log is opened as it is. Otherwise it is recovered from its recovery point on.
//!
//! The catalogue also has the number of the first journal entry that is still needed. Everything in
//! earlier entries is covered by the catalogue. A second number can follow: that of the first entry
//! whose checkpoint offsets (log start, recovery point and durable end) are not covered yet.
//! Entries between the two are needed for their records, but their checkpoint offsets are outdated.
//!
//! Checkpoints replace the file as a whole, so a crash leaves either the old or the new version.
//! Changes in between that must not be lost (a higher log start, a truncation) go into the journal
//! first. A damaged file is an error: if it were taken for an empty one, recovery would truncate
//! acknowledged records. A missing one is rebuilt from the partitions. There is no I/O in this
//! module.

use std::collections::BTreeMap;
use std::fmt;

use records::{Cursor, LeaderEpoch, Offset, Timestamp};
use uuid::Uuid;

use crate::epochs::{LeaderEpochCache, StoredEpochs};
use crate::names;

/// Identifies a partition by topic id and partition index.
pub(crate) type TopicIdPartition = (Uuid, i32);

/// "WC" and the version of the format. Version 2 adds [`Catalogue::offsets_replay_start`] and is
/// written only if that differs from `journal_start`.
const MAGIC_V1: u32 = 0x5743_0001;
const MAGIC_V2: u32 = 0x5743_0002;

/// The position after the checksum, where the bytes that it covers begin.
const CRC_COVERAGE_START: usize = 8;

/// Flag: the log was closed cleanly, and a [`CleanClose`] follows.
const FLAG_CLEAN_CLOSE: u8 = 1;
/// Flag: there is a checksum of index files.
const FLAG_INDEX_CHECKSUM: u8 = 2;
/// Flag: there are leader epochs.
const FLAG_EPOCHS: u8 = 4;
/// Flag: the log was closed cleanly, and has an open transaction.
const FLAG_OPEN_TRANSACTION: u8 = 8;
/// Flag: the log has quarantined ranges.
const FLAG_DAMAGED: u8 = 16;

/// The offsets that recovery needs of a log: where it starts, and how far it is durable.
/// `recovery_point <= durable_end`. The pages under docs/format call them *marks*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckpointOffsets {
    /// The first offset in the log.
    pub log_start: Offset,
    /// Everything before this offset was synced in its segment, together with the small files that
    /// describe it.
    pub recovery_point: Offset,
    /// Everything before this offset is durable. The journal may hold records that are not synced
    /// in their segments.
    pub durable_end: Offset,
}

impl CheckpointOffsets {
    /// Takes the higher offset of each field.
    pub fn max_per_field(self, other: CheckpointOffsets) -> CheckpointOffsets {
        CheckpointOffsets {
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
    pub last_base_offset: Offset,
    pub last_segment_size: u32,
    /// The size of all segments in bytes.
    pub total_bytes: u64,
    /// The time from which retention counts the age of the first segment.
    pub retention_timestamp: Option<Timestamp>,
    /// Whether a transaction is open, so that the last stable offset is not the log end.
    pub has_open_transaction: bool,
}

/// The catalogue's entry for a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CatalogueEntry {
    pub offsets: CheckpointOffsets,
    /// `None` while the log is in use, and after a crash.
    pub clean_close: Option<CleanClose>,
    /// The checksum of the index files that were last written and synced while their segment was
    /// active ([`crate::index::catalogue_checksum_of`]). Index files with another checksum may be
    /// torn.
    pub index_checksum: Option<u32>,
    /// The start offset of each leader epoch before `epochs_valid_end`. `None` if an older version
    /// wrote the catalogue and Kafka's file has the epochs.
    pub epochs: Option<StoredEpochs>,
    /// The recovery point when `epochs` was written. The journal may have raised the recovery point
    /// since. Epochs that began in between are not in the list.
    pub epochs_valid_end: Offset,
    /// The log has quarantined ranges, so the file that lists them must exist.
    pub is_damaged: bool,
}

impl CatalogueEntry {
    /// Copies the leader epochs from `old_entry`, the entry of this log before a truncation. Leaves
    /// out the epochs that start at or after the new end. An empty log gets none.
    pub fn inherit_epochs(&mut self, old_entry: &CatalogueEntry) {
        let CheckpointOffsets {
            log_start,
            durable_end: end,
            ..
        } = self.offsets;
        let survives = |(_, start): &(LeaderEpoch, Offset)| *start < end && log_start < end;
        let surviving = |epochs: &StoredEpochs| -> StoredEpochs {
            epochs.iter().copied().take_while(survives).collect()
        };
        self.epochs = old_entry.epochs.as_ref().map(surviving);
        self.epochs_valid_end = old_entry.epochs_valid_end.min(end);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicEntry {
    pub name: String,
    pub partitions: BTreeMap<i32, CatalogueEntry>,
}

/// The state of all partitions in a log directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalogue {
    /// The first journal entry that is still needed.
    pub journal_start: u64,
    /// The first journal entry whose checkpoint offsets are not covered by the catalogue. Never
    /// before `journal_start`.
    pub offsets_replay_start: u64,
    pub topics: BTreeMap<Uuid, TopicEntry>,
}

impl Catalogue {
    pub fn get(&self, (topic_id, partition): TopicIdPartition) -> Option<&CatalogueEntry> {
        self.topics.get(&topic_id)?.partitions.get(&partition)
    }

    pub fn get_mut(
        &mut self,
        (topic_id, partition): TopicIdPartition,
    ) -> Option<&mut CatalogueEntry> {
        self.topics
            .get_mut(&topic_id)?
            .partitions
            .get_mut(&partition)
    }

    /// The entry of a partition. Creates it if it is missing.
    pub fn entry(
        &mut self,
        (topic_id, partition): TopicIdPartition,
        topic: &str,
    ) -> &mut CatalogueEntry {
        let topic_entry = self.topics.entry(topic_id).or_insert_with(|| TopicEntry {
            name: topic.to_owned(),
            partitions: BTreeMap::new(),
        });
        topic_entry.partitions.entry(partition).or_default()
    }

    /// Removes and returns the entry of a partition. A topic is removed with its last partition.
    pub fn remove(&mut self, (topic_id, partition): TopicIdPartition) -> Option<CatalogueEntry> {
        let topic = self.topics.get_mut(&topic_id)?;
        let entry = topic.partitions.remove(&partition);
        if topic.partitions.is_empty() {
            self.topics.remove(&topic_id);
        }
        entry
    }

    /// All partitions, with the names of their topics.
    pub fn iter(&self) -> impl Iterator<Item = (TopicIdPartition, &str, &CatalogueEntry)> {
        self.topics.iter().flat_map(|(topic_id, topic)| {
            let partitions = topic.partitions.iter();
            partitions.map(|(partition, entry)| ((*topic_id, *partition), &*topic.name, entry))
        })
    }

    /// Encodes the catalogue file, which has the state of every partition in the log directory.
    /// Uses format version 2 only if replay has to skip the checkpoint offsets in some journal
    /// entries whose records it still needs.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let is_v2 = self.offsets_replay_start > self.journal_start;
        let magic = if is_v2 { MAGIC_V2 } else { MAGIC_V1 };
        bytes.extend(magic.to_be_bytes());
        // The checksum is filled in at the end.
        bytes.extend([0; 4]);
        bytes.extend(self.journal_start.to_be_bytes());
        if is_v2 {
            bytes.extend(self.offsets_replay_start.to_be_bytes());
        }

        bytes.extend(
            u32::try_from(self.topics.len())
                .unwrap_or(u32::MAX)
                .to_be_bytes(),
        );
        for (topic_id, topic) in &self.topics {
            bytes.extend(topic_id.as_bytes());
            bytes.extend(
                u16::try_from(topic.name.len())
                    .unwrap_or(u16::MAX)
                    .to_be_bytes(),
            );
            bytes.extend(topic.name.as_bytes());
            bytes.extend(
                u32::try_from(topic.partitions.len())
                    .unwrap_or(u32::MAX)
                    .to_be_bytes(),
            );
            for (partition, entry) in &topic.partitions {
                encode_entry(&mut bytes, *partition, entry);
            }
        }

        let crc = records::crc::crc32c(bytes.get(CRC_COVERAGE_START..).unwrap_or_default());
        if let Some(checksum_field) = bytes.get_mut(4..CRC_COVERAGE_START) {
            checksum_field.copy_from_slice(&crc.to_be_bytes());
        }
        bytes
    }

    /// Decodes the catalogue file, which has the state of every partition in the log directory. The
    /// error says what is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<Catalogue, &'static str> {
        let mut cursor = Cursor(bytes);
        let checksummed_bytes = bytes.get(CRC_COVERAGE_START..).unwrap_or_default();
        let magic = cursor.u32();
        if magic != Some(MAGIC_V1) && magic != Some(MAGIC_V2) {
            return Err("it is not a catalogue or has an unsupported version");
        }
        if cursor.u32() != Some(records::crc::crc32c(checksummed_bytes)) {
            return Err("its checksum does not match its content");
        }

        let mut catalogue = Catalogue::default();
        let version = if magic == Some(MAGIC_V2) {
            FormatVersion::V2
        } else {
            FormatVersion::V1
        };
        decode_body(&mut cursor, &mut catalogue, version)
            .filter(|()| cursor.0.is_empty())
            .ok_or("its length is wrong")?;
        Ok(catalogue)
    }
}

/// Appends a partition's catalogue entry to `bytes`: flags, checkpoint offsets, and the optional
/// parts that the flags announce.
fn encode_entry(bytes: &mut Vec<u8>, partition: i32, entry: &CatalogueEntry) {
    let CheckpointOffsets {
        log_start,
        recovery_point,
        durable_end,
    } = entry.offsets;
    bytes.extend(partition.to_be_bytes());
    let clean_close_flag = if entry.clean_close.is_some() {
        FLAG_CLEAN_CLOSE
    } else {
        0
    };
    let index_flag = if entry.index_checksum.is_some() {
        FLAG_INDEX_CHECKSUM
    } else {
        0
    };
    let epochs_flag = if entry.epochs.is_some() {
        FLAG_EPOCHS
    } else {
        0
    };
    let has_open_transaction = entry
        .clean_close
        .is_some_and(|clean_close| clean_close.has_open_transaction);
    let damaged_flag = if entry.is_damaged { FLAG_DAMAGED } else { 0 };
    let transaction_flag = if has_open_transaction {
        FLAG_OPEN_TRANSACTION
    } else {
        0
    };
    bytes.push(clean_close_flag | index_flag | epochs_flag | damaged_flag | transaction_flag);

    // Recovery trusts the list of epochs up to the stored recovery point, so that must not be
    // beyond what the list covers.
    let recovery_point = recovery_point.min(entry.epochs_valid_end.max(log_start));
    for offset in [log_start, recovery_point, durable_end] {
        bytes.extend(offset.0.to_be_bytes());
    }

    if let Some(CleanClose {
        last_base_offset,
        last_segment_size,
        total_bytes,
        retention_timestamp,
        ..
    }) = entry.clean_close
    {
        bytes.extend(last_base_offset.0.to_be_bytes());
        bytes.extend(last_segment_size.to_be_bytes());
        bytes.extend(total_bytes.to_be_bytes());
        bytes.extend(
            retention_timestamp
                .unwrap_or(Timestamp::NONE)
                .0
                .to_be_bytes(),
        );
    }

    if let Some(checksum) = entry.index_checksum {
        bytes.extend(checksum.to_be_bytes());
    }

    if let Some(epochs) = &entry.epochs {
        encode_epochs(bytes, epochs);
    }
}

pub(crate) fn encode_epochs(bytes: &mut Vec<u8>, epochs: &StoredEpochs) {
    let count = u32::try_from(epochs.len()).unwrap_or(u32::MAX);
    bytes.extend(count.to_be_bytes());
    for (epoch, start_offset) in &**epochs {
        bytes.extend(epoch.0.to_be_bytes());
        bytes.extend(start_offset.0.to_be_bytes());
    }
}

fn decode_topic_name(cursor: &mut Cursor<'_>) -> Option<String> {
    let len = cursor.u16()?;
    String::from_utf8(cursor.take(usize::from(len))?.to_vec()).ok()
}

/// The version of the catalogue's file format.
#[derive(Clone, Copy)]
enum FormatVersion {
    V1,
    /// Adds [`Catalogue::offsets_replay_start`].
    V2,
}

/// Decodes the part of the catalogue file after its checksum: the journal entries at which replay
/// starts, and every topic with its partitions. Returns `None` if the bytes end early or are
/// invalid.
fn decode_body(
    cursor: &mut Cursor<'_>,
    catalogue: &mut Catalogue,
    version: FormatVersion,
) -> Option<()> {
    catalogue.journal_start = cursor.u64()?;
    catalogue.offsets_replay_start = match version {
        FormatVersion::V1 => catalogue.journal_start,
        // Version 2 is written only if the two differ.
        FormatVersion::V2 => cursor
            .u64()
            .filter(|sequence| *sequence > catalogue.journal_start)?,
    };

    for _ in 0..cursor.u32()? {
        let topic_id = Uuid::from_bytes(cursor.array()?);
        let mut topic = TopicEntry {
            name: decode_topic_name(cursor)?,
            partitions: BTreeMap::new(),
        };
        for _ in 0..cursor.u32()? {
            let partition = cursor.i32()?;
            topic.partitions.insert(partition, decode_entry(cursor)?);
        }
        catalogue.topics.insert(topic_id, topic);
    }
    Some(())
}

/// Decodes the stored state of one partition: flags, checkpoint offsets, and the optional parts
/// that the flags announce. Returns `None` if the bytes end early or are invalid.
fn decode_entry(cursor: &mut Cursor<'_>) -> Option<CatalogueEntry> {
    let [flags] = cursor.array()?;
    let log_start = cursor.i64().map(Offset)?;
    let recovery_point = cursor.i64().map(Offset)?;
    let durable_end = cursor.i64().map(Offset)?;
    let clean_close = if flags & FLAG_CLEAN_CLOSE == 0 {
        None
    } else {
        Some(CleanClose {
            last_base_offset: cursor.i64().map(Offset)?,
            last_segment_size: cursor.u32()?,
            total_bytes: cursor.u64()?,
            retention_timestamp: cursor.i64().map(Timestamp).filter(|time| time.is_some()),
            has_open_transaction: flags & FLAG_OPEN_TRANSACTION != 0,
        })
    };

    let index_checksum = if flags & FLAG_INDEX_CHECKSUM == 0 {
        None
    } else {
        Some(cursor.u32()?)
    };
    let epochs = if flags & FLAG_EPOCHS == 0 {
        None
    } else {
        Some(decode_epochs(cursor)?)
    };
    let offsets = CheckpointOffsets {
        log_start,
        recovery_point,
        durable_end,
    };
    let is_damaged = flags & FLAG_DAMAGED != 0;
    Some(CatalogueEntry {
        offsets,
        clean_close,
        index_checksum,
        epochs,
        epochs_valid_end: recovery_point,
        is_damaged,
    })
}

/// Decodes a list of leader epochs with their start offsets. Returns `None` if the bytes end early,
/// or if epochs or offsets do not increase.
pub(crate) fn decode_epochs(cursor: &mut Cursor<'_>) -> Option<StoredEpochs> {
    let mut entries = Vec::new();
    for _ in 0..cursor.u32()? {
        let epoch = cursor.i32()?;
        entries.push((LeaderEpoch(epoch), cursor.i64().map(Offset)?));
    }
    LeaderEpochCache::from_stored(&entries).map(|_| entries.into())
}

impl fmt::Display for CatalogueEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CheckpointOffsets {
            log_start,
            recovery_point,
            durable_end,
        } = self.offsets;
        write!(
            f,
            "logStart: {log_start} recoveryPoint: {recovery_point} durableEnd: {durable_end}"
        )?;
        match &self.clean_close {
            None => f.write_str(" in use"),
            Some(CleanClose {
                last_base_offset,
                last_segment_size,
                total_bytes,
                has_open_transaction,
                ..
            }) => {
                write!(
                    f,
                    " at rest, segment: {last_base_offset} size: {last_segment_size} of {total_bytes}"
                )?;
                f.write_str(if *has_open_transaction {
                    " open transaction"
                } else {
                    ""
                })
            }
        }?;
        for (index, (epoch, start)) in self
            .epochs
            .iter()
            .flat_map(|epochs| epochs.iter())
            .enumerate()
        {
            write!(
                f,
                "{} {epoch}@{start}",
                if index == 0 { " epochs:" } else { "" }
            )?;
        }
        Ok(())
    }
}

/// Formats the catalogue as human-readable lines.
pub(crate) fn describe(catalogue: &Catalogue) -> impl Iterator<Item = String> {
    let heading = format!("journal: from entry {} on", catalogue.journal_start);
    let partition_lines = catalogue.iter().map(|((id, partition), topic, entry)| {
        format!(
            "topic: {topic} partition: {partition} topicId: {} {entry}",
            names::format_id(id)
        )
    });
    std::iter::once(heading).chain(partition_lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(
        marks: CheckpointOffsets,
        rest: Option<CleanClose>,
        index: Option<u32>,
        epochs: &[(i32, i64)],
    ) -> CatalogueEntry {
        let epochs = epochs
            .iter()
            .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)));
        let epochs_to = marks.recovery_point;
        CatalogueEntry {
            offsets: marks,
            clean_close: rest,
            index_checksum: index,
            epochs: Some(epochs.collect()),
            epochs_valid_end: epochs_to,
            is_damaged: rest.is_none(),
        }
    }

    fn sample() -> Catalogue {
        let marks = |log_start, recovery_point, durable_end| CheckpointOffsets {
            log_start: Offset(log_start),
            recovery_point: Offset(recovery_point),
            durable_end: Offset(durable_end),
        };
        let mut catalogue = Catalogue {
            journal_start: 77,
            offsets_replay_start: 77,
            ..Catalogue::default()
        };
        let a = Uuid::from_u128(1);
        let b = Uuid::from_u128(2);
        *catalogue.entry((a, 0), "größe") =
            listed(marks(1, 5, 9), None, Some(6), &[(3, 1), (5, 2)]);

        let rest = CleanClose {
            last_base_offset: Offset(3),
            last_segment_size: 88,
            total_bytes: 1 << 40,
            retention_timestamp: None,
            has_open_transaction: false,
        };

        *catalogue.entry((a, 7), "größe") = CatalogueEntry {
            epochs: None,
            ..listed(marks(0, 4, 4), Some(rest), None, &[])
        };
        let rest = CleanClose {
            retention_timestamp: Some(Timestamp(12)),
            has_open_transaction: true,
            ..rest
        };
        *catalogue.entry((b, -1), "") = listed(marks(0, 0, 0), Some(rest), Some(0), &[]);
        catalogue
    }

    #[test]
    fn the_file_round_trips_and_any_damage_is_detected() {
        let file = sample().encode();
        assert_eq!(Catalogue::decode(&file), Ok(sample()));
        assert_eq!(
            Catalogue::decode(&Catalogue::default().encode()),
            Ok(Catalogue::default())
        );

        let behind = Catalogue {
            offsets_replay_start: 79,
            ..sample()
        };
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
            *entry = listed(entry.offsets, None, None, &epochs);
            assert!(
                Catalogue::decode(&catalogue.encode()).is_err(),
                "{epochs:?}"
            );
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
