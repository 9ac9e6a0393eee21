//! The sections of a message as a routed message, and the way back.
//!
//! The other protocols get properties that are derived from the sections. The sections themselves travel beside them, after
//! one byte that says what the body is. So AMQP 1.0 loses nothing.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use fields::{Malformed, Properties, Reader, TableBuilder};

use super::address;
use super::types::{Value, compound, descriptor, skip};
use crate::limits::SECTIONS_BYTES_MAX;
use crate::message::{Jms, Message};

const HEADER: u64 = 0x70;
const DELIVERY_ANNOTATIONS: u64 = 0x71;
const ANNOTATIONS: u64 = 0x72;
const PROPERTIES: u64 = 0x73;
const APPLICATION: u64 = 0x74;
const DATA: u64 = 0x75;
const VALUE: u64 = 0x77;
const FOOTER: u64 = 0x78;

/// The number of fields in the properties section.
const PROPERTY_FIELDS: usize = 13;

/// The body is the content of one data section, or of one string. Otherwise it is all sections from the body on.
const IS_DATA: u8 = b'd';
const IS_TEXT: u8 = b't';
const IS_ENCODED: u8 = b'e';

/// The header with the container that has sent a message to a topic of JMS, for `noLocal`.
pub(super) const ORIGIN: &str = "x-jms-origin";

/// A message that a client has sent.
#[derive(Debug, Default)]
pub struct Received<'a> {
    header: Value<'a>,
    annotations: Value<'a>,
    properties: Value<'a>,
    application: Value<'a>,
    sections: Vec<u8>,
    body: &'a [u8],
}

impl<'a> Received<'a> {
    /// Reads all sections but the body.
    pub fn parse(payload: &'a [u8]) -> Result<Received<'a>, Malformed> {
        let mut reader = Reader(payload);
        let mut message = Received { sections: vec![IS_ENCODED], ..Received::default() };
        let mut last = 0;
        while !reader.0.is_empty() {
            let rest = reader.0;
            let code = descriptor(&mut reader)?;
            let (kind, content) = skip(&mut reader)?;
            let section = rest.get(..rest.len() - reader.0.len()).unwrap_or_default();
            if !(HEADER..=FOOTER).contains(&code) || code < last || (code == last && code < DATA) {
                return Err(Malformed("the sections of a message are unknown or out of order"));
            }
            if code < DATA && payload.len() - reader.0.len() > SECTIONS_BYTES_MAX {
                return Err(Malformed("the sections before the body take more than 64 KiB"));
            }

            let read = || Value::read(&mut Reader(section));
            match (code, kind) {
                (HEADER, _) => message.header = read()?,
                (DELIVERY_ANNOTATIONS, _) => {}
                (ANNOTATIONS, 0x40 | 0xc1 | 0xd1) => message.annotations = read()?,
                (ANNOTATIONS, _) => {
                    return Err(Malformed("the annotations of a message are no map"));
                }
                (PROPERTIES, _) => message.properties = read()?,
                (APPLICATION, _) => message.application = read()?,
                _ if last >= DATA => {}
                (DATA, 0xa0 | 0xb0) if reader.0.is_empty() => {
                    message.sections[0] = IS_DATA;
                    message.body = content;
                }
                (VALUE, 0xa1 | 0xb1) if reader.0.is_empty() => {
                    message.sections[0] = IS_TEXT;
                    message.body = content;
                }
                _ => message.body = rest,
            }

            if (ANNOTATIONS..=APPLICATION).contains(&code) {
                message.sections.extend_from_slice(section);
            }
            last = code;
        }
        Ok(message)
    }

    /// The address in `to`, and whether JMS says that it is a topic.
    pub(super) fn destination(&self) -> Option<(&'a str, bool)> {
        Some((
            self.properties.at(2).text()?,
            matches!(self.annotations.get("x-opt-jms-dest").number(), Some(1 | 3_u8)),
        ))
    }

    /// The method and the target of a request to `/management`.
    pub(super) fn request(&self) -> Option<(&'a str, &'a str)> {
        self.properties.at(3).text().zip(self.properties.at(2).text())
    }

    /// The sections of the answer to this request. `body` is an encoded value.
    pub(super) fn response(&self, status: &str, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let correlation_id = self.properties.at(0).clone();
        let properties = [
            Value::Null,
            Value::Null,
            Value::Null,
            Value::Text(status),
            Value::Null,
            correlation_id,
        ];
        Value::composite(PROPERTIES, properties).write(&mut out);
        let application = Value::Map(vec![Value::Text("http:response"), Value::Text("1.1")]);
        Value::Described(APPLICATION, Box::new(application)).write(&mut out);
        out.extend([0, 0x53, 0x77]);
        out.extend_from_slice(body);
        out
    }

    /// The value in its body.
    pub(super) fn value(&self) -> Result<Value<'a>, Malformed> {
        let small = self.body.get(..SECTIONS_BYTES_MAX).unwrap_or(self.body);
        Ok(Value::read(&mut Reader(small))?.inner().clone())
    }

