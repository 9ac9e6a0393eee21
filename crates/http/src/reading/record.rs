//! Records as JSON. UTF-8 stays text, and other bytes go into a field whose name ends in `_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::ConsumedRecord;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::decoding::{DecodedPayload, DecodedRecord};
use crate::error::{Result, invalid};

/// A record inside a fetched batch.
pub(crate) struct RecordView<'a> {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

/// A key or value that is not UTF-8 is null, and its bytes are in the field that ends in `_base64`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Record {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The id of the key's schema, if the registry has it and the caller may read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<i32>,
    /// The key, decoded with its schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    key_decoded: Option<Box<RawValue>>,
    /// Why decoding with the schema failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_error: Option<String>,
    /// The id of the value's schema, if the registry has it and the caller may read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<i32>,
    /// The value, decoded with its schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    value_decoded: Option<Box<RawValue>>,
    /// Why decoding with the schema failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_error: Option<String>,
    headers: Vec<Header>,
    /// The bytes of key, value and headers.
    size: usize,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Header {
    pub name: String,
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

/// Milliseconds since 1970, or a date such as 2026-01-31T12:00:00Z.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a whole number or a date")]
pub(crate) enum Time {
    Number(i64),
    Text(String),
}

impl Time {
    /// The time in milliseconds since 1970. Fails if it is malformed or implausible.
    pub fn to_millis(&self) -> Result<i64> {
        let ms = match self {
            Time::Number(ms) => forms::time::check_plausible_ms((*ms).max(0)),
            Time::Text(text) => forms::time::parse_query_time(text),
        };
        ms.map_err(|reason| invalid(format!("The {reason}.")))
    }
}

impl RecordView<'_> {
    pub fn size(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }

    /// The key, the value, and the names and values of the headers.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let headers = self
            .headers
            .iter()
            .flat_map(|&(name, value)| [Some(name), value]);
        [self.key, self.value].into_iter().chain(headers).flatten()
    }

    /// Copies the record into its JSON form, with what its schemas have decoded.
    pub fn to_record(&self, decoded: DecodedRecord) -> Record {
        let schema_fields = |payload| match payload {
            Some(DecodedPayload {
                schema_id: id,
                json: Ok(json),
            }) => (Some(id), Some(json), None),
            Some(DecodedPayload {
                schema_id: id,
                json: Err(error),
            }) => (Some(id), None, Some(error)),
            None => (None, None, None),
        };
        let (key_schema_id, key_decoded, key_schema_error) = schema_fields(decoded.key);
        let (value_schema_id, value_decoded, value_schema_error) = schema_fields(decoded.value);
        let (key, key_base64) = to_text_or_base64(self.key);
        let (value, value_base64) = to_text_or_base64(self.value);
        let headers = self.headers.iter().map(|&(name, value)| {
            let (value, value_base64) = to_text_or_base64(value);
            Header {
                name: String::from_utf8_lossy(name).into_owned(),
                value,
                value_base64,
            }
        });
        let RecordView {
            partition,
            offset,
            timestamp,
            ..
        } = *self;
        Record {
            partition,
            offset,
            timestamp,
            key,
            key_base64,
            value,
            value_base64,
            key_schema_id,
            key_decoded,
            key_schema_error,
            value_schema_id,
            value_decoded,
            value_schema_error,
            headers: headers.collect(),
            size: self.size(),
        }
    }
}

impl Record {
    /// Converts a consumed record into its JSON form, without decoding by a schema.
    pub fn from_consumed(record: &ConsumedRecord) -> Record {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|header| (header.name.as_bytes(), header.value.as_deref()))
            .collect();
        let partition = record.partition;
        let offset = record.offset.0;
        let timestamp = record.timestamp.0;
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        RecordView {
            partition,
            offset,
            timestamp,
            key,
            value,
            headers: &headers,
        }
        .to_record(DecodedRecord::default())
    }

    /// About how much memory this record takes.
    pub fn memory_size(&self) -> usize {
        let decoded = self
            .key_decoded
            .iter()
            .chain(&self.value_decoded)
            .map(|json| json.get().len());
        self.size + decoded.sum::<usize>() + size_of::<Record>() + size_of_val(&self.headers[..])
    }
}

/// Returns the bytes as text if they are UTF-8, and otherwise as base64 in the second value.
fn to_text_or_base64(bytes: Option<&[u8]>) -> (Option<String>, Option<String>) {
    match bytes.map(std::str::from_utf8) {
        Some(Ok(text)) => (Some(text.to_owned()), None),
        _ => (None, bytes.map(|bytes| STANDARD.encode(bytes))),
    }
}

/// The bytes of a field that is given as text or as base64. Fails if it has both forms.
pub(crate) fn from_text_or_base64(
    field: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>> {
    match (text, base64) {
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(base64)) => STANDARD
            .decode(base64)
            .map(Some)
            .map_err(|error| invalid(format!("{field}_base64 is invalid: {error}"))),
        (Some(_), Some(_)) => Err(invalid(format!(
            "Give {field} or {field}_base64, but not both."
        ))),
    }
}
