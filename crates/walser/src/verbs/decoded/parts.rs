//! A decoded key and value, and their form in JSON.

use std::borrow::Cow;

use bytes::Bytes;
use client::ConsumedRecord;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// What could be decoded of one record.
#[derive(Debug, Default)]
pub(crate) struct Decoded {
    pub(crate) key: Option<Part>,
    pub(crate) value: Option<Part>,
}

#[derive(Debug)]
pub(crate) struct Part {
    /// The schema's id, or its GUID if the registry tells no id.
    pub(crate) id: Value,
    pub(crate) json: Box<RawValue>,
}

/// A record for output as JSON: its plain fields, followed by its decoded key and value.
pub(crate) struct Document(pub(crate) Map<String, Value>, pub(crate) Decoded);

impl Decoded {
    /// The record with its key and value replaced by their JSON, as far as they were decoded.
    pub(crate) fn readable<'a>(&self, record: &'a ConsumedRecord) -> Cow<'a, ConsumedRecord> {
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
        let Document(fields, Decoded { key, value }) = self;
        let mut object = out.serialize_map(None)?;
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
