//! The format of a journal entry (docs/format/journal.md), which is what one commit writes.
//!
//! An entry is a header followed by records, all big-endian. The checksum covers everything after
//! it, so an entry is either whole or does not count. This module does no I/O.

use std::fmt;

use records::{Cursor, Offset};
use uuid::Uuid;

use crate::catalogue::CheckpointOffsets;
use crate::names;

/// "WJ" and the format version.
const MAGIC: u32 = 0x574a_0001;

/// Size of the header.
pub(super) const HEADER_LEN: usize = 48;

/// Entries begin at multiples of this, so that a commit never writes to a page that an earlier
/// entry needs.
pub(super) const ALIGNMENT: u64 = 4096;

/// The largest entry, without the padding of its last page.
pub(super) const ENTRY_BYTES_MAX: usize = 32 << 20;

/// Positions of the checksum and of the bytes that it covers.
const CRC_POSITION: usize = 4;
const CRC_COVERAGE_START: usize = 8;

const KIND_DEFINE: u8 = 1;
const KIND_WRITE: u8 = 2;
const KIND_FORGET: u8 = 3;
const KIND_MARKS: u8 = 4;

/// Size of a write record without its batches.
pub(super) const WRITE_RECORD_HEADER_LEN: usize = 1 + 4 + 8 + 4 + 4;

/// The header of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryHeader {
    /// Number of the entry. The entries of a log directory are numbered without gaps.
    pub sequence: u64,
    /// A random number of the process that wrote the entry (*life* in the format's description).
    /// Clients do not know it, so their records cannot imitate an entry.
    pub process_nonce: u64,
    /// Size of the entry with this header, without the padding of its last page.
    pub len: u32,
    /// How many of the entries right before this one were not known to be durable when it was
    /// written (*behind* in the format's description). All earlier ones were.
    pub in_flight_before: u32,
    /// `directory.id` of the log directory that the entry belongs to.
    pub directory_id: Uuid,
}

/// A record of the journal. Each is about one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JournalRecord<'a> {
    /// From here on in this file, `log_id` stands for this partition.
    Define {
        log_id: u32,
        topic_id: Uuid,
        partition: i32,
        topic: &'a str,
    },
    /// Batches at a position of a segment.
    Write {
        log_id: u32,
        base_offset: Offset,
        position: u32,
        batches: &'a [u8],
    },
    /// Earlier records about the partition's segments with lower base offsets must not be replayed.
    /// These segments are gone, or they were synced and may hold something else from now on.
    Forget {
        topic_id: Uuid,
        partition: i32,
        below: Offset,
    },
    /// The partition's checkpoint offsets: where it begins and how far it is durable.
    Marks {
        log_id: u32,
        offsets: CheckpointOffsets,
    },
}

impl JournalRecord<'_> {
    /// Appends the encoded record to the body of a journal entry: its kind, and then its fields in
    /// big-endian order. `log_id` is the short id that a `Define` record gives to a partition.
    pub fn encode_into(&self, body: &mut Vec<u8>) {
        match *self {
            JournalRecord::Define {
                log_id,
                topic_id,
                partition,
                topic,
            } => {
                body.push(KIND_DEFINE);
                body.extend(log_id.to_be_bytes());
                body.extend(topic_id.as_bytes());
                body.extend(partition.to_be_bytes());
                body.extend(u16::try_from(topic.len()).unwrap_or(u16::MAX).to_be_bytes());
                body.extend(topic.as_bytes());
            }
            JournalRecord::Write {
                log_id,
                base_offset,
                position,
                batches,
            } => {
                encode_write_header(body, log_id, base_offset, position, batches.len());
                body.extend(batches);
            }
            JournalRecord::Forget {
                topic_id,
                partition,
                below,
            } => {
                body.push(KIND_FORGET);
                body.extend(topic_id.as_bytes());
                body.extend(partition.to_be_bytes());
                body.extend(below.0.to_be_bytes());
            }
            JournalRecord::Marks { log_id, offsets } => {
                body.push(KIND_MARKS);
                body.extend(log_id.to_be_bytes());
                for offset in [
                    offsets.log_start,
                    offsets.recovery_point,
                    offsets.durable_end,
                ] {
                    body.extend(offset.0.to_be_bytes());
                }
            }
        }
    }
}

