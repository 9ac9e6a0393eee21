//! The records of `__transaction_state`, in Kafka's schemas `TransactionLogKey` and
//! `TransactionLogValue`. The JSON resources of Kafka's `kafka-transaction-coordinator` jar define
//! them.
//!
//! Reads key 0 and values 0 and 1. Writes value 1, whose tagged fields are:
//!
//! | tag | field | in use |
//! |---|---|---|
//! | 0 | previous producer id | [`TransactionMetadata::previous_producer`] |
//! | 1 | next producer id | the client's, while a transaction is ended under an exhausted id |
//! | 2 | client transaction version | [`TransactionMetadata::version`] |
//! | 3 | next producer epoch | only read; two-phase commit writes it |
//! | 1000 | previous producer epoch | [`TransactionMetadata::previous_producer`]; a field of ours, which Kafka skips |
//! | 1001 | starts of a commit | ours too: an `i64` offset and an `i32` leader epoch for each partition in order, or -1 |
//!
//! Kafka always writes the previous producer id, and lets nobody but the end of a transaction use
//! it after a restart. Without tag 1000, it is therefore ignored unless a transaction of version 2
//! was ended.
//!
//! The bytes are not trusted: lengths are checked against the bytes that are left, and no declared
//! count is used for an allocation.

use super::state::{
    Producer, TopicPartition, TransactionMetadata, TransactionPhase, TransactionStart,
    TransactionStarts, TransactionState,
};
use crate::schema::cursor::{MalformedRecord, Reader, put_compact_string, put_string, put_varint};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;

const TAG_PREVIOUS_ID: u32 = 0;
const TAG_NEXT_ID: u32 = 1;
const TAG_CLIENT_VERSION: u32 = 2;
const TAG_NEXT_EPOCH: u32 = 3;
const TAG_PREVIOUS_EPOCH: u32 = 1_000;
const TAG_START_OFFSETS: u32 = 1_001;
const TAG_ELECTION_CHECKSUM: u32 = 1_002;

/// A decoded key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    /// A transactional id (version 0).
    TransactionalId(String),
    /// Another record, with the version of its key.
    Unknown(i16),
}

/// Decodes the key of a record in `__transaction_state`.
///
/// # Errors
/// The key has a known version and is malformed.
pub fn decode_key(bytes: &[u8]) -> Result<Key, MalformedRecord> {
    let mut reader = Reader::new(bytes);
    match reader.i16()? {
        0 => Ok(Key::TransactionalId(reader.string()?.to_owned())),
        version => Ok(Key::Unknown(version)),
    }
}

/// The key of a transactional id, version 0.
#[must_use]
pub fn encode_key(transactional_id: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + transactional_id.len());
    out.extend_from_slice(&0_i16.to_be_bytes());
    put_string(&mut out, transactional_id);
    out
}

