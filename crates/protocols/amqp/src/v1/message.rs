//! The sections of a message as a routed message, and the way back.
//!
//! The other protocols get properties that are derived from the sections. The sections themselves
//! travel beside them, after one byte that says what the body is. So AMQP 1.0 loses nothing.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use fields::{Malformed, Properties, Reader, TableBuilder};

use super::address;
use super::types::{Value, put_compound, read_descriptor, skip_value};
use crate::limits::SECTIONS_BYTES_MAX;
use crate::message::{Jms, Message};

const HEADER_SECTION: u64 = 0x70;
const DELIVERY_ANNOTATIONS_SECTION: u64 = 0x71;
const ANNOTATIONS_SECTION: u64 = 0x72;
const PROPERTIES_SECTION: u64 = 0x73;
const APPLICATION_PROPERTIES_SECTION: u64 = 0x74;
const DATA_SECTION: u64 = 0x75;
const VALUE_SECTION: u64 = 0x77;
const FOOTER_SECTION: u64 = 0x78;

/// The number of fields in the properties section.
const PROPERTY_FIELDS: usize = 13;

/// The indexes of the fields in the header section.
mod header_field {
    pub(super) const DURABLE: usize = 0;
    pub(super) const PRIORITY: usize = 1;
    pub(super) const TTL: usize = 2;
}

/// The indexes of the fields in the properties section.
mod property {
    pub(super) const MESSAGE_ID: usize = 0;
    pub(super) const USER_ID: usize = 1;
    pub(super) const TO: usize = 2;
    pub(super) const SUBJECT: usize = 3;
    pub(super) const REPLY_TO: usize = 4;
    pub(super) const CORRELATION_ID: usize = 5;
    pub(super) const CONTENT_TYPE: usize = 6;
    pub(super) const CONTENT_ENCODING: usize = 7;
    pub(super) const CREATION_TIME: usize = 9;
    pub(super) const GROUP_ID: usize = 10;
    pub(super) const GROUP_SEQUENCE: usize = 11;
}

/// The body is the content of one data section, or of one string. Otherwise it is all sections from
/// the body on.
const BODY_IS_DATA: u8 = b'd';
const BODY_IS_TEXT: u8 = b't';
const BODY_IS_ENCODED: u8 = b'e';

/// The header with the container that has sent a message to a topic of JMS, for `noLocal`.
pub(super) const ORIGIN_HEADER: &str = "x-jms-origin";

/// A message that a client has sent.
#[derive(Debug, Default)]
pub struct IncomingMessage<'a> {
    header: Value<'a>,
    annotations: Value<'a>,
    properties: Value<'a>,
    application_properties: Value<'a>,
    sections: Vec<u8>,
    body: &'a [u8],
}

