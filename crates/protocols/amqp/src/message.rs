//! A routed message as a record, and any record as a routed message.
//!
//! The key is the routing key, and the value is the body. One header has the properties as they
//! came. Others repeat what other protocols can use.

mod plain_headers;

use std::borrow::Cow;
use std::collections::HashMap;

use broker::groups::delay::DELIVER_AT;
use fields::{Properties, TableBuilder, Value};
use gateway::filter::{Selector, Source, Value as Operand};
use gateway::limits::{FOREIGN_HEADERS_BYTES_MAX, HEADERS_MAX};
use gateway::{Kind, Result};
use messages::{
    AMQP_ESCAPE_PREFIX, CONTENT_TYPE, CORRELATION_ID, EXCHANGE_HEADER, GZIP_HEADER, ID_HEADER,
    MESSAGE_ID, ORIGINAL_ID_HEADER, REPLY_TO, protocol_neutral_headers,
};
use records::{BatchBuilder, Record, Timestamp};

/// The argument of a binding with a selector, which a message has to pass too.
pub const SELECTOR_ARGUMENT: &str = "x-jms-selector";

/// Milliseconds since 1970.
const EXPIRES_HEADER: &str = "amqp.expires";
/// In decimal.
const PRIORITY_HEADER: &str = "amqp.priority";
/// See [`Message::broker_death_count`].
const DEATHS_HEADER: &str = records::stamps::AMQP_DEATHS;
/// See [`Message::encrypted_bcc`].
const BCC_HEADER: &str = "amqp.bcc";
/// See [`Jms`].
const GROUP_HEADER: &str = "amqp.group";
const GROUP_SEQUENCE_HEADER: &str = "amqp.group.sequence";
const CREATED_HEADER: &str = "amqp.created";
/// See [`Message::sections`].
const SECTIONS_HEADER: &str = "amqp.sections";
/// As in a content header of AMQP 0-9-1. It is the last of these headers.
const PROPERTIES_HEADER: &str = records::stamps::AMQP_PROPERTIES;
/// RabbitMQ's limit: ten years.
const EXPIRATION_MS_MAX: i64 = 315_360_000_000;
/// The value of the property `delivery-mode` for a persistent message.
const PERSISTENT: u8 = 2;
/// The priority of a JMS message that has none.
const JMS_DEFAULT_PRIORITY: u8 = 4;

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
    /// How many of the first entries of `x-death` the broker has added since a client published the
    /// message.
    pub broker_death_count: usize,
    /// Encrypted [`Properties`] with only the header `BCC`, which consumers do not get. It routes
    /// the dead letter.
    pub encrypted_bcc: Option<&'a [u8]>,
    /// The broker has derived the `message-id`, so `sections` lack it.
    pub has_derived_id: bool,
    /// A program has changed the headers of the record, so `sections` are outdated where they
    /// differ from `properties`.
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
    pub body_bytes: i64,
    /// A hash of its group. Groups that collide share a consumer, which bounds the memory for them.
    pub group_hash: Option<u16>,
}

fn parse_number<T: std::str::FromStr>(bytes: Option<&[u8]>) -> Option<T> {
    str::from_utf8(bytes?).ok()?.parse().ok()
}

impl DispatchInfo {
    /// Reads what dispatching needs from a record: the size of its body, its expiry, its priority
    /// and the hash of its group.
    pub(crate) fn from_record(record: &Record<'_>) -> DispatchInfo {
        let mut info = DispatchInfo {
            body_bytes: record.value.map_or(0, <[u8]>::len).try_into().unwrap_or(0),
            ..DispatchInfo::default()
        };
        // The header with the encoded properties comes after all that are read here.
        for (name, value) in record
            .headers
            .take(HEADERS_MAX)
            .take_while(|(name, _)| *name != PROPERTIES_HEADER.as_bytes())
        {
            if name == EXPIRES_HEADER.as_bytes() {
                info.expires_ms = parse_number(value);
            } else if name == PRIORITY_HEADER.as_bytes() {
                info.priority = parse_number(value).unwrap_or(0);
            } else if name == GROUP_HEADER.as_bytes() {
                let hash = value.map(|group| client::partition_for_key(group, 1 << 16));
                info.group_hash = hash.and_then(|hash| hash.try_into().ok());
            }
        }
        info
    }
}

