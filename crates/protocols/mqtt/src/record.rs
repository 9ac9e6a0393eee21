//! Converts an MQTT message to a record, and any record to an MQTT message.
//!
//! The key is the MQTT topic without its mapping's prefix, and the value is the payload. All else
//! is in headers.

use std::borrow::Cow;

use broker::config::MqttMappingRule;
use broker::key_filters::KeyFilters;
use bytes::Bytes;
use gateway::limits::HEADERS_MAX;
use messages::{
    CONTENT_TYPE, CORRELATION_ID, REPLY_TO, is_reserved_header, protocol_neutral_headers,
};
use records::{Batch, BatchBuilder, Record, Timestamp};

use crate::machine::{Message, Properties};
use crate::special;

/// The client id of the publisher.
pub(crate) const CLIENT: &str = "mqtt.client";
/// `0` or `2`. Without it, 1.
const QOS: &str = "mqtt.qos";
/// `1` for a message that is retained.
const RETAIN: &str = "mqtt.retain";
/// Milliseconds since 1970.
const EXPIRES: &str = "mqtt.expires";
/// `1` if the payload is UTF-8.
const UTF8: &str = "mqtt.utf8";
/// Precedes a user property whose name means something to the broker or to another protocol.
const ESCAPE: &str = "mqtt.user.";

/// An upper bound for the bytes that a message adds to a batch, without its publisher's client id.
pub(crate) fn size_of(message: &Message) -> usize {
    const BROKER_HEADER_BYTES: usize = 192;
    let properties = message.properties.as_ref().map_or(0, |properties| {
        let texts = properties
            .content_type
            .iter()
            .chain(&properties.reply_to)
            .map(String::len);
        let user = properties
            .user
            .iter()
            .map(|(name, value)| ESCAPE.len() + name.len() + value.len() + 8);
        texts
            .chain(user)
            .chain(properties.correlation.iter().map(Bytes::len))
            .sum()
    });
    BROKER_HEADER_BYTES + message.name.len() + message.payload.len() + properties
}

/// The record key for an MQTT topic name: the name without the prefix of its mapping.
pub(crate) fn key_of<'a>(mapping: &MqttMappingRule, mqtt_topic: &'a str) -> &'a [u8] {
    mqtt_topic
        .strip_prefix(&*mapping.prefix)
        .unwrap_or(mqtt_topic)
        .as_bytes()
}

/// The header name for a user property.
fn escape_if_reserved(name: &str) -> Cow<'_, str> {
    if is_reserved_header(name) {
        format!("{ESCAPE}{name}").into()
    } else {
        name.into()
    }
}

/// Adds a message to a batch as a record. `extra_headers` has further headers, which come first.
pub(crate) fn push(
    batch: &mut BatchBuilder,
    now: Timestamp,
    key: &[u8],
    message: &Message,
    publisher: &str,
    extra_headers: &[(&str, &str)],
) {
    let digit = |number: u8| -> &[u8] { [b"0", b"1", b"2"][usize::from(number.min(2))] };
    let no_properties = Properties::default();
    let expires = message.expires_ms.map(|expires_ms| expires_ms.to_string());
    let properties = message.properties.as_deref().unwrap_or(&no_properties);
    let broker_headers = [
        (CLIENT, Some(publisher.as_bytes())),
        // A missing QoS header means 1.
        (QOS, (message.qos != 1).then(|| digit(message.qos))),
        (RETAIN, message.is_retained.then(|| digit(1))),
        (EXPIRES, expires.as_ref().map(String::as_bytes)),
        (
            UTF8,
            properties.is_text.map(|is_text| digit(is_text.into())),
        ),
        (
            CONTENT_TYPE,
            properties.content_type.as_ref().map(String::as_bytes),
        ),
        (CORRELATION_ID, properties.correlation.as_deref()),
        (REPLY_TO, properties.reply_to.as_ref().map(String::as_bytes)),
    ];

    let names: Vec<_> = properties
        .user
        .iter()
        .map(|(name, _)| escape_if_reserved(name))
        .collect();
    let user_headers = names
        .iter()
        .zip(&properties.user)
        .map(|(name, (_, value))| (&**name, Some(value.as_bytes())));
    let headers: Vec<_> = extra_headers
        .iter()
        .map(|(name, value)| (*name, Some(value.as_bytes())))
        .chain(broker_headers)
        .filter(|(_, value)| value.is_some())
        .chain(user_headers)
        .collect();
    batch.push(now, Some(key), Some(&message.payload), &headers);
}