    /// Converts it to the message that is published to `exchange` with `key`. `origin` becomes the header [`ORIGIN`].
    #[must_use]
    pub fn routed<'b>(
        &'b self,
        exchange: &'b str,
        key: &'b str,
        origin: Option<&str>,
        now_ms: i64,
    ) -> Message<'b> {
        let header = &self.header;
        let standard = &self.properties;
        let mut table = TableBuilder::default();
        if let Some(origin) = origin {
            table.put(ORIGIN, fields::Value::text(origin));
        }
        for [name, value] in self.application.entries() {
            let name = name.text().filter(|it| it.len() <= u8::MAX.into());
            if let Some((name, value)) = name.zip(field_of(value)) {
                table.put(name, value);
            }
        }

        let id = id_of(standard.at(0));
        let correlation = id_of(standard.at(5));
        let reply_to = standard.at(4).text().map(address::queue_of);
        let ttl = header.at(2).number::<u32>().map(|it| it.to_string());
        fn short(text: Option<&str>) -> Option<&[u8]> {
            text.map(str::as_bytes).filter(|it| it.len() <= u8::MAX.into())
        }

        let is_jms = *self.annotations.get("x-opt-jms-msg-type") != Value::Null;
        let is_encoded = self.sections.first() == Some(&IS_ENCODED) && !self.body.is_empty();
        let properties = Properties {
            content_type: short(standard.at(6).text()),
            content_encoding: short(standard.at(7).text().or(is_encoded.then_some("amqp-1.0"))),
            headers: Some(table.table()).filter(|it| !it.encoded().is_empty()),
            delivery_mode: Some(1 + u8::from(header.at(0).is_true())),
            priority: header.at(1).number().or(is_jms.then_some(4)),
            correlation_id: short(correlation.as_deref()),
            reply_to: short(reply_to.as_deref()),
            expiration: short(ttl.as_deref()),
            message_id: short(id.as_deref()),
            timestamp: standard.at(9).number::<u64>().map(|it| it / 1_000),
            kind: short(standard.at(3).text()),
            user_id: standard.at(1).binary().filter(|it| !it.is_empty()),
            ..Properties::default()
        };

        let delayed = self
            .annotations
            .get("x-opt-delivery-delay")
            .number()
            .map(|it| now_ms.saturating_add(it));
        let due_ms = self
            .annotations
            .get("x-opt-delivery-time")
            .number()
            .or(delayed)
            .filter(|it| *it > now_ms);

        Message {
            exchange,
            key,
            properties: properties.encode().into(),
            body: self.body,
            sections: Some(&self.sections),
            due_ms,
            jms: Jms {
                group: standard.at(10).text(),
                sequence: standard.at(11).number(),
                created_ms: standard.at(9).number::<u64>().filter(|it| it % 1_000 != 0),
            },
            deaths: 0,
            blind_keys: None,
            has_derived_id: false,
            is_edited: false,
        }
    }
}

/// A message id or a correlation id as a string. `None` if it has no such form.
fn id_of<'a>(id: &Value<'a>) -> Option<Cow<'a, str>> {
    match *id {
        Value::Text(text) => Some(text.into()),
        Value::Binary(bytes) => str::from_utf8(bytes).ok().map(Into::into),
        Value::Unsigned(number, _) => Some(number.to_string().into()),
        Value::Uuid(it) => {
            let hex = format!("{it:032x}");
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
pub(super) fn field_of<'a>(value: &Value<'a>) -> Option<fields::Value<'a>> {
    Some(match *value {
        Value::Null => fields::Value::Void,
        Value::Bool(it) => fields::Value::Bool(it),
        Value::Signed(it, width) => {
            fields::Value::Integer(it, *b"bsIl".get(width.trailing_zeros() as usize)?)
        }
        Value::Unsigned(it, width) => fields::Value::Integer(
            it.try_into().ok()?,
            *b"Buil".get(width.trailing_zeros() as usize)?,
        ),
        Value::Float(it) => fields::Value::Float(it),
        Value::Double(it) => fields::Value::Double(it),
        Value::Time(it) => fields::Value::Time((it / 1_000).try_into().ok()?),
        Value::Binary(it) => fields::Value::Bytes(it),
        Value::Text(it) | Value::Symbol(it) => fields::Value::text(it),
        _ => return None,
    })
}