/// Encodes the state of a transactional id as Kafka's `TransactionLogValue`, version 1. While a
/// transaction is being ended, the main fields have the producer id and epoch of its markers, and
/// tagged fields have those of the client.
#[must_use]
pub fn encode(state: &TransactionMetadata) -> Vec<u8> {
    let no_partitions = BTreeSet::new();
    let (producer, partitions) = match &state.phase {
        TransactionPhase::Empty | TransactionPhase::Ended { .. } => {
            (state.producer, &no_partitions)
        }
        TransactionPhase::Ongoing { partitions } => (state.producer, partitions),
        TransactionPhase::Ending {
            marker, partitions, ..
        } => (*marker, partitions),
    };
    let mut out = Vec::with_capacity(96 + 8 * partitions.len());
    out.extend_from_slice(&1_i16.to_be_bytes());
    out.extend_from_slice(&producer.id.0.to_be_bytes());
    out.extend_from_slice(&producer.epoch.0.to_be_bytes());
    out.extend_from_slice(&state.timeout_ms.to_be_bytes());
    out.push(status_code(state.phase.to_state()));
    match state.phase {
        TransactionPhase::Empty => put_varint(&mut out, 0), // null, as Kafka writes it
        _ => put_partitions(&mut out, partitions),
    }

    out.extend_from_slice(&state.updated.0.to_be_bytes());
    out.extend_from_slice(&state.started.0.to_be_bytes());
    let next_id = (producer.id != state.producer.id).then_some(state.producer.id.0);
    let next_epoch =
        (next_id.is_none() && producer != state.producer).then_some(state.producer.epoch);
    let version = Some(state.version).filter(|client_version| *client_version != 0);
    put_tagged(
        &mut out,
        &[
            (
                TAG_PREVIOUS_ID,
                state
                    .previous_producer
                    .map(|previous| previous.id.0.to_be_bytes().to_vec()),
            ),
            (TAG_NEXT_ID, next_id.map(|id| id.to_be_bytes().to_vec())),
            (
                TAG_CLIENT_VERSION,
                version.map(|client_version| i16::from(client_version).to_be_bytes().to_vec()),
            ),
            (
                TAG_NEXT_EPOCH,
                next_epoch.map(|epoch| epoch.0.to_be_bytes().to_vec()),
            ),
            (
                TAG_PREVIOUS_EPOCH,
                state
                    .previous_producer
                    .map(|previous| previous.epoch.0.to_be_bytes().to_vec()),
            ),
            (TAG_START_OFFSETS, encode_starts(&state.phase)),
            (
                TAG_ELECTION_CHECKSUM,
                (state.election_checksum != 0)
                    .then(|| state.election_checksum.to_be_bytes().to_vec()),
            ),
        ],
    );
    out
}

/// Encodes the tagged field that says where a transaction that is being ended starts in each
/// partition: an offset and a leader epoch, each -1 if unknown. `None` if no start is known.
fn encode_starts(phase: &TransactionPhase) -> Option<Vec<u8>> {
    let TransactionPhase::Ending {
        partitions, starts, ..
    } = phase
    else {
        return None;
    };
    if starts.is_empty() {
        return None;
    }

    let mut out = Vec::new();
    for start in partitions.iter().map(|partition| starts.get(partition)) {
        out.extend_from_slice(&start.map_or(-1, |start| start.offset.0).to_be_bytes());
        out.extend_from_slice(
            &start
                .and_then(|start| start.epoch)
                .map_or(-1, |epoch| epoch.0)
                .to_be_bytes(),
        );
    }
    Some(out).filter(|bytes| !bytes.is_empty())
}

/// The number of a state in records.
fn status_code(state: TransactionState) -> u8 {
    let index = TransactionState::ALL
        .iter()
        .position(|candidate| *candidate == state);
    index
        .and_then(|index| u8::try_from(index).ok())
        .unwrap_or_default()
}

/// Encodes a transaction's partitions, grouped by topic, in Kafka's compact encoding.
fn put_partitions(out: &mut Vec<u8>, partitions: &BTreeSet<TopicPartition>) {
    let mut topics: Vec<(&str, Vec<i32>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some((last_topic, indexes)) if *last_topic == &**topic => indexes.push(*partition),
            _ => topics.push((topic, vec![*partition])),
        }
    }

    put_count(out, topics.len());
    for (topic, indexes) in topics {
        put_compact_string(out, topic);
        put_count(out, indexes.len());
        for index in indexes {
            out.extend_from_slice(&index.to_be_bytes());
        }
        // No tagged fields.
        put_varint(out, 0);
    }
}

/// Appends the length of a compact array.
fn put_count(out: &mut Vec<u8>, count: usize) {
    put_varint(
        out,
        u32::try_from(count).unwrap_or(u32::MAX).saturating_add(1),
    );
}

/// Encodes the tagged fields of a flexible structure, leaving out those that are `None`.
fn put_tagged(out: &mut Vec<u8>, fields: &[(u32, Option<Vec<u8>>)]) {
    let present = fields
        .iter()
        .filter_map(|(tag, bytes)| Some((*tag, bytes.as_ref()?)));
    put_varint(out, u32::try_from(present.clone().count()).unwrap_or(0));
    for (tag, bytes) in present {
        put_varint(out, tag);
        put_varint(out, u32::try_from(bytes.len()).unwrap_or(0));
        out.extend_from_slice(bytes);
    }
}

