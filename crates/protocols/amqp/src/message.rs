//! A routed message as a record, and any record as a routed message.
//!
//! The key is the routing key, and the value is the body. One header has the properties as they came. Others repeat what
//! other protocols can use.

mod repeated;

use std::borrow::Cow;
use std::collections::HashMap;

use broker::groups::delay::DELIVER_AT;
use fields::{Properties, TableBuilder, Value};
use gateway::filter::{Selector, Source, Value as Operand};
use gateway::limits::{FOREIGN_HEADERS_BYTES_MAX, HEADERS_MAX};
use gateway::{Kind, Result};
use messages::{
    AMQP_ESCAPE, CONTENT_TYPE, CORRELATION_ID, EXCHANGE, FIRST_ID, GZIP_HEADER, ID_HEADER,
    MESSAGE_ID, REPLY_TO, shared_headers,
};
use records::{BatchBuilder, Record, Timestamp};

/// The argument of a binding with a selector, which a message has to pass too.
pub const SELECTOR: &str = "x-jms-selector";

/// Milliseconds since 1970.
const EXPIRES: &str = "amqp.expires";
/// In decimal.
const PRIORITY: &str = "amqp.priority";
/// See [`Message::deaths`].
const DEATHS: &str = records::stamps::AMQP_DEATHS;
/// See [`Message::blind_keys`].
const BLIND_KEYS: &str = "amqp.bcc";
/// See [`Jms`].
const GROUP: &str = "amqp.group";
const GROUP_SEQUENCE: &str = "amqp.group.sequence";
const CREATED: &str = "amqp.created";
/// See [`Message::sections`].
const SECTIONS: &str = "amqp.sections";
/// As in a content header of AMQP 0-9-1. It is the last of these headers.
const PROPERTIES: &str = records::stamps::AMQP_PROPERTIES;
/// RabbitMQ's limit: ten years.
const EXPIRATION_MS_MAX: i64 = 315_360_000_000;

/// A message.
#[derive(Clone, Debug, Default)]
pub struct Message<'a> {
    /// The exchange that it was published to.
    pub exchange: &'a str,
    /// Its routing key.
    pub key: &'a str,
    /// Encoded [`Properties`].
    pub properties: Cow<'a, [u8]>,
    /// Its body.
    pub body: &'a [u8],
    /// What else a publisher of AMQP 1.0 has sent. Only that protocol reads it.
    pub sections: Option<&'a [u8]>,
    /// When a delayed message becomes visible to consumers, in milliseconds since 1970.
    pub due_ms: Option<i64>,
    /// What JMS has beyond the properties.
    pub jms: Jms<'a>,
    /// How many of the first entries of `x-death` the broker has added since a client published the message.
    pub deaths: usize,
    /// Encrypted [`Properties`] with only the header `BCC`, which consumers do not get. It routes the dead letter.
    pub blind_keys: Option<&'a [u8]>,
    /// The broker has derived the `message-id`, so `sections` lack it.
    pub has_derived_id: bool,
    /// A program has changed the headers of the record, so `sections` are outdated where they differ from `properties`.
    pub is_edited: bool,
}

/// The fields of JMS for which AMQP 0-9-1 has no property.
#[derive(Clone, Copy, Debug, Default)]
pub struct Jms<'a> {
    /// The messages of a group go to one consumer.
    pub group: Option<&'a str>,
    /// The message's sequence number in its group.
    pub sequence: Option<u32>,
    /// Milliseconds since 1970.
    pub created_ms: Option<u64>,
}

/// What a dispatcher needs to know of a record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DispatchInfo {
    pub priority: u8,
    pub expires_ms: Option<i64>,
    pub bytes: i64,
    /// A hash of its group. Groups that collide share a consumer, which bounds the memory for them.
    pub group: Option<u16>,
}

fn number<T: std::str::FromStr>(bytes: Option<&[u8]>) -> Option<T> {
    str::from_utf8(bytes?).ok()?.parse().ok()
}

impl DispatchInfo {
    /// Reads what dispatching needs from a record: the size of its body, its expiry, its priority and the hash of its group.
    pub(crate) fn of(record: &Record<'_>) -> DispatchInfo {
        let mut info = DispatchInfo {
            bytes: record.value.map_or(0, <[u8]>::len).try_into().unwrap_or(0),
            ..DispatchInfo::default()
        };
        for (name, value) in
            record.headers.take(HEADERS_MAX).take_while(|it| it.0 != PROPERTIES.as_bytes())
        {
            if name == EXPIRES.as_bytes() {
                info.expires_ms = number(value);
            } else if name == PRIORITY.as_bytes() {
                info.priority = number(value).unwrap_or(0);
            } else if name == GROUP.as_bytes() {
                let hash = value.map(|it| client::partition_for_key(it, 1 << 16));
                info.group = hash.and_then(|it| it.try_into().ok());
            }
        }
        info
    }
}