/// Converts a field of AMQP 0-9-1 to a value of AMQP 1.0. `None` if there is no equivalent.
pub(super) fn value_of(field: fields::Value<'_>) -> Option<Value<'_>> {
    Some(match field {
        fields::Value::Void => Value::Null,
        fields::Value::Bool(it) => Value::Bool(it),
        fields::Value::Integer(it, b'b') => Value::Signed(it, 1),
        fields::Value::Integer(it, b'B' | b's') => Value::Signed(it, 2),
        fields::Value::Integer(it, b'u' | b'I') => Value::Signed(it, 4),
        fields::Value::Integer(it, _) => Value::Signed(it, 8),
        fields::Value::Float(it) => Value::Float(it),
        fields::Value::Double(it) => Value::Double(it),
        fields::Value::Time(it) => Value::Time(i64::try_from(it).ok()?.checked_mul(1_000)?),
        fields::Value::Text(it) => str::from_utf8(it).map_or(Value::Binary(it), Value::Text),
        fields::Value::Bytes(it) => Value::Binary(it),
        fields::Value::Decimal(..) | fields::Value::Array(_) | fields::Value::Table(_) => {
            return None;
        }
    })
}

/// Encodes the payload of a delivery up to where the bytes of its body begin. `failures` is the number of its earlier deliveries.
#[must_use]
pub fn head_of(message: &Message<'_>, failures: u32, is_first: bool) -> Vec<u8> {
    let properties = message.parsed();
    let mut out = Vec::with_capacity(256);
    let ttl = properties.expiration.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    let header = [
        Value::Bool(properties.delivery_mode == Some(2)),
        properties.priority.map_or(Value::Null, |it| Value::Unsigned(it.into(), 1)),
        ttl.map_or(Value::Null, Value::uint),
        Value::Bool(is_first),
        Value::uint(failures),
    ];

    Value::composite(HEADER, header).write(&mut out);
    let (kind, sections) = message
        .sections
        .and_then(<[u8]>::split_first)
        .filter(|(kind, head)| {
            let encoded_body = if **kind == IS_ENCODED { message.body } else { &[] };
            claims_only(properties.user_id, head, encoded_body) == Ok(true)
        })
        .unzip();
    match put_annotations(message, &properties, sections, &mut out) {
        Some(rest) if message.is_edited => put_edited_sections(message, rest, &mut out),
        Some(rest) => out.extend_from_slice(rest),
        None => derived_sections(&properties, &mut out),
    }

    match kind {
        Some(&IS_ENCODED) => return out,
        Some(&IS_TEXT) => out.extend([0, 0x53, 0x77, 0xb1]),
        _ => out.extend([0, 0x53, 0x75, 0xb0]),
    }

    out.extend(u32::try_from(message.body.len()).unwrap_or(u32::MAX).to_be_bytes());
    out
}

/// Whether the stored sections name no other user than `user_id`, which the broker has checked. A
/// client of another protocol can write any bytes as sections, and as an encoded body.
fn claims_only(
    user_id: Option<&[u8]>,
    head: &[u8],
    encoded_body: &[u8],
) -> Result<bool, Malformed> {
    for bytes in [head, encoded_body] {
        let mut reader = Reader(bytes);
        while !reader.0.is_empty() {
            let mut section = Reader(reader.0);
            let code = descriptor(&mut reader)?;
            skip(&mut reader)?;
            if code != PROPERTIES {
                continue;
            }

            let is_checked = match *Value::read(&mut section)?.at(1) {
                Value::Null | Value::Binary([]) => true,
                Value::Binary(claimed) => Some(claimed) == user_id,
                _ => false,
            };
            if !is_checked {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The headers that have a value in AMQP 1.0, each once.
fn headers_of<'a>(properties: &Properties<'a>) -> impl Iterator<Item = (&'a str, Value<'a>)> {
    let mut seen = HashSet::new();
    properties.headers.into_iter().flatten().filter_map(move |(name, value)| {
        str::from_utf8(name).ok().filter(|it| seen.insert(*it)).zip(value_of(value))
    })
}

/// As in RabbitMQ, headers that begin with `x-` are annotations.
fn is_annotation(name: &str) -> bool {
    name.starts_with("x-") && name.is_ascii()
}

/// Writes the message annotations: the broker's own, merged with those in the publisher's `sections`. Returns the sections that follow the
/// annotations.
fn put_annotations<'a>(
    message: &Message<'_>,
    properties: &Properties<'_>,
    sections: Option<&'a [u8]>,
    out: &mut Vec<u8>,
) -> Option<&'a [u8]> {
    let mut ours = vec![
        ("x-exchange", Value::Text(message.exchange)),
        ("x-routing-key", Value::Text(message.key)),
    ];

    // A broker must not change the publisher's own sections, so an id that it has derived becomes an annotation.
    let annotates_id = message.has_derived_id && sections.is_some();
    let derived = if annotates_id { properties.message_id } else { None };
    let derived = derived.and_then(|it| str::from_utf8(it).ok());
    ours.extend(derived.map(|it| ("x-message-id", Value::Text(it))));

    // Qpid JMS casts those with `x-opt-` to types of its own.
    let is_shown = |name: &str| match sections.filter(|_| !message.is_edited) {
        Some(_) => name.starts_with("x-first-death-") || name.starts_with("x-last-death-"),
        None => {
            is_annotation(name)
                && !name.starts_with("x-opt-")
                && !matches!(name, "x-exchange" | "x-routing-key")
        }
    };

    ours.extend(headers_of(properties).filter(|it| is_shown(it.0)));
    let mut entries = Vec::new();
    let mut reader = Reader(sections.unwrap_or_default());
    let rest = match descriptor(&mut reader)
        .ok()
        .filter(|it| *it == ANNOTATIONS)
        .and_then(|_| skip(&mut reader).ok())
    {
        Some((kind, content)) => {
            // The values stay as they are encoded.
            let mut map =
                Reader(content.get(if kind == 0xc1 { 1 } else { 4 }..).unwrap_or_default());
            while let (start, Ok(key), Ok(_)) = (map.0, Value::read(&mut map), skip(&mut map)) {
                let is_replaced = ours.iter().any(|(name, _)| key.text() == Some(*name));
                if !is_replaced {
                    entries.extend(start.get(..start.len() - map.0.len()));
                }
            }
            Some(reader.0)
        }
        None => sections,
    };

    out.extend([0, 0x53, 0x72]);
    compound(out, 0xd1, 2 * (ours.len() + entries.len()), |out| {
        entries.iter().for_each(|it| out.extend_from_slice(it));
        ours.into_iter()
            .flat_map(|(name, value)| [Value::Symbol(name), value])
            .for_each(|it| it.write(out));
    });
    rest
}

/// Writes the properties and the application properties for a message that did not come through AMQP 1.0.
fn derived_sections(properties: &Properties<'_>, out: &mut Vec<u8>) {
    let application = Vec::from_iter(
        headers_of(properties)
            .filter(|(name, _)| !is_annotation(name))
            .flat_map(|(name, value)| [Value::Text(name), value]),
    );
    let reply_to = reply_address(properties);

    Value::composite(PROPERTIES, standard_fields(properties, reply_to.as_deref())).write(out);
    if !application.is_empty() {
        Value::Described(APPLICATION, Box::new(Value::Map(application))).write(out);
    }
}

fn reply_address(properties: &Properties<'_>) -> Option<String> {
    str::from_utf8(properties.reply_to?).ok().map(address::of_queue)
}

/// The first fields of AMQP 1.0's properties, as far as AMQP 0-9-1 has them.
fn standard_fields<'a>(properties: &Properties<'a>, reply_to: Option<&'a str>) -> [Value<'a>; 10] {
    fn text<'a>(bytes: Option<&'a [u8]>, kind: fn(&'a str) -> Value<'a>) -> Value<'a> {
        bytes.and_then(|bytes| str::from_utf8(bytes).ok()).map_or(Value::Null, kind)
    }
    [
        text(properties.message_id, Value::Text),
        properties.user_id.map_or(Value::Null, Value::Binary),
        Value::Null,
        text(properties.kind, Value::Text),
        reply_to.map_or(Value::Null, Value::Text),
        text(properties.correlation_id, Value::Text),
        text(properties.content_type.filter(|text| text.is_ascii()), Value::Symbol),
        text(properties.content_encoding.filter(|text| text.is_ascii()), Value::Symbol),
        Value::Null,
        properties.timestamp.map(fields::Value::Time).and_then(value_of).unwrap_or_default(),
    ]
}