impl<'a> IncomingMessage<'a> {
    /// Parses the sections of an AMQP 1.0 message, but not its body.
    ///
    /// A body of one binary or one string is unwrapped, so that other protocols get its plain
    /// bytes. Any other body stays encoded. `sections` gets one byte that says which, followed by
    /// the encoded annotations and properties.
    pub fn parse(payload: &'a [u8]) -> Result<IncomingMessage<'a>, Malformed> {
        let mut reader = Reader(payload);
        let mut message = IncomingMessage {
            sections: vec![BODY_IS_ENCODED],
            ..IncomingMessage::default()
        };
        let mut previous_code = 0;
        while !reader.0.is_empty() {
            let rest = reader.0;
            let code = read_descriptor(&mut reader)?;
            let (type_code, content) = skip_value(&mut reader)?;
            let section = rest.get(..rest.len() - reader.0.len()).unwrap_or_default();
            if !(HEADER_SECTION..=FOOTER_SECTION).contains(&code)
                || code < previous_code
                || (code == previous_code && code < DATA_SECTION)
            {
                return Err(Malformed(
                    "the sections of a message are unknown or out of order",
                ));
            }
            if code < DATA_SECTION && payload.len() - reader.0.len() > SECTIONS_BYTES_MAX {
                return Err(Malformed(
                    "the sections before the body take more than 64 KiB",
                ));
            }

            let decode_section = || Value::read(&mut Reader(section));
            match (code, type_code) {
                (HEADER_SECTION, _) => message.header = decode_section()?,
                (DELIVERY_ANNOTATIONS_SECTION, _) => {}
                // The type codes of null and of maps.
                (ANNOTATIONS_SECTION, 0x40 | 0xc1 | 0xd1) => {
                    message.annotations = decode_section()?;
                }
                (ANNOTATIONS_SECTION, _) => {
                    return Err(Malformed("the annotations of a message are no map"));
                }
                (PROPERTIES_SECTION, _) => message.properties = decode_section()?,
                (APPLICATION_PROPERTIES_SECTION, _) => {
                    message.application_properties = decode_section()?;
                }
                // An earlier section has begun the encoded body, which includes this one.
                _ if previous_code >= DATA_SECTION => {}
                // A binary, and in the next arm a string, with no section after it.
                (DATA_SECTION, 0xa0 | 0xb0) if reader.0.is_empty() => {
                    message.sections[0] = BODY_IS_DATA;
                    message.body = content;
                }
                (VALUE_SECTION, 0xa1 | 0xb1) if reader.0.is_empty() => {
                    message.sections[0] = BODY_IS_TEXT;
                    message.body = content;
                }
                _ => message.body = rest,
            }

            if (ANNOTATIONS_SECTION..=APPLICATION_PROPERTIES_SECTION).contains(&code) {
                message.sections.extend_from_slice(section);
            }
            previous_code = code;
        }
        Ok(message)
    }

    /// Returns the address in `to`, and whether JMS says that it is a topic.
    pub(super) fn destination(&self) -> Option<(&'a str, bool)> {
        Some((
            self.properties.field(property::TO).text()?,
            // 1 is a topic, and 3 a temporary topic.
            matches!(
                self.annotations.get("x-opt-jms-dest").number(),
                Some(1 | 3_u8)
            ),
        ))
    }

    /// The method and the target of a request to `/management`.
    pub(super) fn management_request(&self) -> Option<(&'a str, &'a str)> {
        self.properties
            .field(property::SUBJECT)
            .text()
            .zip(self.properties.field(property::TO).text())
    }

    /// Encodes the sections of the response to this `/management` request. The HTTP-like `status`
    /// is its subject, the request's message id its correlation id, and `body` an encoded value.
    pub(super) fn encode_management_response(&self, status: &str, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let correlation_id = self.properties.field(property::MESSAGE_ID).clone();
        let properties = [
            Value::Null,
            Value::Null,
            Value::Null,
            Value::Text(status),
            Value::Null,
            correlation_id,
        ];
        Value::composite(PROPERTIES_SECTION, properties).write(&mut out);
        let application = Value::Map(vec![Value::Text("http:response"), Value::Text("1.1")]);
        Value::Described(APPLICATION_PROPERTIES_SECTION, Box::new(application)).write(&mut out);
        // The descriptor of an `amqp-value` section.
        out.extend([0, 0x53, 0x77]);
        out.extend_from_slice(body);
        out
    }

    /// The value in its body.
    pub(super) fn body_value(&self) -> Result<Value<'a>, Malformed> {
        let small = self.body.get(..SECTIONS_BYTES_MAX).unwrap_or(self.body);
        Ok(Value::read(&mut Reader(small))?
            .without_descriptor()
            .clone())
    }