/// The tagged fields of a value. Absent ones are `None`.
#[derive(Default)]
struct DecodedTags {
    previous_id: Option<i64>,
    previous_epoch: Option<i16>,
    next_id: Option<i64>,
    next_epoch: Option<i16>,
    version: i16,
    starts: Vec<Option<TransactionStart>>,
    election_checksum: i64,
}

/// Decodes Kafka's `TransactionLogValue` of any version.
///
/// # Errors
/// The version is unknown, or the value is malformed.
pub fn decode(bytes: &[u8]) -> Result<TransactionMetadata, MalformedRecord> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    if !(0..=1).contains(&version) {
        return Err(MalformedRecord::UnknownVersion(version));
    }

    let flexible = version >= 1;
    let id = reader.i64()?;
    let epoch = reader.i16()?;
    let timeout_ms = reader.i32()?;
    let status = usize::try_from(reader.i8()?).map_err(|_| MalformedRecord::OutOfRange)?;
    let status = *TransactionState::ALL
        .get(status)
        .ok_or(MalformedRecord::OutOfRange)?;
    let partitions = read_partitions(&mut reader, flexible)?;
    let updated = Timestamp(reader.i64()?);
    let started = Timestamp(reader.i64()?);
    let mut tagged = DecodedTags::default();
    if flexible {
        reader.tagged_fields(|tag, bytes| read_tagged(&mut tagged, tag, bytes))?;
    }

    let recorded = decode_producer(id, epoch)?;
    let phase = decode_phase(status, recorded, partitions, &tagged.starts);
    let producer = match phase {
        TransactionPhase::Ending { .. } | TransactionPhase::Ended { .. } => {
            client_producer(recorded, &tagged)?
        }
        TransactionPhase::Empty | TransactionPhase::Ongoing { .. } => recorded,
    };
    Ok(TransactionMetadata {
        producer,
        previous_producer: previous_producer(producer, &phase, &tagged),
        timeout_ms,
        phase,
        started,
        election_checksum: tagged.election_checksum,
        updated,
        version: i8::try_from(tagged.version).map_err(|_| MalformedRecord::OutOfRange)?,
    })
}

fn decode_producer(id: i64, epoch: i16) -> Result<Producer, MalformedRecord> {
    if id < 0 || epoch < 0 {
        return Err(MalformedRecord::OutOfRange);
    }
    Ok(Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    })
}

/// Builds the phase of a transaction from its decoded record. `marker` is the record's producer,
/// under which any markers are written. `starts` has the transaction's first offset in each
/// partition, in order.
fn decode_phase(
    status: TransactionState,
    marker: Producer,
    partitions: BTreeSet<TopicPartition>,
    starts: &[Option<TransactionStart>],
) -> TransactionPhase {
    let committed = matches!(
        status,
        TransactionState::PrepareCommit | TransactionState::CompleteCommit
    );
    match status {
        TransactionState::Empty => TransactionPhase::Empty,
        TransactionState::Ongoing => TransactionPhase::Ongoing { partitions },
        // Kafka records this for the end of a transaction without partitions. There are no markers
        // to write.
        TransactionState::PrepareCommit | TransactionState::PrepareAbort
            if partitions.is_empty() =>
        {
            TransactionPhase::Ended { committed }
        }
        TransactionState::PrepareCommit | TransactionState::PrepareAbort => {
            let pairs = partitions.iter().zip(starts);
            let starts: TransactionStarts = pairs
                .filter_map(|(partition, start)| Some((partition.clone(), (*start)?)))
                .collect();
            TransactionPhase::Ending {
                committed,
                marker,
                partitions,
                starts,
            }
        }
        TransactionState::CompleteCommit | TransactionState::CompleteAbort => {
            TransactionPhase::Ended { committed }
        }
    }
}