/// The time to live that a message asks for.
pub(crate) fn expiration_ms(properties: &Properties<'_>) -> Result<Option<i64>> {
    let Some(text) = properties.expiration else { return Ok(None) };
    let why = match number::<i64>(Some(text)) {
        Some(ms @ 0..=EXPIRATION_MS_MAX) => return Ok(Some(ms)),
        Some(ms @ ..0) => format!("{{value_negative,{ms}}}"),
        Some(ms) => format!("{{value_too_large,{ms}}}"),
        None => "no_integer".to_owned(),
    };
    Err(Kind::Invalid
        .because(format_args!("invalid expiration '{}': {why}", String::from_utf8_lossy(text))))
}

impl<'a> Message<'a> {
    /// Its properties. Malformed ones count as none.
    #[must_use]
    pub fn parsed(&self) -> Properties<'_> {
        Properties::parse(&self.properties).unwrap_or_default()
    }

    /// Sets the `message-id` to the result of `id`, unless the publisher has set one.
    pub(crate) fn named<'i>(self, id: impl FnOnce() -> Cow<'i, str>) -> Message<'a> {
        let properties = self.parsed();
        if properties.message_id.is_some_and(|it| !it.is_empty()) {
            return self;
        }
        let id = id();
        // A Kafka producer can put any id into a header.
        let id = &id[..id.floor_char_boundary(u8::MAX.into())];
        let properties = Properties { message_id: Some(id.as_bytes()), ..properties }.encode();
        Message { properties: properties.into(), has_derived_id: true, ..self }
    }

    /// Appends the message to a batch as a record. `properties` are its parsed properties, and `more` has extra headers for the record.
    pub(crate) fn push(
        &self,
        batch: &mut BatchBuilder,
        now: Timestamp,
        properties: &Properties<'_>,
        more: &[(&str, String)],
    ) {
        // RabbitMQ counts the TTL from the end of a delay. JMS counts it from the time of sending.
        let ttl_start = match self.due_ms {
            Some(due_ms) if properties.header("x-delay").is_some() => Timestamp(due_ms),
            _ => now,
        };
        let expires =
            expiration_ms(properties).ok().flatten().map(|ms| ttl_start.plus_ms(ms).0.to_string());
        let priority = properties.priority.filter(|it| *it > 0).map(|it| it.to_string());
        let due = self.due_ms.map(|it| it.to_string());
        let deaths = (self.deaths > 0).then(|| self.deaths.to_string());
        let Jms { group, sequence, created_ms } = self.jms;

        // Clients of STOMP name a group by this header.
        let group = group.or_else(|| properties.header("JMSXGroupID")?.as_text());
        let sequence = sequence.map(|it| it.to_string());
        let created = created_ms.map(|it| it.to_string());
        let own = [
            (EXCHANGE, Some(self.exchange.as_bytes()).filter(|it| !it.is_empty())),
            (EXPIRES, expires.as_ref().map(String::as_bytes)),
            (PRIORITY, priority.as_ref().map(String::as_bytes)),
            (DEATHS, deaths.as_ref().map(String::as_bytes)),
            (BLIND_KEYS, self.blind_keys),
            (GROUP, group.map(str::as_bytes)),
            (GROUP_SEQUENCE, sequence.as_ref().map(String::as_bytes)),
            (CREATED, created.as_ref().map(String::as_bytes)),
            (SECTIONS, self.sections),
            (PROPERTIES, Some(&*self.properties)),
            (DELIVER_AT, due.as_ref().map(String::as_bytes)),
        ];

        let plain = Vec::from_iter(repeated::headers_of(properties));
        let mut headers = Vec::with_capacity(own.len() + more.len() + plain.len());
        headers.extend(own.into_iter().filter(|it| it.1.is_some()));
        headers.extend(more.iter().map(|(name, value)| (*name, Some(value.as_bytes()))));
        headers.extend(plain.iter().map(|(name, value)| (&**name, Some(&**value))));
        batch.push(now, Some(self.key.as_bytes()), Some(self.body), &headers);
    }

    /// The message in a record of a queue. A record without a usable key has the name of the queue as its routing key.
    pub(crate) fn of(record: &Record<'a>, timestamp: Timestamp, queue: &'a str) -> Message<'a> {
        let short = |bytes: Option<&'a [u8]>| {
            str::from_utf8(bytes?).ok().filter(|it| it.len() <= u8::MAX.into())
        };
        let mut message = Message {
            key: short(record.key).unwrap_or(queue),
            body: record.value.unwrap_or_default(),
            ..Message::default()
        };

        let unusable_key = if short(record.key).is_none() { record.key } else { None };
        for (name, value) in record.headers.take(HEADERS_MAX) {
            if name == EXCHANGE.as_bytes() {
                message.exchange = short(value).unwrap_or_default();
            } else if name == SECTIONS.as_bytes() {
                message.sections = value;
            } else if name == BLIND_KEYS.as_bytes() {
                message.blind_keys = value;
            } else if name == DEATHS.as_bytes() {
                message.deaths = number(value).unwrap_or(0);
            } else if name == GROUP.as_bytes() {
                message.jms.group = value.and_then(|it| str::from_utf8(it).ok());
            } else if name == GROUP_SEQUENCE.as_bytes() {
                message.jms.sequence = number(value);
            } else if name == CREATED.as_bytes() {
                message.jms.created_ms = number(value);
            } else if name == PROPERTIES.as_bytes()
                && let Some(encoded) = value
                && let Ok(stored) = Properties::parse(encoded)
            {
                let message = Message { properties: encoded.into(), ..message };
                if repeated::is_unchanged(record, &stored) {
                    return message;
                }

                let derived = foreign_properties(record, timestamp, None);
                let derived = Properties::parse(&derived).unwrap_or_default();
                return match repeated::with_changes(record, &stored, &derived) {
                    Some(edited) => {
                        Message { properties: edited.into(), is_edited: true, ..message }
                    }
                    None => message,
                };
            }
        }

        // The record has no valid AMQP properties, so they are derived from it.
        Message {
            properties: foreign_properties(record, timestamp, unusable_key).into(),
            sections: None,
            blind_keys: None,
            ..message
        }
    }
}