/// Appends to a journal entry's `body` the beginning of a write record, which says where batches
/// belong: in which partition (`log_id`), segment and position. `len` bytes of batches must follow.
pub(super) fn encode_write_header(
    body: &mut Vec<u8>,
    log_id: u32,
    base_offset: Offset,
    position: u32,
    len: usize,
) {
    body.push(KIND_WRITE);
    body.extend(log_id.to_be_bytes());
    body.extend(base_offset.0.to_be_bytes());
    body.extend(position.to_be_bytes());
    body.extend(u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
}

impl fmt::Display for JournalRecord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JournalRecord::Define {
                log_id,
                topic_id,
                partition,
                topic,
            } => write!(
                f,
                "define log: {log_id} topic: {topic} partition: {partition} topicId: {}",
                names::format_id(*topic_id)
            ),
            JournalRecord::Write {
                log_id,
                base_offset,
                position,
                batches,
            } => write!(
                f,
                "write log: {log_id} segment: {base_offset} position: {position} size: {}",
                batches.len()
            ),
            JournalRecord::Forget {
                topic_id,
                partition,
                below,
            } => write!(
                f,
                "forget topicId: {} partition: {partition} below: {below}",
                names::format_id(*topic_id)
            ),
            JournalRecord::Marks {
                log_id,
                offsets:
                    CheckpointOffsets {
                        log_start,
                        recovery_point,
                        durable_end,
                    },
            } => {
                write!(
                    f,
                    "marks log: {log_id} logStart: {log_start} recoveryPoint: {recovery_point} \
                 durableEnd: {durable_end}"
                )
            }
        }
    }
}

impl fmt::Display for EntryHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EntryHeader {
            sequence,
            process_nonce,
            len,
            ..
        } = self;
        write!(
            f,
            "entry: {sequence} size: {len} life: {process_nonce:016x}"
        )
    }
}

impl EntryHeader {
    /// Encodes the header of a journal entry. Its checksum also covers the entry's body, which
    /// consists of the slices in `body`.
    pub fn encode(&self, body: &[&[u8]]) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        let mut position = 0;
        let mut put = |part: &[u8]| {
            if let Some(field) = bytes.get_mut(position..position + part.len()) {
                field.copy_from_slice(part);
            }
            position += part.len();
        };

        put(&MAGIC.to_be_bytes());
        // The checksum is filled in below.
        put(&[0; 4]);
        put(&self.sequence.to_be_bytes());
        put(&self.process_nonce.to_be_bytes());
        put(&self.len.to_be_bytes());
        put(&self.in_flight_before.to_be_bytes());
        put(self.directory_id.as_bytes());

        let checksummed_bytes = bytes.get(CRC_COVERAGE_START..).unwrap_or_default();
        let parts: Vec<&[u8]> = std::iter::once(checksummed_bytes)
            .chain(body.iter().copied())
            .collect();
        let crc = records::crc::crc32c_parts(&parts);
        if let Some(field) = bytes.get_mut(CRC_POSITION..CRC_COVERAGE_START) {
            field.copy_from_slice(&crc.to_be_bytes());
        }
        bytes
    }

    /// Parses the header of a journal entry at the start of `bytes`, without verifying the
    /// checksum. `None` if the magic number or the declared length is invalid.
    pub fn parse(bytes: &[u8]) -> Option<EntryHeader> {
        let mut cursor = Cursor(bytes);
        if cursor.u32()? != MAGIC {
            return None;
        }

        // Skips the checksum.
        cursor.u32()?;
        let sequence = cursor.u64()?;
        let process_nonce = cursor.u64()?;
        let len = cursor.u32()?;
        let in_flight_before = cursor.u32()?;
        let directory_id = Uuid::from_bytes(cursor.array()?);
        let is_len_valid = (HEADER_LEN..=ENTRY_BYTES_MAX).contains(&usize::try_from(len).ok()?);
        is_len_valid.then_some(EntryHeader {
            sequence,
            process_nonce,
            len,
            in_flight_before,
            directory_id,
        })
    }

    /// Whether an encoded header has the number `sequence`, whatever has become of its other
    /// fields.
    pub fn has_sequence(header_bytes: &[u8], sequence: u64) -> bool {
        header_bytes
            .get(CRC_COVERAGE_START..)
            .is_some_and(|rest| rest.starts_with(&sequence.to_be_bytes()))
    }

    /// Whether this entry proves that the entry with number `sequence` was durable.
    pub fn proves_durable(&self, sequence: u64) -> bool {
        sequence
            < self
                .sequence
                .saturating_sub(u64::from(self.in_flight_before))
    }

    /// Whether `entry`, which begins with this header, has the right length and checksum.
    pub fn is_intact(&self, entry: &[u8]) -> bool {
        let stored_crc = entry
            .get(CRC_POSITION..CRC_COVERAGE_START)
            .and_then(|crc| crc.try_into().ok());
        let checksummed_bytes = entry.get(CRC_COVERAGE_START..).unwrap_or_default();
        u32::try_from(entry.len()) == Ok(self.len)
            && stored_crc.map(u32::from_be_bytes) == Some(records::crc::crc32c(checksummed_bytes))
    }

    /// Size of the entry in the file.
    pub fn padded_len(&self) -> u64 {
        padded_len(u64::from(self.len))
    }
}

/// Size in the file of an entry of `len` bytes, with padding.
pub(super) fn padded_len(len: u64) -> u64 {
    len.next_multiple_of(ALIGNMENT)
}

/// Iterates over the records of an entry's body. An invalid record yields `None` and ends the
/// iteration.
pub(super) fn decode_records(body: &[u8]) -> impl Iterator<Item = Option<JournalRecord<'_>>> {
    decode_records_with_ends(body).map(|(record, _)| record)
}