    /// Converts this AMQP 1.0 message to the broker's form, for publishing to `exchange` with
    /// `key`. That has AMQP 0-9-1 properties, derived here, and keeps the original sections too.
    /// `origin` is the sending container, which JMS's `noLocal` needs.
    #[must_use]
    pub fn to_message<'b>(
        &'b self,
        exchange: &'b str,
        key: &'b str,
        origin: Option<&str>,
        now_ms: i64,
    ) -> Message<'b> {
        let header = &self.header;
        let fields_section = &self.properties;
        let mut table = TableBuilder::default();
        if let Some(origin) = origin {
            table.put(ORIGIN_HEADER, fields::Value::text(origin));
        }
        for [name, value] in self.application_properties.entries() {
            let name = name.text().filter(|name| name.len() <= u8::MAX.into());
            // AMQP 0-9-1 has no UUID, so other protocols get its text.
            let uuid = matches!(value, Value::Uuid(_))
                .then(|| id_to_string(value))
                .flatten();
            let field = uuid
                .as_deref()
                .map(fields::Value::text)
                .or_else(|| value_to_field(value));
            if let Some((name, value)) = name.zip(field) {
                table.put(name, value);
            }
        }

        let message_id = id_to_string(fields_section.field(property::MESSAGE_ID));
        let correlation_id = id_to_string(fields_section.field(property::CORRELATION_ID));
        let reply_to = fields_section
            .field(property::REPLY_TO)
            .text()
            .map(address::to_queue_name);
        let ttl = header
            .field(header_field::TTL)
            .number::<u32>()
            .map(|ms| ms.to_string());
        fn short_string(text: Option<&str>) -> Option<&[u8]> {
            text.map(str::as_bytes)
                .filter(|bytes| bytes.len() <= u8::MAX.into())
        }

        let is_jms = *self.annotations.get("x-opt-jms-msg-type") != Value::Null;
        let is_encoded = self.sections.first() == Some(&BODY_IS_ENCODED) && !self.body.is_empty();
        let properties = Properties {
            content_type: short_string(fields_section.field(property::CONTENT_TYPE).text()),
            content_encoding: short_string(
                fields_section
                    .field(property::CONTENT_ENCODING)
                    .text()
                    .or(is_encoded.then_some("amqp-1.0")),
            ),
            headers: Some(table.table()).filter(|table| !table.encoded().is_empty()),
            delivery_mode: Some(if header.field(header_field::DURABLE).is_true() {
                2
            } else {
                1
            }),
            // JMS leaves its default priority of 4 out.
            priority: header
                .field(header_field::PRIORITY)
                .number()
                .or(is_jms.then_some(4)),
            correlation_id: short_string(correlation_id.as_deref()),
            reply_to: short_string(reply_to.as_deref()),
            expiration: short_string(ttl.as_deref()),
            message_id: short_string(message_id.as_deref()),
            timestamp: fields_section
                .field(property::CREATION_TIME)
                .number::<u64>()
                .map(|ms| ms / 1_000),
            kind: short_string(fields_section.field(property::SUBJECT).text()),
            user_id: fields_section
                .field(property::USER_ID)
                .binary()
                .filter(|user_id| !user_id.is_empty()),
            ..Properties::default()
        };

        let delay_end_ms = self
            .annotations
            .get("x-opt-delivery-delay")
            .number()
            .map(|delay_ms| now_ms.saturating_add(delay_ms));
        let due_ms = self
            .annotations
            .get("x-opt-delivery-time")
            .number()
            .or(delay_end_ms)
            .filter(|ms| *ms > now_ms);

        Message {
            exchange,
            key,
            properties: properties.encode().into(),
            body: self.body,
            sections: Some(&self.sections),
            due_ms,
            jms: Jms {
                group: fields_section.field(property::GROUP_ID).text(),
                sequence: fields_section.field(property::GROUP_SEQUENCE).number(),
                // The property `timestamp` has only seconds, so this is needed only for a finer
                // time.
                created_ms: fields_section
                    .field(property::CREATION_TIME)
                    .number::<u64>()
                    .filter(|ms| ms % 1_000 != 0),
            },
            broker_death_count: 0,
            encrypted_bcc: None,
            has_derived_id: false,
            is_edited: false,
        }
    }
}

/// Converts an AMQP 1.0 message id or correlation id to a string. `None` if it has no such form.
fn id_to_string<'a>(id: &Value<'a>) -> Option<Cow<'a, str>> {
    match *id {
        Value::Text(text) => Some(text.into()),
        Value::Binary(bytes) => str::from_utf8(bytes).ok().map(Into::into),
        Value::Unsigned(number, _) => Some(number.to_string().into()),
        Value::Uuid(uuid) => {
            let hex = format!("{uuid:032x}");
            Some(
                format!(
                    "urn:uuid:{}-{}-{}-{}-{}",
                    &hex[..8],
                    &hex[8..12],
                    &hex[12..16],
                    &hex[16..20],
                    &hex[20..]
                )
                .into(),
            )
        }
        _ => None,
    }
}