/// Writes the publisher's properties and application properties from `stored`, with the changes that a program has made to the record's headers.
///
/// An unchanged value keeps its type of AMQP 1.0, such as a UUID, which a header cannot hold.
fn put_edited_sections(message: &Message<'_>, stored: &[u8], out: &mut Vec<u8>) {
    let mut edited = message.parsed();
    let Ok(mut published) = Received::parse(stored) else { return derived_sections(&edited, out) };
    // The derived content encoding depends on the kind of the body.
    published.sections = message.sections.unwrap_or_default().to_vec();
    published.body = message.body;
    let unedited_message = published.routed("", "", None, 0);
    let unedited = unedited_message.parsed();
    if message.has_derived_id {
        edited.message_id = unedited.message_id;
    }

    let old_reply_to = reply_address(&unedited);
    let new_reply_to = reply_address(&edited);
    let old_fields = standard_fields(&unedited, old_reply_to.as_deref());
    let new_fields = standard_fields(&edited, new_reply_to.as_deref());
    let standard: [_; PROPERTY_FIELDS] = std::array::from_fn(|index| match new_fields.get(index) {
        Some(new) if old_fields.get(index) != Some(new) => new.clone(),
        _ => published.properties.at(index).clone(),
    });
    Value::composite(PROPERTIES, standard).write(out);

    let old_headers = HashMap::<_, _>::from_iter(headers_of(&unedited));
    let new_headers = HashMap::<_, _>::from_iter(headers_of(&edited));
    let is_unchanged = |name: &str| old_headers.get(name) == new_headers.get(name);
    let unchanged = published.application.entries();
    let unchanged = unchanged.filter(|[name, _]| name.text().is_none_or(is_unchanged));
    let changed = headers_of(&edited).filter(|(name, _)| {
        !is_unchanged(name) && (old_headers.contains_key(name) || !is_annotation(name))
    });
    let changed = changed.flat_map(|(name, value)| [Value::Text(name), value]);
    let application = Vec::from_iter(unchanged.flatten().cloned().chain(changed));
    if !application.is_empty() {
        Value::Described(APPLICATION, Box::new(Value::Map(application))).write(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `user-id` that a consumer gets, if the checked properties name `shop`.
    fn delivered_user(sections: &[u8], body: &[u8]) -> Vec<u8> {
        let properties = Properties { user_id: Some(b"shop"), ..Properties::default() }.encode();
        let message = Message {
            properties: properties.into(),
            sections: Some(sections),
            body,
            ..Message::default()
        };
        let payload = [&head_of(&message, 0, true)[..], body].concat();
        Received::parse(&payload).unwrap().properties.at(1).binary().unwrap_or_default().to_vec()
    }

    fn properties_section(user_id: Value<'_>) -> Vec<u8> {
        let mut section = Vec::new();
        Value::composite(PROPERTIES, [Value::Null, user_id]).write(&mut section);
        section
    }

    #[test]
    fn an_edited_header_leaves_the_other_fields_as_they_were_published() {
        let application = |stage| {
            let entries = [Value::Text("order"), Value::Uuid(9), Value::Text("stage"), stage];
            Value::Described(APPLICATION, Box::new(Value::Map(entries.into())))
        };
        let payload = |stage| {
            let mut payload = Vec::new();
            let standard = [Value::Uuid(7), Value::Null, Value::Text("/queues/orders")];
            Value::composite(PROPERTIES, standard).write(&mut payload);
            application(Value::Text(stage)).write(&mut payload);
            payload
        };
        let published = payload("new");
        let published = Received::parse(&published).unwrap();
        let checked = payload("checked");
        let checked = Received::parse(&checked).unwrap();
        let message = Message {
            properties: checked.routed("", "", None, 0).properties,
            is_edited: true,
            ..published.routed("", "", None, 0)
        };

        let delivered = head_of(&message, 0, true);
        let delivered = Received::parse(&delivered).unwrap();
        assert_eq!(*delivered.properties.at(0), Value::Uuid(7));
        assert_eq!(delivered.properties.at(2).text(), Some("/queues/orders"));
        assert_eq!(delivered.application, application(Value::Text("checked")));
    }

    #[test]
    fn stored_sections_cannot_name_another_user() {
        let in_head = |user_id| [&[IS_DATA][..], &properties_section(user_id)].concat();
        assert_eq!(delivered_user(&in_head(Value::Null), b"x"), b"", "the sections were dropped");
        assert_eq!(delivered_user(&in_head(Value::Binary(b"admin")), b"x"), b"shop");
        assert_eq!(delivered_user(&in_head(Value::Text("admin")), b"x"), b"shop");

        let in_body = properties_section(Value::Binary(b"admin"));
        assert_eq!(delivered_user(&[IS_ENCODED], &in_body), b"shop");
    }
}
