//! How a record names its schema: before its payload, or in a header.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Side {
    /// `key` or `value`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Side::Key => "key",
            Side::Value => "value",
        }
    }

    /// The header that can hold the mark.
    #[must_use]
    pub fn header(self) -> &'static str {
        match self {
            Side::Key => "__key_schema_id",
            Side::Value => "__value_schema_id",
        }
    }

    /// The usual subject for a topic.
    #[must_use]
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }
}

/// The id or GUID by which a record names its schema, in Confluent's wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mark {
    /// Byte 0 and four bytes, big-endian.
    Id(i32),
    /// Byte 1 and 16 bytes.
    Guid(Uuid),
}

impl Mark {
    /// The mark of a key or value, and its payload. `header` is the value of the record's last [`Side::header`].
    ///
    /// The indexes of a Protobuf message follow the mark, also in a header. The payload always begins with them.
    #[must_use]
    pub fn of<'a>(
        bytes: &'a [u8],
        header: Option<&[u8]>,
    ) -> Option<(Mark, std::borrow::Cow<'a, [u8]>)> {
        match header.map(Mark::split) {
            None => Mark::split(bytes).map(|(mark, payload)| (mark, payload.into())),
            Some(Some((mark, []))) => Some((mark, bytes.into())),
            Some(found) => found.map(|(mark, indexes)| (mark, [indexes, bytes].concat().into())),
        }
    }

    /// The mark at the start of some bytes, and the rest.
    #[must_use]
    pub fn split(bytes: &[u8]) -> Option<(Mark, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((Mark::Id(i32::from_be_bytes(*id)), rest))
            }
            (1, rest) => {
                let (guid, rest) = rest.split_first_chunk()?;
                Some((Mark::Guid(Uuid::from_bytes(*guid)), rest))
            }
            _ => None,
        }
    }

    /// The mark, followed by a payload.
    #[must_use]
    pub fn before(self, payload: &[u8]) -> Vec<u8> {
        match self {
            Mark::Id(id) => [&[0][..], &id.to_be_bytes(), payload].concat(),
            Mark::Guid(guid) => [&[1][..], guid.as_bytes(), payload].concat(),
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mark::Id(id) => id.fmt(f),
            Mark::Guid(guid) => guid.fmt(f),
        }
    }
}
