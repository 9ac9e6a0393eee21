//! The records of `__transaction_state`, in Kafka's schemas `TransactionLogKey` and
//! `TransactionLogValue`. The JSON resources of Kafka's `kafka-transaction-coordinator` jar define
//! them.
//!
//! Reads key 0 and values 0 and 1. Writes value 1.
//!
//! Kafka always writes the previous producer id, and lets nobody but the end of a transaction use
//! it after a restart. Without tag 1000, it is therefore ignored unless a transaction of version 2
//! was ended.

use super::state::{
    Producer, TopicPartition, TransactionMetadata, TransactionPhase, TransactionStart,
    TransactionStarts, TransactionState,
};
use crate::schema::stored::{
    MalformedRecord, put_string, put_value, read, read_string, read_value, stored_string,
};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use wire::{DecodeError, EncodeError, Message, Reader, Sink, Str, Value, Version};

/// The tags from 1000 on are our own, and Kafka skips them.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(versions = "0-1", flexible = "1+")]
struct TransactionLogValue {
    producer_id: i64,
    producer_epoch: i16,
    timeout_ms: i32,
    status: i8,
    topics: Option<Vec<TopicValue>>,
    updated: i64,
    started: i64,
    #[field(versions = "1+", tag = 0, default = -1)]
    previous_id: i64,
    /// The client's producer id, while a transaction is ended under an exhausted one.
    #[field(versions = "1+", tag = 1, default = -1)]
    next_id: i64,
    #[field(versions = "1+", tag = 2)]
    client_version: i16,
    /// The client's epoch, if the markers have another one.
    #[field(versions = "1+", tag = 3, default = -1)]
    next_epoch: i16,
    #[field(versions = "1+", tag = 1000, default = -1)]
    previous_epoch: i16,
    #[field(versions = "1+", tag = 1001)]
    starts: StartsValue,
    #[field(versions = "1+", tag = 1002)]
    election_checksum: i64,
}

#[derive(Clone, Debug, PartialEq, Message)]
struct TopicValue {
    name: Str,
    partitions: Vec<i32>,
}

/// Where a transaction that is being ended starts in each of its partitions, in order: an offset
/// and a leader epoch, each -1 if unknown. The entries fill their tagged field, without a count.
#[derive(Clone, Debug, Default, PartialEq)]
struct StartsValue(Vec<Option<TransactionStart>>);

impl Value for StartsValue {
    fn min_size(_: Version) -> usize {
        0
    }

    fn encode_value<S: Sink>(&self, sink: &mut S, _: Version) -> Result<(), EncodeError> {
        for start in &self.0 {
            let epoch = start.and_then(|start| start.epoch);
            sink.put(&start.map_or(-1, |start| start.offset.0).to_be_bytes());
            sink.put(&epoch.map_or(-1, |epoch| epoch.0).to_be_bytes());
        }
        Ok(())
    }

    fn decode_value(reader: &mut Reader<'_>, _: Version) -> Result<Self, DecodeError> {
        let mut starts = Vec::new();
        while reader.remaining() > 0 {
            let offset = Offset(read(reader)?);
            let epoch = Some(LeaderEpoch(read(reader)?)).filter(|epoch| epoch.0 >= 0);
            starts.push((offset.0 >= 0).then_some(TransactionStart { offset, epoch }));
        }
        Ok(Self(starts))
    }
}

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
    let mut reader = Reader::from_slice(bytes);
    match read::<i16>(&mut reader)? {
        0 => Ok(Key::TransactionalId(read_string(&mut reader)?.to_owned())),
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
    let (producer, topics) = match &state.phase {
        // Kafka writes null here.
        TransactionPhase::Empty => (state.producer, None),
        TransactionPhase::Ended { .. } => (state.producer, Some(Vec::new())),
        TransactionPhase::Ongoing { partitions } => {
            (state.producer, Some(group_by_topic(partitions)))
        }
        TransactionPhase::Ending {
            marker, partitions, ..
        } => (*marker, Some(group_by_topic(partitions))),
    };
    let mut value = TransactionLogValue {
        producer_id: producer.id.0,
        producer_epoch: producer.epoch.0,
        timeout_ms: state.timeout_ms,
        status: status_code(state.phase.to_state()),
        topics,
        updated: state.updated.0,
        started: state.started.0,
        client_version: state.version.into(),
        election_checksum: state.election_checksum,
        ..TransactionLogValue::default()
    };
    if let Some(previous) = state.previous_producer {
        value.previous_id = previous.id.0;
        value.previous_epoch = previous.epoch.0;
    }
    if producer.id != state.producer.id {
        value.next_id = state.producer.id.0;
    } else if producer != state.producer {
        value.next_epoch = state.producer.epoch.0;
    }
    if let TransactionPhase::Ending {
        partitions, starts, ..
    } = &state.phase
        && !starts.is_empty()
    {
        let in_order = partitions
            .iter()
            .map(|partition| starts.get(partition).copied());
        value.starts = StartsValue(in_order.collect());
    }

    let mut out = Vec::with_capacity(128);
    put_value(&mut out, &value, 1);
    out
}