/// Returns the TTL that a message sets with its `expiration` property, if any. Fails with
/// RabbitMQ's text if that is invalid.
pub(crate) fn expiration_ms(properties: &Properties<'_>) -> Result<Option<i64>> {
    let Some(text) = properties.expiration else {
        return Ok(None);
    };
    let reason = match parse_number::<i64>(Some(text)) {
        Some(ms @ 0..=EXPIRATION_MS_MAX) => return Ok(Some(ms)),
        Some(ms @ ..0) => format!("{{value_negative,{ms}}}"),
        Some(ms) => format!("{{value_too_large,{ms}}}"),
        None => "no_integer".to_owned(),
    };
    Err(Kind::Invalid.error(format_args!(
        "invalid expiration '{}': {reason}",
        String::from_utf8_lossy(text)
    )))
}

impl<'a> Message<'a> {
    /// Parses the message's properties. Malformed ones count as none.
    #[must_use]
    pub fn parsed_properties(&self) -> Properties<'_> {
        Properties::parse(&self.properties).unwrap_or_default()
    }

    /// Sets the `message-id` to the result of `derive_id`, unless the publisher has set one.
    pub(crate) fn with_default_id<'i>(
        self,
        derive_id: impl FnOnce() -> Cow<'i, str>,
    ) -> Message<'a> {
        let properties = self.parsed_properties();
        if properties
            .message_id
            .is_some_and(|existing| !existing.is_empty())
        {
            return self;
        }
        let id = derive_id();
        // A Kafka producer can put an id of any length into a header, and AMQP allows 255 bytes.
        let id = &id[..id.floor_char_boundary(u8::MAX.into())];
        let properties = Properties {
            message_id: Some(id.as_bytes()),
            ..properties
        }
        .encode();
        Message {
            properties: properties.into(),
            has_derived_id: true,
            ..self
        }
    }

    /// Appends the message to a batch as a Kafka record: the routing key is its key, and the body
    /// its value. Headers carry the encoded properties, what the dispatcher needs, and plain copies
    /// for other protocols. `properties` are the message's parsed properties.
    pub(crate) fn append_to_batch(
        &self,
        batch: &mut BatchBuilder,
        now: Timestamp,
        properties: &Properties<'_>,
        extra_headers: &[(&str, String)],
    ) {
        // RabbitMQ counts the TTL from the end of a delay. JMS counts it from the time of sending.
        let ttl_start = match self.due_ms {
            Some(due_ms) if properties.header("x-delay").is_some() => Timestamp(due_ms),
            _ => now,
        };
        let expires = expiration_ms(properties)
            .ok()
            .flatten()
            .map(|ms| ttl_start.plus_ms(ms).0.to_string());
        let priority = properties
            .priority
            .filter(|priority| *priority > 0)
            .map(|priority| priority.to_string());
        let due = self.due_ms.map(|ms| ms.to_string());
        let deaths = (self.broker_death_count > 0).then(|| self.broker_death_count.to_string());
        let Jms {
            group,
            sequence,
            created_ms,
        } = self.jms;

        // Clients of STOMP name a group by this header.
        let group = group.or_else(|| properties.header("JMSXGroupID")?.as_text());
        let sequence = sequence.map(|number| number.to_string());
        let created = created_ms.map(|ms| ms.to_string());
        let broker_headers = [
            (
                EXCHANGE_HEADER,
                Some(self.exchange.as_bytes()).filter(|name| !name.is_empty()),
            ),
            (EXPIRES_HEADER, expires.as_ref().map(String::as_bytes)),
            (PRIORITY_HEADER, priority.as_ref().map(String::as_bytes)),
            (DEATHS_HEADER, deaths.as_ref().map(String::as_bytes)),
            (BCC_HEADER, self.encrypted_bcc),
            (GROUP_HEADER, group.map(str::as_bytes)),
            (
                GROUP_SEQUENCE_HEADER,
                sequence.as_ref().map(String::as_bytes),
            ),
            (CREATED_HEADER, created.as_ref().map(String::as_bytes)),
            (SECTIONS_HEADER, self.sections),
            (PROPERTIES_HEADER, Some(&*self.properties)),
            (DELIVER_AT, due.as_ref().map(String::as_bytes)),
        ];

        let plain_copies = Vec::from_iter(plain_headers::plain_copies(properties));
        let mut headers =
            Vec::with_capacity(broker_headers.len() + extra_headers.len() + plain_copies.len());
        headers.extend(
            broker_headers
                .into_iter()
                .filter(|(_, value)| value.is_some()),
        );
        headers.extend(
            extra_headers
                .iter()
                .map(|(name, value)| (*name, Some(value.as_bytes()))),
        );
        headers.extend(
            plain_copies
                .iter()
                .map(|(name, value)| (&**name, Some(&**value))),
        );
        batch.push(now, Some(self.key.as_bytes()), Some(self.body), &headers);
    }

    /// Decodes the AMQP message in a record of a queue. A record without a usable key has the name
    /// of the queue as its routing key.
    ///
    /// The properties come from the header in which the broker has encoded them, with any changes
    /// that a program has made to their plain copies in other headers. For a record of another
    /// protocol, they are derived from its headers.
    pub(crate) fn from_record(
        record: &Record<'a>,
        timestamp: Timestamp,
        queue_name: &'a str,
    ) -> Message<'a> {
        let short_string = |bytes: Option<&'a [u8]>| {
            str::from_utf8(bytes?)
                .ok()
                .filter(|text| text.len() <= u8::MAX.into())
        };
        let mut message = Message {
            key: short_string(record.key).unwrap_or(queue_name),
            body: record.value.unwrap_or_default(),
            ..Message::default()
        };

        let unusable_key = if short_string(record.key).is_none() {
            record.key
        } else {
            None
        };
        for (name, value) in record.headers.take(HEADERS_MAX) {
            if name == EXCHANGE_HEADER.as_bytes() {
                message.exchange = short_string(value).unwrap_or_default();
            } else if name == SECTIONS_HEADER.as_bytes() {
                message.sections = value;
            } else if name == BCC_HEADER.as_bytes() {
                message.encrypted_bcc = value;
            } else if name == DEATHS_HEADER.as_bytes() {
                message.broker_death_count = parse_number(value).unwrap_or(0);
            } else if name == GROUP_HEADER.as_bytes() {
                message.jms.group = value.and_then(|bytes| str::from_utf8(bytes).ok());
            } else if name == GROUP_SEQUENCE_HEADER.as_bytes() {
                message.jms.sequence = parse_number(value);
            } else if name == CREATED_HEADER.as_bytes() {
                message.jms.created_ms = parse_number(value);
            } else if name == PROPERTIES_HEADER.as_bytes()
                && let Some(encoded) = value
                && let Ok(stored) = Properties::parse(encoded)
            {
                let message = Message {
                    properties: encoded.into(),
                    ..message
                };
                if plain_headers::copies_are_unchanged(record, &stored) {
                    return message;
                }

                let derived = derive_properties(record, timestamp, None);
                let derived = Properties::parse(&derived).unwrap_or_default();
                return match plain_headers::apply_edited_copies(record, &stored, &derived) {
                    Some(edited) => Message {
                        properties: edited.into(),
                        is_edited: true,
                        ..message
                    },
                    None => message,
                };
            }
        }

        // The record has no valid AMQP properties, so they are derived from it.
        Message {
            properties: derive_properties(record, timestamp, unusable_key).into(),
            sections: None,
            encrypted_bcc: None,
            ..message
        }
    }
}

