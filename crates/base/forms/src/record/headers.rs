//! The headers of a [`super::Draft`]: an object, or a list of objects with `name` and `value`.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::bytes::{set_bytes, text};

/// Headers in one record. No producer needs so many, and each takes memory on its way.
pub const HEADERS_MAX: usize = 100_000;

/// Headers in their order. They share their buffers, so they take about as much memory as their JSON.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Headers {
    names: String,
    values: Vec<u8>,
    lengths: Vec<(u32, Option<u32>)>,
}

impl Headers {
    /// Adds a header.
    pub fn push(&mut self, name: &str, value: Option<&[u8]>) -> Result<(), String> {
        if self.lengths.len() == HEADERS_MAX {
            return Err(format!("a record may have {HEADERS_MAX} headers at most"));
        }
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(|_| "a header is too large");
        self.lengths.push((len(name.as_bytes())?, value.map(len).transpose()?));
        self.names.push_str(name);
        self.values.extend_from_slice(value.unwrap_or_default());
        Ok(())
    }

    /// Names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
        let mut names = self.names.as_str();
        let mut values = self.values.as_slice();
        self.lengths.iter().map(move |&(name_len, value_len)| {
            let name;
            (name, names) = names.split_at(name_len as usize);
            (name, value_len.and_then(|len| values.split_off(..len as usize)))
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
            let value = text(json).map_err(A::Error::custom)?;
            self.push(&name, value.as_deref().map(str::as_bytes)).map_err(A::Error::custom)?;
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Headers, A::Error> {
        while let Some(Entry { name, value }) = list.next_element()? {
            let name = name.ok_or_else(|| A::Error::custom("a header in a list has no name"))?;
            self.push(&name, value.as_deref()).map_err(A::Error::custom)?;
        }
        Ok(self)
    }
}

#[derive(Default)]
struct Entry {
    name: Option<String>,
    value: Option<Vec<u8>>,
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Entry, D::Error> {
        input.deserialize_map(Entry::default())
    }
}

impl<'de> Visitor<'de> for Entry {
    type Value = Entry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a header as an object with name and value")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Entry, A::Error> {
        while let Some((field, json)) = fields.next_entry::<String, _>()? {
            let taken = match field.as_str() {
                "name" => text(json).map(|name| self.name = name),
                "value" | "value_base64" | "value_hex" => set_bytes(&mut self.value, &field, json),
                _ => Err(format!("a header has '{field:.60}'; there are name and value")),
            };
            taken.map_err(A::Error::custom)?;
        }
        Ok(self)
    }
}