/// Converts a value of AMQP 1.0 to a field of AMQP 0-9-1. `None` if there is no equivalent.
pub(super) fn value_to_field<'a>(value: &Value<'a>) -> Option<fields::Value<'a>> {
    Some(match *value {
        Value::Null => fields::Value::Void,
        Value::Bool(flag) => fields::Value::Bool(flag),
        // The letters are the field types of integers with 1, 2, 4 and 8 bytes.
        Value::Signed(integer, width) => {
            fields::Value::Integer(integer, *b"bsIl".get(width.trailing_zeros() as usize)?)
        }
        Value::Unsigned(integer, width) => fields::Value::Integer(
            integer.try_into().ok()?,
            *b"Buil".get(width.trailing_zeros() as usize)?,
        ),
        Value::Float(float) => fields::Value::Float(float),
        Value::Double(double) => fields::Value::Double(double),
        Value::Time(ms) => fields::Value::Time((ms / 1_000).try_into().ok()?),
        Value::Binary(bytes) => fields::Value::Bytes(bytes),
        Value::Text(text) | Value::Symbol(text) => fields::Value::text(text),
        _ => return None,
    })
}

/// Converts a field of AMQP 0-9-1 to a value of AMQP 1.0. `None` if there is no equivalent.
pub(super) fn field_to_value(field: fields::Value<'_>) -> Option<Value<'_>> {
    Some(match field {
        fields::Value::Void => Value::Null,
        fields::Value::Bool(flag) => Value::Bool(flag),
        // The letter is the field type. An unsigned integer (`B`, `u`) becomes the next wider
        // signed one.
        fields::Value::Integer(integer, b'b') => Value::Signed(integer, 1),
        fields::Value::Integer(integer, b'B' | b's') => Value::Signed(integer, 2),
        fields::Value::Integer(integer, b'u' | b'I') => Value::Signed(integer, 4),
        fields::Value::Integer(integer, _) => Value::Signed(integer, 8),
        fields::Value::Float(float) => Value::Float(float),
        fields::Value::Double(double) => Value::Double(double),
        fields::Value::Time(seconds) => {
            Value::Time(i64::try_from(seconds).ok()?.checked_mul(1_000)?)
        }
        fields::Value::Text(bytes) => {
            str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::Text)
        }
        fields::Value::Bytes(bytes) => Value::Binary(bytes),
        fields::Value::Decimal(..) | fields::Value::Array(_) | fields::Value::Table(_) => {
            return None;
        }
    })
}