/// Derives encoded AMQP properties from a record that another protocol has written. `odd_key` is a record key that cannot be a routing
/// key.
///
/// A record header that fits no property becomes an AMQP header. One frame has to hold them all, so the last ones may be left out.
fn foreign_properties(
    record: &Record<'_>,
    timestamp: Timestamp,
    odd_key: Option<&[u8]>,
) -> Vec<u8> {
    let mut properties = Properties {
        delivery_mode: Some(2),
        timestamp: (timestamp.0 / 1_000).try_into().ok(),
        ..Properties::default()
    };
    let mut table = TableBuilder::default();
    let all = shared_headers(record).enumerate();

    // A table has each name once. As in Kafka's clients, the last header of a name counts.
    let last: HashMap<&[u8], usize> = all.clone().map(|(index, it)| (it.0, index)).collect();
    let headers = all.filter(|(index, it)| last.get(it.0) == Some(index)).map(|it| it.1);
    for (name, value) in odd_key.map(|it| (&b"x-key"[..], Some(it))).into_iter().chain(headers) {
        let short = value.filter(|it| it.len() <= u8::MAX.into() && str::from_utf8(it).is_ok());
        let fits = table.table().encoded().len() + name.len() + value.map_or(0, <[u8]>::len)
            <= FOREIGN_HEADERS_BYTES_MAX;
        match str::from_utf8(name) {
            Ok(CONTENT_TYPE) if short.is_some() => properties.content_type = short,
            Ok(CORRELATION_ID) if short.is_some() => properties.correlation_id = short,
            Ok(REPLY_TO) if short.is_some() => properties.reply_to = short,
            Ok(MESSAGE_ID) if short.is_some() => properties.message_id = short,
            Ok(ID_HEADER) if last.contains_key(FIRST_ID.as_bytes()) => {}
            Ok(ID_HEADER) => properties.message_id = properties.message_id.or(short),
            Ok(GZIP_HEADER) => properties.content_encoding = Some(b"gzip"),
            // A delivery has the first id as its `message-id`.
            Ok(FIRST_ID) => {}
            Ok(name) if fits => {
                let name = name.strip_prefix(AMQP_ESCAPE).unwrap_or(name);
                // `CC` would route a dead letter.
                if name.len() > u8::MAX.into() || matches!(name, "CC" | "BCC") {
                    continue;
                }
                table.put(
                    name,
                    value.map_or(Value::Void, |it| {
                        if str::from_utf8(it).is_ok() { Value::Text(it) } else { Value::Bytes(it) }
                    }),
                );
            }
            _ => {}
        }
    }

    Properties { headers: Some(table.table()).filter(|it| !it.encoded().is_empty()), ..properties }
        .encode()
}

