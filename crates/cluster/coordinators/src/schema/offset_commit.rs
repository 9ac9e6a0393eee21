//! `OffsetCommitKey` and `OffsetCommitValue`.

use super::stored::{MalformedRecord, put_string, put_value, read, read_value, stored_string};
use crate::reply::CommittedOffset;
use records::{LeaderEpoch, Offset, Timestamp};
use uuid::Uuid;
use wire::{Message, Reader, Str};

#[derive(Clone, Debug, PartialEq, Message)]
#[message(versions = "0-4", flexible = "4+")]
struct OffsetCommitValue {
    offset: i64,
    #[field(versions = "3+", default = -1, ignorable)]
    leader_epoch: i32,
    metadata: Str,
    commit_timestamp: i64,
    #[field(versions = "1", default = -1, ignorable)]
    expire_timestamp: i64,
    #[field(versions = "4+", tag = 0, ignorable)]
    topic_id: Uuid,
    /// A field of our own, which Kafka skips. Version 1 may have it after its last field.
    #[field(versions = "4+", tag = 100, default = -1, ignorable)]
    commit_leader_epoch: i32,
}

/// Identifies a committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetKey {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
}

/// The key of a committed offset, version 1.
#[must_use]
pub fn offset_key(group: &str, topic: &str, partition: i32) -> Vec<u8> {
    let mut out = Vec::with_capacity(10 + group.len() + topic.len());
    out.extend_from_slice(&1_i16.to_be_bytes());
    put_string(&mut out, group);
    put_string(&mut out, topic);
    out.extend_from_slice(&partition.to_be_bytes());
    out
}

/// Encodes a committed offset as Kafka's `OffsetCommitValue`: version 4, or version 1 if it has its
/// own expiry time. Version 1 has no fields for the leader epoch and the topic id. Both may get a
/// field of this broker's own, which Kafka skips: the partition's leader epoch at the time of the
/// commit.
#[must_use]
pub fn encode_offset(offset: &CommittedOffset) -> Vec<u8> {
    let value = OffsetCommitValue {
        offset: offset.offset.0,
        leader_epoch: offset.leader_epoch.0,
        metadata: stored_string(&offset.metadata),
        commit_timestamp: offset.commit_timestamp.0,
        expire_timestamp: offset.expire_timestamp.unwrap_or(Timestamp::NONE).0,
        topic_id: Uuid::from_bytes(offset.topic_id.unwrap_or_default()),
        commit_leader_epoch: offset.commit_leader_epoch.0,
    };
    let version = if offset.expire_timestamp.is_some() {
        1
    } else {
        4
    };

    let mut out = Vec::with_capacity(48 + offset.metadata.len());
    put_value(&mut out, &value, version);
    if version == 1 && offset.commit_leader_epoch != LeaderEpoch::NONE {
        out.extend(value.commit_leader_epoch.to_be_bytes());
    }
    out
}

/// Decodes Kafka's `OffsetCommitValue` of any version, including this broker's own field with the
/// partition's leader epoch at the time of the commit.
///
/// # Errors
/// The version is unknown, or the value is malformed.
pub fn decode_offset(bytes: &[u8]) -> Result<CommittedOffset, MalformedRecord> {
    let reader = &mut Reader::from_slice(bytes);
    let (mut value, version) = read_value::<OffsetCommitValue>(reader)?;
    if version == 1
        && let Ok(epoch) = read(reader)
    {
        value.commit_leader_epoch = epoch;
    }

    Ok(CommittedOffset {
        offset: Offset(value.offset),
        leader_epoch: LeaderEpoch(value.leader_epoch),
        commit_leader_epoch: LeaderEpoch(value.commit_leader_epoch),
        metadata: value.metadata.as_str().into(),
        commit_timestamp: Timestamp(value.commit_timestamp),
        expire_timestamp: Some(Timestamp(value.expire_timestamp)).filter(|time| time.is_some()),
        topic_id: (!value.topic_id.is_nil()).then(|| value.topic_id.into_bytes()),
    })
}