/// Encodes an AMQP 1.0 delivery up to where the bytes of its body begin, so that the body need not
/// be copied.
///
/// The publisher's stored sections are used if there are any, and they name no other user than the
/// one that the broker has checked. Otherwise the sections are derived from the AMQP 0-9-1
/// properties.
#[must_use]
pub fn encode_delivery_prefix(
    message: &Message<'_>,
    failed_deliveries: u32,
    is_first_acquirer: bool,
) -> Vec<u8> {
    let properties = message.parsed_properties();
    let mut out = Vec::with_capacity(256);
    let ttl = properties
        .expiration
        .and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let header = [
        Value::Bool(properties.delivery_mode == Some(2)),
        properties
            .priority
            .map_or(Value::Null, |priority| Value::Unsigned(priority.into(), 1)),
        ttl.map_or(Value::Null, Value::uint),
        Value::Bool(is_first_acquirer),
        Value::uint(failed_deliveries),
    ];

    Value::composite(HEADER_SECTION, header).write(&mut out);
    let (body_kind, sections) = message
        .sections
        .and_then(<[u8]>::split_first)
        .filter(|(body_kind, encoded_sections)| {
            let encoded_body = if **body_kind == BODY_IS_ENCODED {
                message.body
            } else {
                &[]
            };
            has_only_verified_user_id(properties.user_id, encoded_sections, encoded_body)
                == Ok(true)
        })
        .unzip();
    match put_annotations(message, &properties, sections, &mut out) {
        Some(later_sections) if message.is_edited => {
            put_edited_sections(message, later_sections, &mut out);
        }
        Some(later_sections) => out.extend_from_slice(later_sections),
        None => put_derived_sections(&properties, &mut out),
    }

    // Begins an `amqp-value` section with a string, or a `data` section. An encoded body has its
    // own.
    match body_kind {
        Some(&BODY_IS_ENCODED) => return out,
        Some(&BODY_IS_TEXT) => out.extend([0, 0x53, 0x77, 0xb1]),
        _ => out.extend([0, 0x53, 0x75, 0xb0]),
    }

    out.extend(
        u32::try_from(message.body.len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    out
}

/// Whether the stored AMQP 1.0 sections name no other user than `user_id`, which the broker has
/// checked. A client of another protocol can write any bytes as sections, and as an encoded body.
fn has_only_verified_user_id(
    user_id: Option<&[u8]>,
    sections: &[u8],
    encoded_body: &[u8],
) -> Result<bool, Malformed> {
    for bytes in [sections, encoded_body] {
        let mut reader = Reader(bytes);
        while !reader.0.is_empty() {
            let mut section = Reader(reader.0);
            let code = read_descriptor(&mut reader)?;
            skip_value(&mut reader)?;
            if code != PROPERTIES_SECTION {
                continue;
            }

            let is_verified = match *Value::read(&mut section)?.field(property::USER_ID) {
                Value::Null | Value::Binary([]) => true,
                Value::Binary(claimed) => Some(claimed) == user_id,
                _ => false,
            };
            if !is_verified {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The headers that have a value in AMQP 1.0, each once.
fn convertible_headers<'a>(
    properties: &Properties<'a>,
) -> impl Iterator<Item = (&'a str, Value<'a>)> {
    let mut seen = HashSet::new();
    properties
        .headers
        .into_iter()
        .flatten()
        .filter_map(move |(name, value)| {
            str::from_utf8(name)
                .ok()
                .filter(|name| seen.insert(*name))
                .zip(field_to_value(value))
        })
}

/// As in RabbitMQ, headers that begin with `x-` are annotations.
fn is_annotation(name: &str) -> bool {
    name.starts_with("x-") && name.is_ascii()
}

/// Writes the message annotations of a delivery: the broker's own, merged with those in the
/// publisher's encoded `sections`. Returns the sections that follow the annotations, or `None` if
/// `sections` is.
fn put_annotations<'a>(
    message: &Message<'_>,
    properties: &Properties<'_>,
    sections: Option<&'a [u8]>,
    out: &mut Vec<u8>,
) -> Option<&'a [u8]> {
    let mut broker_annotations = vec![
        ("x-exchange", Value::Text(message.exchange)),
        ("x-routing-key", Value::Text(message.key)),
    ];

    // A broker must not change the publisher's own sections, so an id that it has derived becomes
    // an annotation.
    let annotates_id = message.has_derived_id && sections.is_some();
    let derived_id = if annotates_id {
        properties.message_id
    } else {
        None
    };
    let derived_id = derived_id.and_then(|bytes| str::from_utf8(bytes).ok());
    broker_annotations.extend(derived_id.map(|id| ("x-message-id", Value::Text(id))));

    // The publisher's own sections have its `x-` headers already, so only the broker's are
    // added. Otherwise all are, but Qpid JMS casts those with `x-opt-` to types of its own.
    let becomes_annotation = |name: &str| match sections.filter(|_| !message.is_edited) {
        Some(_) => {
            name.starts_with("x-first-death-")
                || name.starts_with("x-last-death-")
                || name == "x-stream-offset"
        }
        None => {
            is_annotation(name)
                && !name.starts_with("x-opt-")
                && !matches!(name, "x-exchange" | "x-routing-key")
        }
    };

    broker_annotations
        .extend(convertible_headers(properties).filter(|(name, _)| becomes_annotation(name)));
    let mut publisher_entries = Vec::new();
    let mut reader = Reader(sections.unwrap_or_default());
    let rest = match read_descriptor(&mut reader)
        .ok()
        .filter(|code| *code == ANNOTATIONS_SECTION)
        .and_then(|_| skip_value(&mut reader).ok())
    {
        Some((type_code, content)) => {
            // Skips the map's count, which has one byte or four. The values stay as they are
            // encoded.
            let mut map = Reader(
                content
                    .get(if type_code == 0xc1 { 1 } else { 4 }..)
                    .unwrap_or_default(),
            );
            while let (start, Ok(key), Ok(_)) = (map.0, Value::read(&mut map), skip_value(&mut map))
            {
                let is_replaced = broker_annotations
                    .iter()
                    .any(|(name, _)| key.text() == Some(*name));
                if !is_replaced {
                    publisher_entries.extend(start.get(..start.len() - map.0.len()));
                }
            }
            Some(reader.0)
        }
        None => sections,
    };

    // The descriptor of the section, and then a map.
    out.extend([0, 0x53, 0x72]);
    put_compound(
        out,
        0xd1,
        2 * (broker_annotations.len() + publisher_entries.len()),
        |out| {
            publisher_entries
                .iter()
                .for_each(|entry| out.extend_from_slice(entry));
            broker_annotations
                .into_iter()
                .flat_map(|(name, value)| [Value::Symbol(name), value])
                .for_each(|value| value.write(out));
        },
    );
    rest
}

/// Writes the properties and the application properties for a message that did not come through
/// AMQP 1.0.
fn put_derived_sections(properties: &Properties<'_>, out: &mut Vec<u8>) {
    let application = Vec::from_iter(
        convertible_headers(properties)
            .filter(|(name, _)| !is_annotation(name))
            .flat_map(|(name, value)| [Value::Text(name), value]),
    );
    let reply_to = reply_address(properties);

    Value::composite(
        PROPERTIES_SECTION,
        property_fields(properties, reply_to.as_deref()),
    )
    .write(out);
    if !application.is_empty() {
        Value::Described(
            APPLICATION_PROPERTIES_SECTION,
            Box::new(Value::Map(application)),
        )
        .write(out);
    }
}

fn reply_address(properties: &Properties<'_>) -> Option<String> {
    str::from_utf8(properties.reply_to?)
        .ok()
        .map(address::from_queue_name)
}

/// Builds the first fields of AMQP 1.0's properties section from AMQP 0-9-1 properties: message id,
/// user id, `to`, subject, reply-to, correlation id, content type, content encoding, expiry time
/// and creation time.
fn property_fields<'a>(properties: &Properties<'a>, reply_to: Option<&'a str>) -> [Value<'a>; 10] {
    fn text<'a>(bytes: Option<&'a [u8]>, kind: fn(&'a str) -> Value<'a>) -> Value<'a> {
        bytes
            .and_then(|bytes| str::from_utf8(bytes).ok())
            .map_or(Value::Null, kind)
    }
    [
        text(properties.message_id, Value::Text),
        properties.user_id.map_or(Value::Null, Value::Binary),
        Value::Null,
        text(properties.kind, Value::Text),
        reply_to.map_or(Value::Null, Value::Text),
        text(properties.correlation_id, Value::Text),
        text(
            properties.content_type.filter(|text| text.is_ascii()),
            Value::Symbol,
        ),
        text(
            properties.content_encoding.filter(|text| text.is_ascii()),
            Value::Symbol,
        ),
        Value::Null,
        properties
            .timestamp
            .map(fields::Value::Time)
            .and_then(field_to_value)
            .unwrap_or_default(),
    ]
}

/// Writes the publisher's AMQP 1.0 properties and application properties from the `stored`
/// sections, with the changes that a program has made to the record's headers. To find those, it
/// converts the stored sections again, and compares.
///
/// An unchanged value keeps its type of AMQP 1.0, such as a UUID, which a header cannot hold.
fn put_edited_sections(message: &Message<'_>, stored: &[u8], out: &mut Vec<u8>) {
    let mut edited = message.parsed_properties();
    let Ok(mut published) = IncomingMessage::parse(stored) else {
        return put_derived_sections(&edited, out);
    };
    // The derived content encoding depends on the kind of the body.
    published.sections = message.sections.unwrap_or_default().to_vec();
    published.body = message.body;
    let unedited_message = published.to_message("", "", None, 0);
    let unedited = unedited_message.parsed_properties();
    if message.has_derived_id {
        edited.message_id = unedited.message_id;
    }

    let old_reply_to = reply_address(&unedited);
    let new_reply_to = reply_address(&edited);
    let old_fields = property_fields(&unedited, old_reply_to.as_deref());
    let new_fields = property_fields(&edited, new_reply_to.as_deref());
    let merged_fields: [_; PROPERTY_FIELDS] =
        std::array::from_fn(|index| match new_fields.get(index) {
            Some(new_field) if old_fields.get(index) != Some(new_field) => new_field.clone(),
            _ => published.properties.field(index).clone(),
        });
    Value::composite(PROPERTIES_SECTION, merged_fields).write(out);

    let old_headers = HashMap::<_, _>::from_iter(convertible_headers(&unedited));
    let new_headers = HashMap::<_, _>::from_iter(convertible_headers(&edited));
    let is_unchanged = |name: &str| old_headers.get(name) == new_headers.get(name);
    let unchanged = published.application_properties.entries();
    let unchanged = unchanged.filter(|[name, _]| name.text().is_none_or(is_unchanged));
    let changed = convertible_headers(&edited).filter(|(name, _)| {
        !is_unchanged(name) && (old_headers.contains_key(name) || !is_annotation(name))
    });
    let changed = changed.flat_map(|(name, value)| [Value::Text(name), value]);
    let application = Vec::from_iter(unchanged.flatten().cloned().chain(changed));
    if !application.is_empty() {
        Value::Described(
            APPLICATION_PROPERTIES_SECTION,
            Box::new(Value::Map(application)),
        )
        .write(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `user-id` that a consumer gets, if the checked properties name `shop`.
    fn delivered_user(sections: &[u8], body: &[u8]) -> Vec<u8> {
        let properties = Properties {
            user_id: Some(b"shop"),
            ..Properties::default()
        }
        .encode();
        let message = Message {
            properties: properties.into(),
            sections: Some(sections),
            body,
            ..Message::default()
        };
        let payload = [&encode_delivery_prefix(&message, 0, true)[..], body].concat();
        IncomingMessage::parse(&payload)
            .unwrap()
            .properties
            .field(1)
            .binary()
            .unwrap_or_default()
            .to_vec()
    }

    fn properties_section(user_id: Value<'_>) -> Vec<u8> {
        let mut section = Vec::new();
        Value::composite(PROPERTIES_SECTION, [Value::Null, user_id]).write(&mut section);
        section
    }

    #[test]
    fn an_edited_header_leaves_the_other_fields_as_they_were_published() {
        let application = |stage| {
            let entries = [
                Value::Text("order"),
                Value::Uuid(9),
                Value::Text("stage"),
                stage,
            ];
            Value::Described(
                APPLICATION_PROPERTIES_SECTION,
                Box::new(Value::Map(entries.into())),
            )
        };
        let payload = |stage| {
            let mut payload = Vec::new();
            let standard = [Value::Uuid(7), Value::Null, Value::Text("/queues/orders")];
            Value::composite(PROPERTIES_SECTION, standard).write(&mut payload);
            application(Value::Text(stage)).write(&mut payload);
            payload
        };
        let published = payload("new");
        let published = IncomingMessage::parse(&published).unwrap();
        let checked = payload("checked");
        let checked = IncomingMessage::parse(&checked).unwrap();
        let message = Message {
            properties: checked.to_message("", "", None, 0).properties,
            is_edited: true,
            ..published.to_message("", "", None, 0)
        };

        let header = message.parsed_properties().headers.unwrap().get("order");
        let uuid = "urn:uuid:00000000-0000-0000-0000-000000000009";
        assert_eq!(
            header,
            Some(fields::Value::text(uuid)),
            "for other protocols"
        );

        let delivered = encode_delivery_prefix(&message, 0, true);
        let delivered = IncomingMessage::parse(&delivered).unwrap();
        assert_eq!(*delivered.properties.field(0), Value::Uuid(7));
        assert_eq!(delivered.properties.field(2).text(), Some("/queues/orders"));
        assert_eq!(
            delivered.application_properties,
            application(Value::Text("checked"))
        );
    }

    #[test]
    fn stored_sections_cannot_name_another_user() {
        let in_head = |user_id| [&[BODY_IS_DATA][..], &properties_section(user_id)].concat();
        assert_eq!(
            delivered_user(&in_head(Value::Null), b"x"),
            b"",
            "the sections were dropped"
        );
        assert_eq!(
            delivered_user(&in_head(Value::Binary(b"admin")), b"x"),
            b"shop"
        );
        assert_eq!(
            delivered_user(&in_head(Value::Text("admin")), b"x"),
            b"shop"
        );

        let in_body = properties_section(Value::Binary(b"admin"));
        assert_eq!(delivered_user(&[BODY_IS_ENCODED], &in_body), b"shop");
    }
}