/// Fails if a selector of JMS cannot be read.
pub fn check_selector(selector: &str) -> Result<()> {
    Selector::parse(selector).map(drop)
}

/// A message, as a selector sees it.
pub(crate) struct SelectorInput<'a>(pub &'a Properties<'a>, pub Jms<'a>);

impl Source for SelectorInput<'_> {
    fn value(&self, name: &str) -> Option<Operand<'_>> {
        let SelectorInput(properties, jms) = self;
        let own = match name {
            "JMSXGroupID" | "amqp.group_id" => jms.group.map(|it| Operand::Text(it.into())),
            "JMSXGroupSeq" | "amqp.group_sequence" => {
                jms.sequence.map(|it| Operand::Whole(it.cast_signed().into()))
            }
            "JMSTimestamp" | "amqp.creation_time" => {
                jms.created_ms.map(|it| Operand::Whole(it.into()))
            }
            _ => None,
        };
        own.or_else(|| property(properties, name))
    }
}

/// The value of a property or a header in a selector. It knows the names of JMS, and the names that Qpid JMS translates them to.
fn property<'a>(properties: &Properties<'a>, name: &str) -> Option<Operand<'a>> {
    let bytes = match name {
        "JMSCorrelationID" | "amqp.correlation_id" => properties.correlation_id?,
        "JMSMessageID" | "amqp.message_id" => properties.message_id?,
        "JMSType" | "amqp.subject" => properties.kind?,
        "JMSXUserID" => properties.user_id?,
        "JMSDeliveryMode" if properties.delivery_mode == Some(2) => b"PERSISTENT",
        "JMSDeliveryMode" => b"NON_PERSISTENT",
        "JMSPriority" | "amqp.priority" => {
            return Some(Operand::Whole(properties.priority.unwrap_or(4).into()));
        }
        "JMSTimestamp" | "amqp.creation_time" => {
            return Some(Operand::Whole(i128::from(properties.timestamp?) * 1_000));
        }
        _ => match properties.header(name)? {
            Value::Text(text) => text,
            Value::Bool(it) => return Some(Operand::Boolean(it)),
            Value::Integer(it, _) => return Some(Operand::Whole(it.into())),
            Value::Float(it) => return Some(Operand::Fraction(it.into())),
            Value::Double(it) => return Some(Operand::Fraction(it)),
            _ => return None,
        },
    };
    Some(Operand::Text(String::from_utf8_lossy(bytes)))
}

#[cfg(test)]
mod tests {
    use records::{Batch, Codec};

    use super::*;

