//! How a record names its schema: before its payload, or in a header.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordSide {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl RecordSide {
    /// `key` or `value`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RecordSide::Key => "key",
            RecordSide::Value => "value",
        }
    }

    /// The header that can hold the schema id.
    #[must_use]
    pub fn schema_id_header(self) -> &'static str {
        match self {
            RecordSide::Key => "__key_schema_id",
            RecordSide::Value => "__value_schema_id",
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
pub enum SchemaId {
    /// Byte 0 and four bytes, big-endian.
    Id(i32),
    /// Byte 1 and 16 bytes.
    Guid(Uuid),
}

impl SchemaId {
    /// Finds the schema id of a record's key or value `bytes`, in Confluent's wire format, and
    /// returns it with the payload. The id is in `header`, the value of the record's schema id
    /// header, or else at the start of `bytes`. `None` if it is malformed.
    ///
    /// For Protobuf, the id is followed by the indexes that select a message type. Indexes from the
    /// header are put before `bytes`, so that the payload always begins with them.
    #[must_use]
    pub fn from_record<'a>(
        bytes: &'a [u8],
        header: Option<&[u8]>,
    ) -> Option<(SchemaId, std::borrow::Cow<'a, [u8]>)> {
        match header.map(SchemaId::split_prefix) {
            None => SchemaId::split_prefix(bytes)
                .map(|(schema_id, payload)| (schema_id, payload.into())),
            Some(Some((schema_id, []))) => Some((schema_id, bytes.into())),
            Some(parsed) => {
                parsed.map(|(schema_id, indexes)| (schema_id, [indexes, bytes].concat().into()))
            }
        }
    }

    /// Splits bytes in Confluent's wire format into the schema id and the rest. The magic byte 0
    /// precedes a numeric id, and 1 a GUID.
    #[must_use]
    pub fn split_prefix(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((SchemaId::Id(i32::from_be_bytes(*id)), rest))
            }
            (1, rest) => {
                let (guid, rest) = rest.split_first_chunk()?;
                Some((SchemaId::Guid(Uuid::from_bytes(*guid)), rest))
            }
            _ => None,
        }
    }

    /// The schema id in Confluent's wire format, followed by `payload`.
    #[must_use]
    pub fn prepend_to(self, payload: &[u8]) -> Vec<u8> {
        match self {
            SchemaId::Id(id) => [&[0][..], &id.to_be_bytes(), payload].concat(),
            SchemaId::Guid(guid) => [&[1][..], guid.as_bytes(), payload].concat(),
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Id(id) => id.fmt(f),
            SchemaId::Guid(guid) => guid.fmt(f),
        }
    }
}
