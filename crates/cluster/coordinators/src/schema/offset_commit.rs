//! `OffsetCommitKey` and `OffsetCommitValue`.
//!
//! | value | offset | leader epoch | metadata | commit time | expire time | topic id |
//! |---|---|---|---|---|---|---|
//! | 0, 2 | x | | x | x | | |
//! | 1 | x | | x | x | x | |
//! | 3 | x | x | x | x | | |
//! | 4 (flexible) | x | x | x | x | | tag 0 |
//!
//! Version 4 may have a tagged field of our own, which Kafka skips:
//! [`CommittedOffset::commit_leader_epoch`], in 32 bits. Version 1 may have it after its last
//! field, where release 4a70d7a stops reading.

use super::cursor::{MalformedRecord, Reader, put_compact_string, put_string, put_varint};
use crate::reply::CommittedOffset;
use records::{LeaderEpoch, Offset, Timestamp};

const COMMIT_LEADER_EPOCH_TAG: u8 = 100;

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
    let mut out = Vec::with_capacity(48 + offset.metadata.len());
    let version: i16 = if offset.expire_timestamp.is_some() {
        1
    } else {
        4
    };
    out.extend_from_slice(&version.to_be_bytes());
    out.extend_from_slice(&offset.offset.0.to_be_bytes());

    let has_commit_epoch = offset.commit_leader_epoch != LeaderEpoch::NONE;
    if let Some(expire) = offset.expire_timestamp {
        put_string(&mut out, &offset.metadata);
        out.extend_from_slice(&offset.commit_timestamp.0.to_be_bytes());
        out.extend_from_slice(&expire.0.to_be_bytes());
        if has_commit_epoch {
            out.extend(offset.commit_leader_epoch.0.to_be_bytes());
        }
        return out;
    }

    out.extend_from_slice(&offset.leader_epoch.0.to_be_bytes());
    put_compact_string(&mut out, &offset.metadata);
    out.extend_from_slice(&offset.commit_timestamp.0.to_be_bytes());
    put_varint(
        &mut out,
        u32::from(offset.topic_id.is_some()) + u32::from(has_commit_epoch),
    );
    if let Some(id) = offset.topic_id {
        // Tag 0, sixteen bytes.
        out.extend([0, 16]);
        out.extend_from_slice(&id);
    }

    if has_commit_epoch {
        out.extend([COMMIT_LEADER_EPOCH_TAG, 4]);
        out.extend(offset.commit_leader_epoch.0.to_be_bytes());
    }
    out
}

/// Decodes Kafka's `OffsetCommitValue` of any version, including this broker's own field with the
/// partition's leader epoch at the time of the commit.
///
/// # Errors
/// The version is unknown, or the value is malformed.
pub fn decode_offset(bytes: &[u8]) -> Result<CommittedOffset, MalformedRecord> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    if !(0..=4).contains(&version) {
        return Err(MalformedRecord::UnknownVersion(version));
    }

    let offset = Offset(reader.i64()?);
    let leader_epoch = if version >= 3 {
        LeaderEpoch(reader.i32()?)
    } else {
        LeaderEpoch::NONE
    };
    let metadata = if version >= 4 {
        reader.compact_string()?
    } else {
        reader.string()?
    };
    let commit_timestamp = Timestamp(reader.i64()?);
    let expire = if version == 1 {
        Timestamp(reader.i64()?)
    } else {
        Timestamp::NONE
    };

    let mut topic_id = None;
    let mut commit_leader_epoch = LeaderEpoch::NONE;
    if version == 1 {
        // The extra field follows Kafka's last one, if it is there.
        commit_leader_epoch = reader.i32().map_or(commit_leader_epoch, LeaderEpoch);
    } else if version >= 4 {
        reader.tagged_fields(|tag, bytes| {
            if tag == 0 {
                topic_id = Some(Reader::new(bytes).uuid()?).filter(|id| id != &[0; 16]);
            } else if tag == u32::from(COMMIT_LEADER_EPOCH_TAG) {
                commit_leader_epoch = LeaderEpoch(Reader::new(bytes).i32()?);
            }
            Ok(())
        })?;
    }

    Ok(CommittedOffset {
        offset,
        leader_epoch,
        commit_leader_epoch,
        metadata: metadata.into(),
        commit_timestamp,
        expire_timestamp: expire.is_some().then_some(expire),
        topic_id,
    })
}
