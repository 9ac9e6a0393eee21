//! The headers of a [`super::RecordInput`]: an object, or a list of objects with `name` and
//! `value`.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::bytes::{decode_bytes_field, json_to_text};

/// Headers in one record. No producer needs so many, and each takes memory on its way.
pub const HEADERS_MAX: usize = 100_000;

/// Headers in their order. They share their buffers, so they take about as much memory as their
/// JSON.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Headers {
    names: String,
    values: Vec<u8>,
    name_and_value_lengths: Vec<(u32, Option<u32>)>,
}

impl Headers {
    /// Appends a record header. Fails if there are too many headers, or if this one is too large.
    pub fn push(&mut self, name: &str, value: Option<&[u8]>) -> Result<(), String> {
        if self.name_and_value_lengths.len() == HEADERS_MAX {
            return Err(format!("a record may have {HEADERS_MAX} headers at most"));
        }
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(|_| "a header is too large");
        self.name_and_value_lengths
            .push((len(name.as_bytes())?, value.map(len).transpose()?));
        self.names.push_str(name);
        self.values.extend_from_slice(value.unwrap_or_default());
        Ok(())
    }

    /// Iterates over the headers' names and values. All names share one buffer and all values
    /// another, so they are split off by their stored lengths.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
        let mut names = self.names.as_str();
        let mut values = self.values.as_slice();
        self.name_and_value_lengths
            .iter()
            .map(move |&(name_len, value_len)| {
                let name;
                (name, names) = names.split_at(name_len as usize);
                (
                    name,
                    value_len.and_then(|len| values.split_off(..len as usize)),
                )
            })
    }
}

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Headers, D::Error> {
        input.deserialize_any(Headers::default())
    }
}

impl<'de> Visitor<'de> for Headers {
    type Value = Headers;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("headers as an object or a list of objects")
    }

    fn visit_unit<E>(self) -> Result<Headers, E> {
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Headers, A::Error> {
        while let Some((name, json)) = fields.next_entry::<String, _>()? {
            let value = json_to_text(json).map_err(A::Error::custom)?;
            self.push(&name, value.as_deref().map(str::as_bytes))
                .map_err(A::Error::custom)?;
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Headers, A::Error> {
        while let Some(HeaderEntry { name, value }) = list.next_element()? {
            let name = name.ok_or_else(|| A::Error::custom("a header in a list has no name"))?;
            self.push(&name, value.as_deref())
                .map_err(A::Error::custom)?;
        }
        Ok(self)
    }
}

#[derive(Default)]
struct HeaderEntry {
    name: Option<String>,
    value: Option<Vec<u8>>,
}

impl<'de> Deserialize<'de> for HeaderEntry {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<HeaderEntry, D::Error> {
        input.deserialize_map(HeaderEntry::default())
    }
}

impl<'de> Visitor<'de> for HeaderEntry {
    type Value = HeaderEntry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a header as an object with name and value")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<HeaderEntry, A::Error> {
        while let Some((field, json)) = fields.next_entry::<String, _>()? {
            let result = match field.as_str() {
                "name" => json_to_text(json).map(|name| self.name = name),
                "value" | "value_base64" | "value_hex" => {
                    decode_bytes_field(&mut self.value, &field, json)
                }
                _ => Err(format!(
                    "a header has '{field:.60}'; there are name and value"
                )),
            };
            result.map_err(A::Error::custom)?;
        }
        Ok(self)
    }
}