/// Derives encoded AMQP properties from a record that another protocol has written. `unusable_key`
/// is a record key that cannot be a routing key, and becomes the header `x-key`.
///
/// A record header that fits no property becomes an AMQP header. One frame has to hold them all, so
/// the last ones may be left out.
fn derive_properties(
    record: &Record<'_>,
    timestamp: Timestamp,
    unusable_key: Option<&[u8]>,
) -> Vec<u8> {
    let mut properties = Properties {
        delivery_mode: Some(PERSISTENT),
        timestamp: (timestamp.0 / 1_000).try_into().ok(),
        ..Properties::default()
    };
    let mut table = TableBuilder::default();
    let record_headers = protocol_neutral_headers(record).enumerate();

    // A table has each name once. As in Kafka's clients, the last header of a name counts.
    let last_index_by_name: HashMap<&[u8], usize> = record_headers
        .clone()
        .map(|(index, (name, _))| (name, index))
        .collect();
    let headers = record_headers
        .filter(|(index, (name, _))| last_index_by_name.get(name) == Some(index))
        .map(|(_, header)| header);
    for (name, value) in unusable_key
        .map(|key| (&b"x-key"[..], Some(key)))
        .into_iter()
        .chain(headers)
    {
        let short_string =
            value.filter(|bytes| bytes.len() <= u8::MAX.into() && str::from_utf8(bytes).is_ok());
        let fits = table.table().encoded().len() + name.len() + value.map_or(0, <[u8]>::len)
            <= FOREIGN_HEADERS_BYTES_MAX;
        match str::from_utf8(name) {
            Ok(CONTENT_TYPE) if short_string.is_some() => properties.content_type = short_string,
            Ok(CORRELATION_ID) if short_string.is_some() => {
                properties.correlation_id = short_string;
            }
            Ok(REPLY_TO) if short_string.is_some() => properties.reply_to = short_string,
            Ok(MESSAGE_ID) if short_string.is_some() => properties.message_id = short_string,
            Ok(ID_HEADER) if last_index_by_name.contains_key(ORIGINAL_ID_HEADER.as_bytes()) => {}
            Ok(ID_HEADER) => properties.message_id = properties.message_id.or(short_string),
            Ok(GZIP_HEADER) => properties.content_encoding = Some(b"gzip"),
            // A delivery has the first id as its `message-id`.
            Ok(ORIGINAL_ID_HEADER) => {}
            Ok(name) if fits => {
                let name = name.strip_prefix(AMQP_ESCAPE_PREFIX).unwrap_or(name);
                // `CC` would route a dead letter.
                if name.len() > u8::MAX.into() || matches!(name, "CC" | "BCC") {
                    continue;
                }
                table.put(
                    name,
                    value.map_or(Value::Void, |bytes| {
                        if str::from_utf8(bytes).is_ok() {
                            Value::Text(bytes)
                        } else {
                            Value::Bytes(bytes)
                        }
                    }),
                );
            }
            _ => {}
        }
    }

    Properties {
        headers: Some(table.table()).filter(|table| !table.encoded().is_empty()),
        ..properties
    }
    .encode()
}

