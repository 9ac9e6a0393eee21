//! Reads the JSON form of a record: what `topic consume -o json`, the API and the console's export
//! write, and what people type.
//!
//! A string stands for its text, and other JSON for itself as it was typed. Other bytes are in a
//! field that ends in `_base64` or `_hex`. Fields that only describe a stored record are ignored.

mod bytes;
mod headers;

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use self::bytes::{decode_bytes_field, json_to_text};
pub use self::headers::{HEADERS_MAX, Headers};
use crate::time;

/// A record that is not stored yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecordInput {
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The headers.
    pub headers: Headers,
    /// The partition, if the writer has chosen one.
    pub partition: Option<i32>,
    /// Milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// Whether a field names the value, if only as null.
    pub has_value_field: bool,
    /// Whether the key was a JSON string, and so has lost its quotes.
    pub is_key_text: bool,
    /// Whether the value was a JSON string, and so has lost its quotes.
    pub is_value_text: bool,
    /// Whether the record has an offset, and so comes from a log.
    pub has_offset: bool,
}

impl<'de> Deserialize<'de> for RecordInput {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<RecordInput, D::Error> {
        input.deserialize_map(RecordInput::default())
    }
}

impl<'de> Visitor<'de> for RecordInput {
    type Value = RecordInput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"an object such as {"key": "k", "value": "v"}"#)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<RecordInput, A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "headers" => self.headers = fields.next_value()?,
                _ => self
                    .set_field(&name, fields.next_value()?)
                    .map_err(A::Error::custom)?,
            }
        }
        Ok(self)
    }
}

impl RecordInput {
    /// Applies one field of a record's JSON form. Ignores fields that only describe a stored
    /// record, so that exported records can be produced again. Rejects unknown fields.
    fn set_field(&mut self, name: &str, json: &RawValue) -> Result<(), String> {
        self.is_key_text |= name == "key" && json.get().starts_with('"');
        self.is_value_text |= name == "value" && json.get().starts_with('"');
        match name {
            "key" | "key_base64" | "key_hex" => decode_bytes_field(&mut self.key, name, json)?,
            "value" | "value_base64" | "value_hex" => {
                decode_bytes_field(&mut self.value, name, json)?;
                self.has_value_field |= name == "value" || self.value.is_some();
            }
            "partition" => {
                self.partition = json_to_text(json)?
                    .as_deref()
                    .map(parse_partition)
                    .transpose()?;
            }
            "timestamp" => {
                self.timestamp = json_to_text(json)?
                    .as_deref()
                    .map(parse_timestamp)
                    .transpose()?;
            }
            "offset" => self.has_offset = true,
            "topic" | "size" | "time" => {}
            "key_decoded" | "key_schema_id" | "key_schema_error" => {}
            "value_decoded" | "value_schema_id" | "value_schema_error" => {}
            _ => {
                return Err(format!(
                    "it has '{name:.60}'; there are key, value, headers, partition and timestamp"
                ));
            }
        }
        Ok(())
    }
}

/// Parses an integer, also in the forms that spreadsheets write: `"5"`, `5.0`.
fn parse_integer(text: &str) -> Option<i64> {
    let text = text.trim();
    // Below 9e15, an `f64` represents every integer exactly.
    let is_exact = |number: &f64| number.fract() == 0.0 && number.abs() < 9e15;
    text.parse()
        .ok()
        .or_else(|| Some(text.parse().ok().filter(is_exact)? as i64))
}

fn parse_partition(text: &str) -> Result<i32, &'static str> {
    let number = parse_integer(text).and_then(|number| i32::try_from(number).ok());
    number.ok_or("partition must be a whole number")
}

/// Parses a record's timestamp: milliseconds since 1970, or a date with a time zone.
fn parse_timestamp(text: &str) -> Result<i64, String> {
    match parse_integer(text) {
        Some(ms) => Ok(ms),
        None if text.parse::<f64>().is_ok() => {
            Err("timestamp must be a whole number of milliseconds".to_owned())
        }
        None => time::parse_record_date(text),
    }
}

#[cfg(test)]
mod tests;