/// The client's producer id and epoch in a record whose main fields have those of the markers.
fn client_producer(marker: Producer, tagged: &DecodedTags) -> Result<Producer, MalformedRecord> {
    match (tagged.next_id, tagged.next_epoch) {
        (Some(id), epoch) => decode_producer(id, epoch.unwrap_or(0)),
        (None, Some(epoch)) => decode_producer(marker.id.0, epoch),
        (None, None) => Ok(marker),
    }
}

/// Decodes the producer id and epoch that the client had before the last bump. Kafka stores no
/// previous epoch, so for its records the epoch is derived from the current one, and only after a
/// transaction of version 2 has ended.
fn previous_producer(
    producer: Producer,
    phase: &TransactionPhase,
    tagged: &DecodedTags,
) -> Option<Producer> {
    let id = ProducerId(tagged.previous_id?);
    let epoch = match tagged.previous_epoch {
        Some(epoch) => ProducerEpoch(epoch),
        None if matches!(
            phase,
            TransactionPhase::Empty | TransactionPhase::Ongoing { .. }
        ) || tagged.version < 2 =>
        {
            return None;
        }
        None if id == producer.id => ProducerEpoch(producer.epoch.0.checked_sub(1)?),
        // The producer id has changed, which happens when its epochs are exhausted.
        None => Producer::EPOCH_MAX,
    };
    (epoch.0 >= 0).then_some(Producer { id, epoch })
}

/// Reads the partitions of a stored transaction, which are grouped by topic. `flexible` selects
/// Kafka's compact encoding.
fn read_partitions(
    reader: &mut Reader<'_>,
    flexible: bool,
) -> Result<BTreeSet<TopicPartition>, MalformedRecord> {
    let mut partitions = BTreeSet::new();
    for _ in 0..read_count(reader, flexible)? {
        let topic = if flexible {
            reader.compact_string()?
        } else {
            reader.string()?
        };
        let topic: Arc<str> = topic.into();
        for _ in 0..read_count(reader, flexible)? {
            partitions.insert((Arc::clone(&topic), reader.i32()?));
        }
        if flexible {
            reader.tagged_fields(|_, _| Ok(()))?;
        }
    }
    Ok(partitions)
}

/// The length of an array. Null counts as empty.
fn read_count(reader: &mut Reader<'_>, flexible: bool) -> Result<usize, MalformedRecord> {
    if flexible {
        return Ok(reader.compact_len()?.unwrap_or(0));
    }
    match reader.i32()? {
        -1 => Ok(0),
        count => usize::try_from(count).map_err(|_| MalformedRecord::InvalidLength),
    }
}

/// Decodes one tagged field into `tagged`, and skips unknown ones. -1 means absent, as some writers
/// spell out that default of Kafka's.
fn read_tagged(tagged: &mut DecodedTags, tag: u32, bytes: &[u8]) -> Result<(), MalformedRecord> {
    let mut reader = Reader::new(bytes);
    match tag {
        TAG_PREVIOUS_ID => tagged.previous_id = Some(reader.i64()?).filter(|id| *id >= 0),
        TAG_NEXT_ID => tagged.next_id = Some(reader.i64()?).filter(|id| *id >= 0),
        TAG_CLIENT_VERSION => tagged.version = reader.i16()?,
        TAG_NEXT_EPOCH => tagged.next_epoch = Some(reader.i16()?).filter(|epoch| *epoch >= 0),
        TAG_PREVIOUS_EPOCH => tagged.previous_epoch = Some(reader.i16()?),
        TAG_ELECTION_CHECKSUM => tagged.election_checksum = reader.i64()?,
        TAG_START_OFFSETS => {
            // Each entry has an `i64` offset and an `i32` leader epoch.
            for _ in 0..bytes.len() / 12 {
                let offset = Offset(reader.i64()?);
                let epoch = reader.i32()?;
                let epoch = (epoch >= 0).then_some(LeaderEpoch(epoch));
                tagged
                    .starts
                    .push((offset.0 >= 0).then_some(TransactionStart { offset, epoch }));
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests;
