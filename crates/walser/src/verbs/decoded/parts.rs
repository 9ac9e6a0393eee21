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
pub(crate) struct DecodedRecord {
    pub(crate) key: Option<DecodedField>,
    pub(crate) value: Option<DecodedField>,
}

/// A key or a value, decoded with its schema.
#[derive(Debug)]
pub(crate) struct DecodedField {
    /// The schema's id, or its GUID if the registry tells no id.
    pub(crate) schema_id: Value,
    pub(crate) json: Box<RawValue>,
}

/// A record for output as JSON: its plain fields, followed by its decoded key and value.
pub(crate) struct RecordDocument(pub(crate) Map<String, Value>, pub(crate) DecodedRecord);

impl DecodedRecord {
    /// Returns `record` with its key and value replaced by their JSON, as far as they were decoded.
    /// Copies the record only if something was.
    pub(crate) fn apply_to<'a>(&self, record: &'a ConsumedRecord) -> Cow<'a, ConsumedRecord> {
        let to_bytes = |field: &DecodedField| {
            Bytes::from(crate::output::escape_control_chars(field.json.get()))
        };
        let mut record = Cow::Borrowed(record);
        if let Some(key) = &self.key {
            record.to_mut().key = Some(to_bytes(key));
        }
        if let Some(value) = &self.value {
            record.to_mut().value = Some(to_bytes(value));
        }
        record
    }
}

impl Serialize for RecordDocument {
    /// Writes the record's plain fields, and then the schema id and the decoded JSON of its key and
    /// of its value, if they were decoded.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let RecordDocument(fields, DecodedRecord { key, value }) = self;
        let mut object = serializer.serialize_map(None)?;
        fields
            .iter()
            .try_for_each(|(name, value)| object.serialize_entry(name, value))?;
        for (prefix, field) in [("key", key), ("value", value)] {
            if let Some(DecodedField { schema_id, json }) = field {
                object.serialize_entry(&format!("{prefix}_schema_id"), schema_id)?;
                object.serialize_entry(&format!("{prefix}_decoded"), json)?;
            }
        }
        object.end()
    }
}
