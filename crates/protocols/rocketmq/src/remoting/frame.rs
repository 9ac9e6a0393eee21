//! Frames: a header in JSON or in binary form, and a body. No I/O.
//!
//! The bytes are not trusted. A declared length is checked against the bytes that are there.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::io::Write as _;

use bytes::{Buf, BufMut, Bytes};
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::limits::{FIELDS_MAX, HEADER_BYTES_MAX};

/// The length before every frame.
pub(crate) const PREFIX_LEN: usize = 4;

/// The version that the broker reports, which is that of RocketMQ 5.0.0. Java's client rejects SQL
/// filters with much older brokers.
const VERSION: i16 = 413;

const RESPONSE_FLAG: i32 = 1;
const ONE_WAY_FLAG: i32 = 2;

/// The names of languages, in the order of their numbers.
const LANGUAGES: [&str; 13] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP",
    "OMS", "RUST",
];

/// The parts of a request's header that its response needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestHead {
    /// The correlation id.
    opaque: i32,
    flag: i32,
    is_binary: bool,
    /// The client would misread an error response, so it gets none and times out.
    pub suppresses_errors: bool,
}

impl RequestHead {
    pub(crate) fn is_response(self) -> bool {
        self.flag & RESPONSE_FLAG != 0
    }

    pub(crate) fn is_one_way(self) -> bool {
        self.flag & ONE_WAY_FLAG != 0
    }
}

/// A frame of a client.
#[derive(Debug)]
pub(crate) struct Request {
    pub head: RequestHead,
    pub code: i32,
    pub language: &'static str,
    pub version: i32,
    pub fields: HeaderFields,
    pub body: Bytes,
}

/// Names and values, one after the other in one text.
#[derive(Debug, Default)]
pub(crate) struct HeaderFields {
    text: String,
    /// Where each name begins, where its value begins, and where that ends.
    spans: Vec<[usize; 3]>,
}

impl HeaderFields {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let part = |range| self.text.get(range).unwrap_or_default();
        self.spans
            .iter()
            .map(move |&[name, value, end]| (part(name..value), part(value..end)))
    }

    /// Returns the value of the header field `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        // A send looks up ten fields, whose names have one letter each, so compare the lengths
        // first and then byte by byte.
        let text = self.text.as_bytes();
        let name = name.as_bytes();
        let has_name = |&&[start, value_start, _]: &&[usize; 3]| {
            value_start - start == name.len()
                && text.iter().skip(start).zip(name).all(|(a, b)| a == b)
        };
        self.spans
            .iter()
            .find(has_name)
            .and_then(|&[_, value_start, end]| self.text.get(value_start..end))
    }

    /// Ends the field that was just appended to `text`, given where its name and its value begin.
    /// `None` if there are too many fields.
    fn finish_field(&mut self, name_start: usize, value_start: usize) -> Option<()> {
        (self.spans.len() < FIELDS_MAX)
            .then(|| self.spans.push([name_start, value_start, self.text.len()]))
    }
}

/// The length of the frame that the input begins with, including its prefix.
pub(crate) fn frame_len(input: &[u8]) -> Option<usize> {
    let len = usize::try_from(u32::from_be_bytes(*input.first_chunk()?)).ok()?;
    Some(len.saturating_add(PREFIX_LEN))
}

/// Decodes a whole frame of RocketMQ's Remoting protocol: its length, the header's encoding (JSON
/// or binary) and length, the header, and the body. `None` if it is malformed.
pub(crate) fn decode(mut frame: Bytes) -> Option<Request> {
    frame.try_get_u32().ok()?;
    let encoding = frame.try_get_u8().ok()?;
    let header_len = usize::try_from(frame.try_get_uint(3).ok()?).ok()?;
    let header = frame
        .get(..header_len)
        .filter(|header| header.len() <= HEADER_BYTES_MAX)?;
    let request = match encoding {
        0 => parse_json_header(header)?,
        1 => parse_binary_header(header)?,
        _ => return None,
    };
    Some(Request {
        body: frame.slice(header_len..),
        ..request
    })
}