/// Fails if a JMS selector cannot be parsed.
pub fn validate_selector(selector: &str) -> Result<()> {
    Selector::parse(selector).map(drop)
}

/// A message, as a selector sees it.
pub(crate) struct SelectorInput<'a>(pub &'a Properties<'a>, pub Jms<'a>);

impl Source for SelectorInput<'_> {
    /// Returns the value of an identifier in a JMS selector, for this message.
    fn value(&self, name: &str) -> Option<Operand<'_>> {
        let SelectorInput(properties, jms) = self;
        let jms_field = match name {
            "JMSXGroupID" | "amqp.group_id" => jms.group.map(|group| Operand::Text(group.into())),
            "JMSXGroupSeq" | "amqp.group_sequence" => jms
                .sequence
                .map(|sequence| Operand::Integer(sequence.cast_signed().into())),
            "JMSTimestamp" | "amqp.creation_time" => {
                jms.created_ms.map(|ms| Operand::Integer(ms.into()))
            }
            _ => None,
        };
        jms_field.or_else(|| selector_property(properties, name))
    }
}

/// Returns the value of a message property or header for a JMS selector. It knows the names of JMS,
/// and the names that Qpid JMS translates them to.
fn selector_property<'a>(properties: &Properties<'a>, name: &str) -> Option<Operand<'a>> {
    let bytes = match name {
        "JMSCorrelationID" | "amqp.correlation_id" => properties.correlation_id?,
        "JMSMessageID" | "amqp.message_id" => properties.message_id?,
        "JMSType" | "amqp.subject" => properties.kind?,
        "JMSXUserID" => properties.user_id?,
        "JMSDeliveryMode" if properties.delivery_mode == Some(PERSISTENT) => b"PERSISTENT",
        "JMSDeliveryMode" => b"NON_PERSISTENT",
        "JMSPriority" | "amqp.priority" => {
            return Some(Operand::Integer(
                properties.priority.unwrap_or(JMS_DEFAULT_PRIORITY).into(),
            ));
        }
        "JMSTimestamp" | "amqp.creation_time" => {
            return Some(Operand::Integer(i128::from(properties.timestamp?) * 1_000));
        }
        _ => match properties.header(name)? {
            Value::Text(text) => text,
            Value::Bool(flag) => return Some(Operand::Boolean(flag)),
            Value::Integer(integer, _) => return Some(Operand::Integer(integer.into())),
            Value::Float(float) => return Some(Operand::Float(float.into())),
            Value::Double(double) => return Some(Operand::Float(double)),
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
        look(
            batch
                .records(batch.record_section())
                .next()
                .unwrap()
                .unwrap(),
        );
    }

    #[test]
    fn a_header_cannot_pose_as_one_of_the_broker() {
        let table: TableBuilder = [EXPIRES_HEADER, DELIVER_AT, "mqtt.retain", REPLY_TO, "n"]
            .map(|name| (name.as_bytes(), Value::long(1)))
            .into_iter()
            .collect();
        let properties = Properties {
            headers: Some(table.table()),
            priority: Some(3),
            ..Properties::default()
        };
        let sent = Message {
            exchange: "e",
            key: "k",
            properties: properties.encode().into(),
            body: b"b",
            ..Message::default()
        };

        with_record(
            |batch| sent.append_to_batch(batch, Timestamp(1), &properties, &[]),
            |record| {
                let names: Vec<_> = record
                    .headers
                    .map(|header| str::from_utf8(header.0).unwrap())
                    .collect();
                let escaped = [EXPIRES_HEADER, DELIVER_AT, "mqtt.retain", REPLY_TO]
                    .map(|name| format!("amqp.user.{name}"));
                assert_eq!(
                    names[..3],
                    [EXCHANGE_HEADER, PRIORITY_HEADER, PROPERTIES_HEADER]
                );
                assert_eq!(names[3..7], escaped);
                assert_eq!(names[7..], ["n"]);
                assert_eq!(
                    (
                        DispatchInfo::from_record(&record).priority,
                        DispatchInfo::from_record(&record).expires_ms
                    ),
                    (3, None)
                );
                assert_eq!(
                    format!("{:?}", Message::from_record(&record, Timestamp(1), "q")),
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
            let headers = headers
                .iter()
                .map(|(name, value)| (*name, Some(value.as_bytes())));
            let headers = Vec::from_iter(
                [(PROPERTIES_HEADER, Some(&*stored))]
                    .into_iter()
                    .chain(headers),
            );
            let mut properties = Vec::new();
            with_record(
                |batch| _ = batch.push(Timestamp(1), None, None, &headers),
                |record| {
                    properties = Message::from_record(&record, Timestamp(1), "q")
                        .properties
                        .into_owned();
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
        let edited = read(&[
            (REPLY_TO, "b"),
            ("same", "1"),
            ("changed", "two"),
            ("added", "4"),
        ]);
        let edited = Properties::parse(&edited).unwrap();
        assert_eq!(
            (edited.reply_to, edited.priority),
            (Some(&b"b"[..]), Some(3))
        );
        let names = Vec::from_iter(
            edited
                .headers
                .unwrap()
                .map(|header| str::from_utf8(header.0).unwrap()),
        );
        assert_eq!(names, ["same", "list", "__TypeId__", "changed", "added"]);
        assert_eq!(
            [edited.header("same"), edited.header("changed")],
            [Some(Value::long(1)), Some(Value::text("two"))]
        );
    }

    #[test]
    fn the_last_of_two_equal_headers_counts() {
        let headers = [
            ("a", Some(&b"first"[..])),
            ("b", None),
            ("a", Some(b"last")),
        ];
        with_record(
            |batch| _ = batch.push(Timestamp(1), None, None, &headers),
            |record| {
                let message = Message::from_record(&record, Timestamp(1), "q");
                let found = Vec::from_iter(message.parsed_properties().headers.unwrap());
                assert_eq!(
                    found,
                    [(&b"b"[..], Value::Void), (b"a", Value::text("last"))]
                );
            },
        );
    }

    #[test]
    fn what_does_not_fit_a_property_becomes_a_header() {
        let long = [b'x'; 256];
        let headers = [
            (PROPERTIES_HEADER, Some(&b"\xff"[..])),
            (REPLY_TO, Some(&long)),
            (CONTENT_TYPE, Some(b"a/b")),
        ];
        with_record(
            |batch| _ = batch.push(Timestamp(1), Some(b"\xff"), None, &headers),
            |record| {
                let message = Message::from_record(&record, Timestamp(2_500), "q");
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
        table
            .put("n", Value::long(7))
            .put("t", Value::text("a_bcb"))
            .put("on", Value::Bool(true));
        let message = Properties {
            headers: Some(table.table()),
            kind: Some(b"car"),
            ..Properties::default()
        };

        for (selector, expected) in [
            (
                "n-1 = 2 * 3 AND on AND JMSType = 'car' AND JMSPriority = 4",
                true,
            ),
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
