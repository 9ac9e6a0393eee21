//! How a record names its schema: before its payload, or in a header.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[deprecated = "RN:pub:7805619:Side:RecordSide"]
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

    /// The header that can hold the schema id.
    #[must_use]
    #[deprecated = "RN:pub:5449794:header:schema_id_header"]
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
#[deprecated = "RN:pub:732547:Mark:SchemaId"]
pub enum Mark {
    /// Byte 0 and four bytes, big-endian.
    Id(i32),
    /// Byte 1 and 16 bytes.
    Guid(Uuid),
}

impl Mark {
    /// Finds the schema id of a record's key or value `bytes`, and returns it with the payload. It is in `header`, the value of the record's last [`Side::header`], or else at the start of `bytes`. `None` if it is malformed.
    ///
    /// The indexes of a Protobuf message follow the id, also in a header. The returned payload always begins with them.
    #[must_use]
    #[deprecated = "RN:pub:165207:of:from_record"]
    pub fn of<'a>(
        bytes: &'a [u8],
        header: Option<&[u8]>,
    ) -> Option<(Mark, std::borrow::Cow<'a, [u8]>)> {
        match header.map(Mark::split) {
            None => Mark::split(bytes).map(|(schema_id, payload)| (schema_id, payload.into())),
            Some(Some((schema_id, []))) => Some((schema_id, bytes.into())),
            Some(parsed) => {
                parsed.map(|(schema_id, indexes)| (schema_id, [indexes, bytes].concat().into()))
            }
        }
    }

    /// Splits bytes in Confluent's wire format into the schema id and the rest. The magic byte 0 precedes a numeric id, and 1 a GUID.
    #[must_use]
    #[deprecated = "RN:pub:5496532:split:split_prefix"]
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

    /// The schema id in Confluent's wire format, followed by `payload`.
    #[must_use]
    #[deprecated = "RN:pub:1429737:before:prepend_to"]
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