/// Whether the first record of a batch from [`push`] has this as its first header.
pub(crate) fn has_first_header(batch: &[u8], header: &str) -> bool {
    let first = Batch::parse(batch).ok().and_then(|batch| {
        gateway::stored::parse_record(batch.record_section())
            .headers
            .next()
    });
    first.is_some_and(|(name, _)| name == header.as_bytes())
}

/// The MQTT topic name of a record: the prefix of its mapping, followed by its key.
///
/// If that is not a valid name, it is the prefix without its slash, or else the name of the topic.
pub(crate) fn mqtt_topic_of<'a>(mapping: &'a MqttMappingRule, record: &Record<'a>) -> Cow<'a, str> {
    let key = record.key.and_then(|key| str::from_utf8(key).ok());
    let mqtt_topic = key.map(|key| {
        if mapping.prefix.is_empty() {
            key.into()
        } else {
            Cow::from([&mapping.prefix, key].concat())
        }
    });
    mqtt_topic
        .filter(|mqtt_topic| {
            names::is_valid_topic(mqtt_topic) && !special::is_system_topic(mqtt_topic)
        })
        .unwrap_or_else(|| fallback_mqtt_topic(mapping).into())
}

/// The MQTT topic of the records whose keys make no valid name.
fn fallback_mqtt_topic(mapping: &MqttMappingRule) -> &str {
    mapping.prefix.strip_suffix('/').unwrap_or(&mapping.topic)
}

/// Translates topic filters to filters for the keys of a mapping's records. These select at least
/// the records whose MQTT topics match.
///
/// `None` if a reader needs all records: a filter matches those without a usable key, or the
/// filters are too many.
pub(crate) fn key_filters_of<'a>(
    mapping: &MqttMappingRule,
    filters: impl Iterator<Item = &'a str>,
) -> Option<KeyFilters> {
    let mut key_filters = Vec::new();
    for filter in filters {
        if names::matches(filter, fallback_mqtt_topic(mapping)) {
            return None;
        }
        key_filters.extend(filter_below_prefix(filter, &mapping.prefix));
    }
    KeyFilters::new(key_filters)
}

/// The levels of `filter` that apply to what follows `prefix` in a name. `None` if it matches no
/// name with that prefix.
fn filter_below_prefix<'a>(filter: &'a str, prefix: &str) -> Option<&'a str> {
    let mut rest = filter;
    for prefix_level in prefix.split_terminator('/') {
        if rest == "#" {
            break;
        }
        let (level, below) = rest.split_once('/')?;
        if level != "+" && level != prefix_level {
            return None;
        }
        rest = below;
    }
    Some(rest)
}

fn is_set(value: &[u8]) -> bool {
    value == b"1" || value.eq_ignore_ascii_case(b"true")
}

pub(crate) fn is_retained(record: &Record<'_>) -> bool {
    record
        .headers
        .take(HEADERS_MAX)
        .any(|(name, value)| name == RETAIN.as_bytes() && value.is_some_and(is_set))
}

pub(crate) fn has_qos_0(record: &Record<'_>) -> bool {
    messages::header_text(record, QOS) == Some("0")
}

/// Converts a record to a message for the MQTT topic `mqtt_topic`. `bytes` is the buffer that holds
/// the record. Headers that MQTT cannot carry are left out.
pub(crate) fn message_of(mqtt_topic: &str, record: &Record<'_>, bytes: &Bytes) -> Message {
    fn text(bytes: &[u8]) -> Option<&str> {
        str::from_utf8(bytes)
            .ok()
            .filter(|text| names::is_valid_mqtt_string(text))
    }
    let payload = record
        .value
        .map(|value| bytes.slice_ref(value))
        .unwrap_or_default();
    let mut message = Message {
        name: mqtt_topic.to_owned(),
        payload,
        qos: 1,
        ..Message::default()
    };
    let mut properties = Properties::default();
    for (header, value) in protocol_neutral_headers(record) {
        let (Ok(header), value) = (str::from_utf8(header), value.unwrap_or_default()) else {
            continue;
        };
        match header {
            CLIENT => message.publisher = bytes.slice_ref(value),
            QOS => {
                message.qos = if let [digit @ b'0'..=b'2'] = value {
                    digit - b'0'
                } else {
                    1
                }
            }
            RETAIN => message.is_retained |= is_set(value),
            EXPIRES => message.expires_ms = text(value).and_then(|text| text.parse().ok()),
            UTF8 => properties.is_text = Some(is_set(value)),
            CONTENT_TYPE => properties.content_type = text(value).map(str::to_owned),
            CORRELATION_ID if value.len() <= names::NAME_BYTES_MAX => {
                properties.correlation = Some(bytes.slice_ref(value));
            }
            REPLY_TO => {
                properties.reply_to = text(value)
                    .filter(|topic| names::is_valid_topic(topic))
                    .map(str::to_owned);
            }
            _ => {
                let header = text(header.strip_prefix(ESCAPE).unwrap_or(header).as_bytes());
                properties.user.extend(
                    header
                        .zip(text(value))
                        .map(|(key, value)| (key.to_owned(), value.to_owned())),
                );
            }
        }
    }

    message.properties = (properties != Properties::default()).then(|| Box::new(properties));
    message
}

