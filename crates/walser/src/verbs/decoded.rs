//! A record's key and value as their schemas give them. A build without the registry decodes nothing.

use std::borrow::Cow;

use bytes::Bytes;
use client::ConsumedRecord;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

#[cfg(feature = "registry")]
pub(super) use super::schema::decoder::Decoder;
#[cfg(not(feature = "registry"))]
use crate::{cli::DecodeArgs, cli::Remote, failure::Failure};

/// What could be decoded of one record.
#[derive(Debug, Default)]
pub(super) struct Decoded {
    pub(super) key: Option<Part>,
    pub(super) value: Option<Part>,
}

#[derive(Debug)]
pub(super) struct Part {
    /// The schema's id, or its GUID if the registry tells no id.
    pub(super) id: Value,
    pub(super) json: Box<RawValue>,
}

/// The JSON of a record, and then what is decoded of it.
pub(super) struct Document(pub(super) Map<String, Value>, pub(super) Decoded);

impl Decoded {
    /// The record with JSON in place of what is decoded.
    pub(super) fn readable<'a>(&self, record: &'a ConsumedRecord) -> Cow<'a, ConsumedRecord> {
        let text = |it: &Part| Bytes::from(crate::output::harmless(it.json.get()));
        let mut record = Cow::Borrowed(record);
        if let Some(key) = &self.key {
            record.to_mut().key = Some(text(key));
        }
        if let Some(value) = &self.value {
            record.to_mut().value = Some(text(value));
        }
        record
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (Document(fields, Decoded { key, value }), mut object) =
            (self, out.serialize_map(None)?);
        fields.iter().try_for_each(|(name, value)| object.serialize_entry(name, value))?;
        for (side, part) in [("key", key), ("value", value)] {
            if let Some(Part { id, json }) = part {
                object.serialize_entry(&format!("{side}_schema_id"), id)?;
                object.serialize_entry(&format!("{side}_decoded"), json)?;
            }
        }
        object.end()
    }
}

#[cfg(not(feature = "registry"))]
pub(super) struct Decoder;

#[cfg(not(feature = "registry"))]
impl Decoder {
    pub(super) fn new(_: &Remote, _: &DecodeArgs) -> Result<Decoder, Failure> {
        Ok(Decoder)
    }

    pub(super) async fn decode(&mut self, _: &ConsumedRecord) -> Result<Decoded, Failure> {
        Ok(Decoded::default())
    }
}
