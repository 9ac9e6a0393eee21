//! The subscription and the assignment of a classic member of protocol type `consumer`. Each
//! version begins with the fields of the one before.

use super::cursor::{MalformedRecord, Reader, put_bytes, put_len, put_string};
use std::sync::Arc;

/// The topics of a `ConsumerProtocolSubscription`.
///
/// # Errors
/// The metadata has another format: some clients use this protocol type with their own.
pub fn subscribed_topics(metadata: &[u8]) -> Result<Vec<&str>, MalformedRecord> {
    let mut reader = Reader::new(metadata);
    read_version(&mut reader)?;
    (0..reader.len()?).map(|_| reader.string()).collect()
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
    let reader = &mut Reader::new(metadata);
    let version = read_version(reader)?;
    let topics = (0..reader.len()?).map(|_| reader.string().map(Arc::from));
    let topics = topics.collect::<Result<_, _>>()?;
    read_user_data(reader)?;
    // Some clients declare version 1 and write version 0.
    let owned = if version >= 1 {
        read_partitions(reader).unwrap_or_default()
    } else {
        Vec::new()
    };
    // The generation comes before the rack, and is skipped.
    let rack_id = if version >= 3 {
        reader.i32().and_then(|_| reader.nullable_string())?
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
    let reader = &mut Reader::new(bytes);
    read_version(reader)?;
    Ok((
        read_partitions(reader)?,
        !read_user_data(reader)?.is_empty(),
    ))
}

/// Encodes a `ConsumerProtocolSubscription` in version 0, which every client reads.
pub(crate) fn encode_subscription(topics: &[Arc<str>]) -> Vec<u8> {
    let mut out = vec![0, 0];
    put_len(&mut out, topics.len());
    topics.iter().for_each(|topic| put_string(&mut out, topic));
    put_bytes(&mut out, &[]);
    out
}

/// Encodes a `ConsumerProtocolAssignment` in version 0. Later versions have the same fields.
pub(crate) fn encode_assignment(topics: &PartitionsByTopic) -> Vec<u8> {
    let mut out = vec![0, 0];
    put_len(&mut out, topics.len());
    for (topic, partitions) in topics {
        put_string(&mut out, topic);
        put_len(&mut out, partitions.len());
        out.extend(
            partitions
                .iter()
                .flat_map(|partition| partition.to_be_bytes()),
        );
    }
    // No user data.
    put_bytes(&mut out, &[]);
    out
}

fn read_version(reader: &mut Reader<'_>) -> Result<i16, MalformedRecord> {
    let version = reader.i16()?;
    if version < 0 {
        Err(MalformedRecord::UnknownVersion(version))
    } else {
        Ok(version)
    }
}

fn read_user_data<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], MalformedRecord> {
    let len = usize::try_from(reader.i32()?).unwrap_or(0);
    reader.take(len)
}

/// Reads a list of topics, each with its partition indexes, from a classic consumer's subscription
/// or assignment.
fn read_partitions(reader: &mut Reader<'_>) -> Result<PartitionsByTopic, MalformedRecord> {
    let topics = (0..reader.len()?).map(|_| {
        let name = reader.string()?.into();
        Ok((
            name,
            (0..reader.len()?)
                .map(|_| reader.i32())
                .collect::<Result<_, _>>()?,
        ))
    });
    topics.collect()
}