/// Parses a header in RocketMQ's binary encoding into a request without a body. `None` if it is
/// malformed.
fn parse_binary_header(mut header: &[u8]) -> Option<Request> {
    /// Takes a string of bytes that follows its length, which has `prefix_len` bytes.
    fn take<'a>(bytes: &mut &'a [u8], prefix_len: usize) -> Option<&'a [u8]> {
        let len = bytes.try_get_uint(prefix_len).ok()?.try_into().ok()?;
        bytes.split_off(..len)
    }

    let code = header.try_get_i16().ok()?.into();
    let language = usize::from(header.try_get_u8().ok()?);
    let version = header.try_get_i16().ok()?.into();
    let head = RequestHead {
        opaque: header.try_get_i32().ok()?,
        flag: header.try_get_i32().ok()?,
        is_binary: true,
        suppresses_errors: false,
    };

    let _remark = take(&mut header, 4)?;
    let mut rest = take(&mut header, 4)?;
    let mut fields = HeaderFields::default();
    while !rest.is_empty() {
        let name_start = fields.text.len();
        fields
            .text
            .push_str(&String::from_utf8_lossy(take(&mut rest, 2)?));
        let value_start = fields.text.len();
        fields
            .text
            .push_str(&String::from_utf8_lossy(take(&mut rest, 4)?));
        fields.finish_field(name_start, value_start)?;
    }

    let language = LANGUAGES.get(language).unwrap_or(&"OTHER");
    Some(Request {
        head,
        code,
        language,
        version,
        fields,
        body: Bytes::new(),
    })
}

#[derive(Deserialize)]
struct JsonHeader<'a> {
    code: i32,
    #[serde(default, borrow)]
    language: Cow<'a, str>,
    #[serde(default)]
    version: i32,
    #[serde(default)]
    opaque: i32,
    #[serde(default)]
    flag: i32,
    #[serde(rename = "extFields")]
    fields: Option<HeaderFields>,
}

/// Parses a header in RocketMQ's JSON encoding into a request without a body. `None` if it is
/// malformed.
fn parse_json_header(header: &[u8]) -> Option<Request> {
    let text =
        str::from_utf8(header).map_or_else(|_| String::from_utf8_lossy(header), Cow::Borrowed);
    let JsonHeader {
        code,
        language,
        version,
        opaque,
        flag,
        fields,
    } = serde_json::from_str(&text).ok()?;
    let language = LANGUAGES
        .iter()
        .find(|name| **name == language)
        .unwrap_or(&"OTHER");
    let head = RequestHead {
        opaque,
        flag,
        is_binary: false,
        suppresses_errors: false,
    };
    let fields = fields.unwrap_or_default();
    Some(Request {
        head,
        code,
        language,
        version,
        fields,
        body: Bytes::new(),
    })
}

impl<'de> Deserialize<'de> for HeaderFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HeaderFields, D::Error> {
        deserializer.deserialize_map(HeaderFields {
            text: String::with_capacity(384),
            spans: Vec::with_capacity(16),
        })
    }
}

impl<'de> Visitor<'de> for HeaderFields {
    type Value = HeaderFields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fields")
    }

    /// Appends each name and value of a JSON object to one shared string, which avoids an
    /// allocation for each field.
    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<HeaderFields, A::Error> {
        let mut name_start = 0;
        while map.next_key_seed(TextAppender(&mut self.text))?.is_some() {
            let value_start = self.text.len();
            map.next_value_seed(TextAppender(&mut self.text))?;
            self.finish_field(name_start, value_start)
                .ok_or_else(|| A::Error::custom("too many fields"))?;
            name_start = self.text.len();
        }
        Ok(self)
    }
}

/// Appends a JSON value as text. Some clients write numbers without quotes.
struct TextAppender<'a>(&'a mut String);

impl<'de> DeserializeSeed<'de> for TextAppender<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for TextAppender<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.0.push_str(text);
        Ok(())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        write!(self.0, "{number}").map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        write!(self.0, "{number}").map_err(E::custom)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        write!(self.0, "{value}").map_err(E::custom)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}

