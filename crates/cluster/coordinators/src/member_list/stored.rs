//! The records of a member list in `__consumer_offsets`: one for each member and lock. See
//! docs/format/member-lists.md.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::calls::RocketMqQueue;
use crate::effects::record::CoordinatorRecord;
use crate::schema::stored::MalformedRecord;

/// The type of the keys. It is far from Kafka's, whose tools skip it.
const KEY_TYPE: [u8; 2] = 20_000_i16.to_be_bytes();

/// What a record is about.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    Member(Arc<str>),
    Lock(RocketMqQueue),
}

pub(crate) struct MemberListKey<'a> {
    pub group: &'a str,
    pub entry: Entry,
}

impl MemberListKey<'_> {
    /// `None` for a key of another type.
    pub(crate) fn decode(key: &[u8]) -> Result<Option<MemberListKey<'_>>, MalformedRecord> {
        let Some(rest) = key.strip_prefix(&KEY_TYPE) else {
            return Ok(None);
        };
        let (group, entry) = postcard::from_bytes(rest).map_err(|_| MalformedRecord::Truncated)?;
        Ok(Some(MemberListKey { group, entry }))
    }
}

pub(super) fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MalformedRecord> {
    postcard::from_bytes(bytes).map_err(|_| MalformedRecord::Truncated)
}

pub(super) fn entry_record(
    group: &str,
    entry: &Entry,
    value: &impl Serialize,
) -> CoordinatorRecord {
    CoordinatorRecord {
        value: postcard::to_vec(value).ok(),
        ..entry_tombstone(group, entry)
    }
}

pub(super) fn entry_tombstone(group: &str, entry: &Entry) -> CoordinatorRecord {
    let key =
        postcard::serialize_with_flavor(&(group, entry), KEY_TYPE.to_vec()).unwrap_or_default();
    CoordinatorRecord { key, value: None }
}