    fn with_record(fill: impl FnOnce(&mut BatchBuilder), look: impl FnOnce(Record<'_>)) {
        let mut batch = BatchBuilder::new(Codec::None);
        fill(&mut batch);
        let bytes = batch.build().unwrap();
        let batch = Batch::parse(&bytes).unwrap();
        look(batch.records(batch.record_section()).next().unwrap().unwrap());
    }

    #[test]
    fn a_header_cannot_pose_as_one_of_the_broker() {
        let table: TableBuilder = [EXPIRES, DELIVER_AT, "mqtt.retain", REPLY_TO, "n"]
            .map(|it| (it.as_bytes(), Value::long(1)))
            .into_iter()
            .collect();
        let properties =
            Properties { headers: Some(table.table()), priority: Some(3), ..Properties::default() };
        let sent = Message {
            exchange: "e",
            key: "k",
            properties: properties.encode().into(),
            body: b"b",
            ..Message::default()
        };

        with_record(
            |it| sent.push(it, Timestamp(1), &properties, &[]),
            |record| {
                let names: Vec<_> =
                    record.headers.map(|it| str::from_utf8(it.0).unwrap()).collect();
                let escaped = [EXPIRES, DELIVER_AT, "mqtt.retain", REPLY_TO]
                    .map(|it| format!("amqp.user.{it}"));
                assert_eq!(names[..3], [EXCHANGE, PRIORITY, PROPERTIES]);
                assert_eq!(names[3..7], escaped);
                assert_eq!(names[7..], ["n"]);
                assert_eq!(
                    (DispatchInfo::of(&record).priority, DispatchInfo::of(&record).expires_ms),
                    (3, None)
                );
                assert_eq!(
                    format!("{:?}", Message::of(&record, Timestamp(1), "q")),
                    format!("{sent:?}")
                );
            },
        );
    }

    #[test]
    fn the_changed_headers_of_a_copied_record_count() {
        let mut table = TableBuilder::default();
        table
            .put("same", Value::long(1))
            .put("changed", Value::long(2))
            .put("removed", Value::long(3));
        table
            .put("list", Value::Table(fields::Table::default()))
            .put("__TypeId__", Value::text("lacking in 1.0.0"));
        let stored = Properties {
            headers: Some(table.table()),
            reply_to: Some(b"a"),
            priority: Some(3),
            ..Properties::default()
        }
        .encode();
        let read = |headers: &[(&str, &str)]| {
            let headers = headers.iter().map(|(name, value)| (*name, Some(value.as_bytes())));
            let headers = Vec::from_iter([(PROPERTIES, Some(&*stored))].into_iter().chain(headers));
            let mut properties = Vec::new();
            with_record(
                |it| _ = it.push(Timestamp(1), None, None, &headers),
                |record| {
                    properties = Message::of(&record, Timestamp(1), "q").properties.into_owned();
                },
            );
            properties
        };

        assert_eq!(
            read(&[
                (REPLY_TO, "a"),
                ("same", "1"),
                ("changed", "2"),
                ("removed", "3"),
                ("walser-id", "x")
            ]),
            stored
        );
        let edited = read(&[(REPLY_TO, "b"), ("same", "1"), ("changed", "two"), ("added", "4")]);
        let edited = Properties::parse(&edited).unwrap();
        assert_eq!((edited.reply_to, edited.priority), (Some(&b"b"[..]), Some(3)));
        let names = Vec::from_iter(edited.headers.unwrap().map(|it| str::from_utf8(it.0).unwrap()));
        assert_eq!(names, ["same", "list", "__TypeId__", "changed", "added"]);
        assert_eq!(
            [edited.header("same"), edited.header("changed")],
            [Some(Value::long(1)), Some(Value::text("two"))]
        );
    }

    #[test]
    fn the_last_of_two_equal_headers_counts() {
        let headers = [("a", Some(&b"first"[..])), ("b", None), ("a", Some(b"last"))];
        with_record(
            |it| _ = it.push(Timestamp(1), None, None, &headers),
            |record| {
                let message = Message::of(&record, Timestamp(1), "q");
                let found = Vec::from_iter(message.parsed().headers.unwrap());
                assert_eq!(found, [(&b"b"[..], Value::Void), (b"a", Value::text("last"))]);
            },
        );
    }

    #[test]
    fn what_does_not_fit_a_property_becomes_a_header() {
        let long = [b'x'; 256];
        let headers = [
            (PROPERTIES, Some(&b"\xff"[..])),
            (REPLY_TO, Some(&long)),
            (CONTENT_TYPE, Some(b"a/b")),
        ];
        with_record(
            |it| _ = it.push(Timestamp(1), Some(b"\xff"), None, &headers),
            |record| {
                let message = Message::of(&record, Timestamp(2_500), "q");
                let properties = Properties::parse(&message.properties).unwrap();
                assert_eq!(
                    (message.key, properties.timestamp, properties.content_type),
                    ("q", Some(2), Some(&b"a/b"[..]))
                );
                assert_eq!(
                    (properties.header("x-key"), properties.header(REPLY_TO)),
                    (Some(Value::Bytes(b"\xff")), Some(Value::Text(&long)))
                );
            },
        );
    }

    #[test]
    fn selectors_of_jms_have_like_arithmetic_and_typed_properties() {
        let mut table = TableBuilder::default();
        table.put("n", Value::long(7)).put("t", Value::text("a_bcb")).put("on", Value::Bool(true));
        let message = Properties {
            headers: Some(table.table()),
            kind: Some(b"car"),
            ..Properties::default()
        };

        for (selector, expected) in [
            ("n-1 = 2 * 3 AND on AND JMSType = 'car' AND JMSPriority = 4", true),
            ("-n + 1 BETWEEN -12 / 2 AND 0.5", true),
            ("n / 0 = 1 OR NOT n / 0 = 1", false),
            (
                "t LIKE 'a%b' AND t LIKE '_!_%c%' ESCAPE '!' AND t NOT LIKE 'a%bcb%b' AND \"t\" LIKE 'a_bcb'",
                true,
            ),
            ("missing NOT LIKE '%'", false),
            ("n = '7' OR '7' = n OR on = 'true'", false),
        ] {
            assert_eq!(
                Selector::parse(selector)
                    .unwrap()
                    .matches(&SelectorInput(&message, Jms::default())),
                expected,
                "{selector}"
            );
        }
    }
}