/// A frame of the broker: a response, or a request of its own.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    pub code: i16,
    pub remark: String,
    pub fields: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl Frame {
    pub(crate) fn new(code: i16) -> Frame {
        Frame {
            code,
            ..Frame::default()
        }
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl fmt::Display) -> Frame {
        self.fields.push((name, value.to_string()));
        self
    }

    /// A success with a body.
    pub(crate) fn with_body(body: impl fmt::Display) -> Frame {
        Frame {
            body: body.to_string().into_bytes(),
            ..Frame::default()
        }
    }

    /// Writes the frame as the response to a request, in the request's encoding.
    pub(crate) fn answer(&self, to: RequestHead, out: &mut Vec<u8>) {
        self.write(
            RequestHead {
                flag: RESPONSE_FLAG,
                ..to
            },
            out,
        );
    }

    /// Encodes the frame as a one-way request from the broker to a client.
    pub(crate) fn notice(&self) -> Bytes {
        let mut out = Vec::new();
        self.write(
            RequestHead {
                opaque: 0,
                flag: ONE_WAY_FLAG,
                is_binary: false,
                suppresses_errors: false,
            },
            &mut out,
        );
        out.into()
    }

    /// Appends the frame to `out`: the two lengths, the header in the encoding of `head`, and the
    /// body.
    fn write(&self, head: RequestHead, out: &mut Vec<u8>) {
        let start = out.len();
        // A placeholder for the two lengths, which are known only at the end.
        out.put_u64(0);
        if head.is_binary {
            self.write_binary(head, out);
        } else {
            // Writing to a vector cannot fail.
            drop(self.write_json(head, out));
        }

        // The top byte of the header's length holds its encoding.
        let header_len =
            len32(out.len() - start - 2 * PREFIX_LEN) | u32::from(head.is_binary) << 24;
        out.extend_from_slice(&self.body);
        let frame_len = len32(out.len() - start - PREFIX_LEN);
        if let Some(mut lengths) = out.get_mut(start..) {
            lengths.put_u32(frame_len);
            lengths.put_u32(header_len);
        }
    }

    /// Appends the header in RocketMQ's binary encoding. Each field takes 6 bytes for the lengths
    /// of its name (2) and its value (4).
    fn write_binary(&self, head: RequestHead, out: &mut Vec<u8>) {
        out.put_i16(self.code);
        // The language: Java.
        out.put_u8(0);
        out.put_i16(VERSION);
        out.put_i32(head.opaque);
        out.put_i32(head.flag);
        out.put_u32(len32(self.remark.len()));
        out.put_slice(self.remark.as_bytes());
        out.put_u32(len32(
            self.fields
                .iter()
                .map(|(name, value)| 6 + name.len() + value.len())
                .sum(),
        ));

        for (name, value) in &self.fields {
            out.put_uint(len32(name.len()).into(), 2);
            out.put_slice(name.as_bytes());
            out.put_u32(len32(value.len()));
            out.put_slice(value.as_bytes());
        }
    }

    /// Appends the header as JSON. The names of the fields are written without escaping.
    fn write_json(
        &self,
        RequestHead { opaque, flag, .. }: RequestHead,
        out: &mut Vec<u8>,
    ) -> std::io::Result<()> {
        write!(
            out,
            r#"{{"code":{},"flag":{flag},"language":"JAVA","opaque":{opaque},"version":{VERSION}"#,
            self.code
        )?;
        if !self.remark.is_empty() {
            out.put_slice(br#","remark":"#);
            serde_json::to_writer(&mut *out, &self.remark)?;
        }

        out.put_slice(br#","extFields":{"#);
        for (index, (name, value)) in self.fields.iter().enumerate() {
            out.put_slice(if index == 0 { b"\"" } else { b",\"" });
            out.put_slice(name.as_bytes());
            out.put_slice(b"\":");
            serde_json::to_writer(&mut *out, value)?;
        }
        out.write_all(b"}}")
    }
}

pub(crate) fn len32(len: usize) -> u32 {
    len.try_into().unwrap_or(u32::MAX)
}