/// The number of a state in records.
fn status_code(state: TransactionState) -> i8 {
    let index = TransactionState::ALL
        .iter()
        .position(|candidate| *candidate == state);
    index
        .and_then(|index| i8::try_from(index).ok())
        .unwrap_or_default()
}

fn group_by_topic(partitions: &BTreeSet<TopicPartition>) -> Vec<TopicValue> {
    let mut topics: Vec<TopicValue> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some(last) if last.name == **topic => last.partitions.push(*partition),
            _ => topics.push(TopicValue {
                name: stored_string(topic),
                partitions: vec![*partition],
            }),
        }
    }
    topics
}

/// Decodes Kafka's `TransactionLogValue` of any version.
///
/// # Errors
/// The version is unknown, or the value is malformed.
pub fn decode(bytes: &[u8]) -> Result<TransactionMetadata, MalformedRecord> {
    let (value, _) = read_value::<TransactionLogValue>(&mut Reader::from_slice(bytes))?;
    let status = usize::try_from(value.status)
        .ok()
        .and_then(|index| TransactionState::ALL.get(index))
        .ok_or(MalformedRecord::OutOfRange)?;
    let mut partitions = BTreeSet::new();
    for topic in value.topics.iter().flatten() {
        let name = Arc::<str>::from(topic.name.as_str());
        partitions.extend(topic.partitions.iter().map(|index| (name.clone(), *index)));
    }

    let recorded = decode_producer(value.producer_id, value.producer_epoch)?;
    let phase = decode_phase(*status, recorded, partitions, &value.starts.0);
    let producer = match phase {
        TransactionPhase::Ending { .. } | TransactionPhase::Ended { .. } => {
            client_producer(recorded, &value)?
        }
        TransactionPhase::Empty | TransactionPhase::Ongoing { .. } => recorded,
    };
    Ok(TransactionMetadata {
        producer,
        previous_producer: previous_producer(producer, &phase, &value),
        timeout_ms: value.timeout_ms,
        phase,
        started: Timestamp(value.started),
        election_checksum: value.election_checksum,
        updated: Timestamp(value.updated),
        version: i8::try_from(value.client_version).map_err(|_| MalformedRecord::OutOfRange)?,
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
fn client_producer(
    marker: Producer,
    value: &TransactionLogValue,
) -> Result<Producer, MalformedRecord> {
    match (value.next_id, value.next_epoch) {
        (id @ 0.., epoch) => decode_producer(id, epoch.max(0)),
        (_, epoch @ 0..) => decode_producer(marker.id.0, epoch),
        _ => Ok(marker),
    }
}

/// Decodes the producer id and epoch that the client had before the last bump. Kafka stores no
/// previous epoch, so for its records the epoch is derived from the current one, and only after a
/// transaction of version 2 has ended.
fn previous_producer(
    producer: Producer,
    phase: &TransactionPhase,
    value: &TransactionLogValue,
) -> Option<Producer> {
    let id = Some(ProducerId(value.previous_id)).filter(|id| id.0 >= 0)?;
    let epoch = match Some(value.previous_epoch).filter(|epoch| *epoch != -1) {
        Some(epoch) => ProducerEpoch(epoch),
        None if matches!(
            phase,
            TransactionPhase::Empty | TransactionPhase::Ongoing { .. }
        ) || value.client_version < 2 =>
        {
            return None;
        }
        None if id == producer.id => ProducerEpoch(producer.epoch.0.checked_sub(1)?),
        // The producer id has changed, which happens when its epochs are exhausted.
        None => Producer::EPOCH_MAX,
    };
    (epoch.0 >= 0).then_some(Producer { id, epoch })
}

#[cfg(test)]
mod tests;