#[cfg(test)]
mod tests {
    use records::Codec;

    use super::*;

    fn rule(prefix: &str) -> MqttMappingRule {
        MqttMappingRule {
            prefix: prefix.into(),
            topic: "topic".into(),
        }
    }

    #[test]
    fn key_filters_select_every_record_that_a_topic_filter_matches() {
        let filters = [
            "#", "+", "+/#", "a", "a/", "a/#", "a/+", "+/b", "+/+/c", "a/b/#", "a/b/c", "a/$b",
            "b/#", "topic/#",
        ];
        let keys = ["", "a", "b", "$b", "c", "a/b", "b/c", "a/b/c", "b/#"];
        for mapping in ["", "a/", "a/b/"].map(rule) {
            for filter in filters {
                let key_filters = key_filters_of(&mapping, [filter].into_iter());
                for key in keys
                    .map(|key| Some(key.as_bytes()))
                    .into_iter()
                    .chain([None])
                {
                    let record = Record {
                        key,
                        ..Record::default()
                    };
                    let is_match = names::matches(filter, &mqtt_topic_of(&mapping, &record));
                    let is_read = key_filters
                        .as_ref()
                        .is_none_or(|filters| filters.matches(key));
                    assert!(is_read || !is_match, "{mapping:?} {filter} {key:?}");
                }
            }
        }

        let translated = key_filters_of(&rule("a/"), ["+/17/#", "b/#", "a/x"].into_iter());
        assert_eq!(translated, KeyFilters::new(["17/#", "x"]));
    }

    #[test]
    fn a_user_property_cannot_pose_as_a_header_of_the_broker() {
        let user = [
            RETAIN,
            QOS,
            CLIENT,
            "mqtt.user.a",
            "walser-deliver-at",
            REPLY_TO,
            "a",
            "a",
        ];
        let user = user.map(|name| (name.to_owned(), "1".to_owned())).into();
        let properties = Properties {
            user,
            is_text: Some(false),
            correlation: Some("\0".into()),
            ..Properties::default()
        };

        let sent = Message {
            name: "a/b".to_owned(),
            qos: 2,
            publisher: "me".into(),
            expires_ms: Some(7),
            properties: Some(Box::new(properties)),
            ..Message::default()
        };

        let mut batch = BatchBuilder::new(Codec::None);
        push(
            &mut batch,
            Timestamp(1),
            key_of(&rule("a/"), &sent.name),
            &sent,
            "me",
            &[],
        );
        let bytes = batch.build().unwrap();
        assert!(bytes.len() <= size_of(&sent) + 64);

        let record = gateway::stored::parse_record(Batch::parse(&bytes).unwrap().record_section());
        assert!(!is_retained(&record));
        assert_eq!(
            message_of(&mqtt_topic_of(&rule("a/"), &record), &record, &bytes),
            sent
        );
    }

    #[test]
    fn every_record_has_a_name() {
        for (prefix, key, expected) in [
            ("a/", Some(&b"42"[..]), "a/42"),
            ("a/", Some(b""), "a/"),
            ("a/", Some(b"4#"), "a"),
            ("a/", Some(b"\xff"), "a"),
            ("a/", None, "a"),
            ("", Some(b"x/y"), "x/y"),
            ("", Some(b""), "topic"),
            ("", Some(b"\n"), "topic"),
            ("", Some(b"$SYS/broker/uptime"), "topic"),
        ] {
            assert_eq!(
                mqtt_topic_of(
                    &rule(prefix),
                    &Record {
                        key,
                        ..Record::default()
                    }
                ),
                expected
            );
        }
    }
}