/// Iterates over the records in the body of a journal entry, each with the position in the body at
/// which it ends. An invalid record yields `None` and ends the iteration.
pub(super) fn decode_records_with_ends(
    body: &[u8],
) -> impl Iterator<Item = (Option<JournalRecord<'_>>, usize)> {
    let mut cursor = Cursor(body);
    let mut has_failed = false;
    std::iter::from_fn(move || {
        if has_failed || cursor.0.is_empty() {
            return None;
        }
        let record = decode_record(&mut cursor);
        has_failed = record.is_none();
        Some((record, body.len() - cursor.0.len()))
    })
}

/// Decodes the next record of a journal entry. `None` if it is truncated or malformed. `log_id` is
/// the short id that a `Define` record gives to a partition.
fn decode_record<'a>(cursor: &mut Cursor<'a>) -> Option<JournalRecord<'a>> {
    let [kind] = cursor.array()?;
    Some(match kind {
        KIND_DEFINE => {
            let log_id = cursor.u32()?;
            let topic_id = Uuid::from_bytes(cursor.array()?);
            let partition = cursor.i32()?;
            let len = cursor.u16()?;
            let topic = std::str::from_utf8(cursor.take(usize::from(len))?).ok()?;
            JournalRecord::Define {
                log_id,
                topic_id,
                partition,
                topic,
            }
        }
        KIND_WRITE => {
            let log_id = cursor.u32()?;
            let base_offset = Offset(cursor.i64()?);
            let position = cursor.u32()?;
            JournalRecord::Write {
                log_id,
                base_offset,
                position,
                batches: cursor.length_prefixed()?,
            }
        }
        KIND_FORGET => {
            let topic_id = Uuid::from_bytes(cursor.array()?);
            let partition = cursor.i32()?;
            JournalRecord::Forget {
                topic_id,
                partition,
                below: Offset(cursor.i64()?),
            }
        }
        KIND_MARKS => {
            let log_id = cursor.u32()?;
            let log_start = Offset(cursor.i64()?);
            let recovery_point = Offset(cursor.i64()?);
            let durable_end = Offset(cursor.i64()?);
            JournalRecord::Marks {
                log_id,
                offsets: CheckpointOffsets {
                    log_start,
                    recovery_point,
                    durable_end,
                },
            }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(len: usize) -> EntryHeader {
        EntryHeader {
            sequence: 7,
            process_nonce: 0x1234_5678_9abc_def0,
            len: u32::try_from(len).unwrap(),
            in_flight_before: 1,
            directory_id: Uuid::from_u128(9),
        }
    }

    #[test]
    fn entries_round_trip_and_bit_flips_are_detected() {
        let topic_id = Uuid::from_u128(5);
        let all = [
            JournalRecord::Define {
                log_id: 3,
                topic_id,
                partition: 12,
                topic: "größe",
            },
            JournalRecord::Write {
                log_id: 3,
                base_offset: Offset(40),
                position: 99,
                batches: b"batches",
            },
            JournalRecord::Forget {
                topic_id,
                partition: 12,
                below: Offset::MAX,
            },
            JournalRecord::Marks {
                log_id: 3,
                offsets: CheckpointOffsets {
                    log_start: Offset(1),
                    recovery_point: Offset(2),
                    durable_end: Offset(3),
                },
            },
        ];
        let mut body = Vec::new();
        all.iter().for_each(|record| record.encode_into(&mut body));
        let (one, two) = body.split_at(body.len() / 3);
        let header = header(HEADER_LEN + body.len());
        let mut entry = header.encode(&[one, two]).to_vec();
        entry.extend(&body);

        assert_eq!(EntryHeader::parse(&entry), Some(header));
        assert!(header.is_intact(&entry));
        let read: Vec<_> = decode_records(&body).collect();
        assert_eq!(read, all.into_iter().map(Some).collect::<Vec<_>>());
        for bit in CRC_POSITION * 8..entry.len() * 8 {
            let mut flipped = entry.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = EntryHeader::parse(&flipped);
            assert!(
                !read.is_some_and(|header| header.is_intact(&flipped)),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn truncated_records_are_invalid() {
        let mut body = Vec::new();
        let write = JournalRecord::Write {
            log_id: 1,
            base_offset: Offset(0),
            position: 0,
            batches: b"abc",
        };
        write.encode_into(&mut body);
        for len in 1..body.len() {
            assert_eq!(
                decode_records(&body[..len]).collect::<Vec<_>>(),
                [None],
                "{len}"
            );
        }
        assert_eq!(decode_records(&[99]).collect::<Vec<_>>(), [None]);
    }

    #[test]
    fn impossible_lengths_are_refused() {
        for len in [0, HEADER_LEN - 1, ENTRY_BYTES_MAX + 1] {
            assert_eq!(EntryHeader::parse(&header(len).encode(&[])), None, "{len}");
        }
    }
}
