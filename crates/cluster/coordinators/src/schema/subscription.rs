//! The subscription and the assignment of a classic member of protocol type `consumer`. Each
//! version begins with the fields of the one before.
//!
//! They are decoded field by field, because some clients write less than their version declares.

use super::stored::{FIXED, MalformedRecord, put_value, read, read_string, stored_string};
use bytes::Bytes;
use std::sync::Arc;
use wire::Reader;
use wire::messages::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use wire::value::{decode_array_len, decode_nullable_str};

/// The topics of a `ConsumerProtocolSubscription`.
///
/// # Errors
/// The metadata has another format: some clients use this protocol type with their own.
pub fn subscribed_topics(metadata: &[u8]) -> Result<Vec<&str>, MalformedRecord> {
    let reader = &mut Reader::from_slice(metadata);
    read_version(reader)?;
    read_topics(reader)
}

/// Partitions by topic name.
pub(crate) type PartitionsByTopic = Vec<(Arc<str>, Vec<i32>)>;

/// A `ConsumerProtocolSubscription`.
pub(crate) struct ConsumerSubscription {
    pub(crate) topics: Vec<Arc<str>>,
    /// What the member keeps working on while it joins.
    pub(crate) owned: PartitionsByTopic,
    pub(crate) rack_id: Option<Arc<str>>,
}

/// Decodes the subscription that a classic consumer sends with JoinGroup: its topics, the
/// partitions that it owns, and its rack.
pub(crate) fn decode_subscription(
    metadata: &[u8],
) -> Result<ConsumerSubscription, MalformedRecord> {
    let reader = &mut Reader::from_slice(metadata);
    let version = read_version(reader)?;
    let topics = read_topics(reader)?.into_iter().map(Arc::from).collect();
    read_user_data(reader)?;
    // Some clients declare version 1 and write version 0.
    let owned = match version {
        ..=0 => Vec::new(),
        1 | 2 => read_partitions(reader).unwrap_or_default(),
        _ => read_partitions(reader)?,
    };
    // The generation comes before the rack, and is skipped.
    let rack_id = if version >= 3 {
        read::<i32>(reader)?;
        decode_nullable_str(reader, FIXED)?
    } else {
        None
    };
    Ok(ConsumerSubscription {
        topics,
        owned,
        rack_id: rack_id.filter(|id| !id.is_empty()).map(Arc::from),
    })
}

/// The partitions of a `ConsumerProtocolAssignment`, and whether it has user data.
pub(crate) fn decode_assignment(
    bytes: &[u8],
) -> Result<(PartitionsByTopic, bool), MalformedRecord> {
    if bytes.is_empty() {
        return Ok((Vec::new(), false));
    }
    let reader = &mut Reader::from_slice(bytes);
    read_version(reader)?;
    Ok((
        read_partitions(reader)?,
        !read_user_data(reader)?.is_empty(),
    ))
}

/// Encodes a `ConsumerProtocolSubscription` in version 0, which every client reads.
pub(crate) fn encode_subscription(topics: &[Arc<str>]) -> Vec<u8> {
    let subscription = ConsumerProtocolSubscription {
        topics: topics.iter().map(|topic| stored_string(topic)).collect(),
        user_data: Some(Bytes::new()),
        ..ConsumerProtocolSubscription::default()
    };
    let mut out = Vec::new();
    put_value(&mut out, &subscription, 0);
    out
}

/// Encodes a `ConsumerProtocolAssignment` in version 0. Later versions have the same fields.
pub(crate) fn encode_assignment(topics: &PartitionsByTopic) -> Vec<u8> {
    let assigned = topics.iter().map(|(topic, partitions)| TopicPartition {
        topic: stored_string(topic),
        partitions: partitions.clone(),
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: assigned.collect(),
        user_data: Some(Bytes::new()),
    };
    let mut out = Vec::new();
    put_value(&mut out, &assignment, 0);
    out
}

fn read_version(reader: &mut Reader<'_>) -> Result<i16, MalformedRecord> {
    let version = read(reader)?;
    if version < 0 {
        Err(MalformedRecord::UnknownVersion(version))
    } else {
        Ok(version)
    }
}

fn read_topics<'a>(reader: &mut Reader<'a>) -> Result<Vec<&'a str>, MalformedRecord> {
    (0..decode_array_len(reader, FIXED)?)
        .map(|_| read_string(reader))
        .collect()
}

fn read_user_data<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], MalformedRecord> {
    let len = usize::try_from(read::<i32>(reader)?).unwrap_or(0);
    Ok(reader.take(len)?)
}

/// Reads a list of topics, each with its partition indexes, from a classic consumer's subscription
/// or assignment.
fn read_partitions(reader: &mut Reader<'_>) -> Result<PartitionsByTopic, MalformedRecord> {
    (0..decode_array_len(reader, FIXED)?)
        .map(|_| Ok((read_string(reader)?.into(), read(reader)?)))
        .collect()
}
