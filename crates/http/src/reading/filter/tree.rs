//! A parsed filter, and how it judges a record.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use memchr::memmem;
use messages::{ID_HEADER, KEY_HEADER, ORIGINAL_ID_HEADER, derived_id, without_checksum};
use regex_lite::Regex;
use serde_json::value::RawValue;

use crate::reading::decoding::{DecodedPayload, DecodedRecord};
use crate::reading::record::RecordView;

/// Larger values are not read as JSON, because the index of their fields takes many times their
/// size.
const JSON_BYTES_MAX: usize = 4 << 20;

pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    /// Lower-case text in any part of the record.
    Anywhere(String),
    Test(Field, Predicate),
    /// A topic, and the id of a message in it.
    Id(Arc<str>, String),
    /// The record's key, or one of the keys of a RocketMQ message.
    MessageKey(String),
}

pub(crate) enum Field {
    /// With a path into its JSON, or with an empty one for all its bytes.
    Key(Vec<PathStep>),
    Value(Vec<PathStep>),
    Header(String),
    Number(fn(&RecordView<'_>) -> i64),
    Timestamp,
}

pub(crate) enum PathStep {
    /// The name of a field, or the index of an element.
    Child(String),
    /// Any field or element.
    Wildcard,
}

pub(crate) enum Predicate {
    Exists,
    Contains(String),
    Matches(Regex),
    Text(fn(Ordering) -> bool, String),
    Number(fn(Ordering) -> bool, String),
    /// A comparison with a date in milliseconds. If the date was quoted, its text is compared with
    /// fields that are not times.
    Time(fn(Ordering) -> bool, i64, Option<String>),
}

impl Filter {
    /// Also demands a message key, if there is one.
    pub fn and_message_key(self, key: Option<String>) -> Filter {
        Filter::All(
            key.map(Filter::MessageKey)
                .into_iter()
                .chain([self])
                .collect(),
        )
    }

    /// Whether decoding a record by its schemas can change whether this filter matches.
    pub(super) fn depends_on_schema(&self) -> bool {
        match self {
            Filter::All(filters) | Filter::Any(filters) => {
                filters.iter().any(Filter::depends_on_schema)
            }
            Filter::Not(filter) => filter.depends_on_schema(),
            Filter::Anywhere(_) | Filter::Test(Field::Key(_) | Field::Value(_), _) => true,
            Filter::Test(..) | Filter::Id(..) | Filter::MessageKey(_) => false,
        }
    }

    /// Whether a record matches. A test of a key or value passes if its bytes do, or the JSON that
    /// its schema has decoded.
    pub fn matches(&self, record: &RecordView<'_>, decoded: &DecodedRecord) -> bool {
        match self {
            Filter::All(filters) => filters.iter().all(|filter| filter.matches(record, decoded)),
            Filter::Any(alternatives) => alternatives
                .iter()
                .any(|filter| filter.matches(record, decoded)),
            Filter::Not(filter) => !filter.matches(record, decoded),
            Filter::Anywhere(text) => {
                let has_text = |part: &[u8]| {
                    if text.is_ascii() {
                        memmem::find(&part.to_ascii_lowercase(), text.as_bytes()).is_some()
                    } else {
                        String::from_utf8_lossy(part).to_lowercase().contains(text)
                    }
                };
                let texts = [&decoded.key, &decoded.value]
                    .map(|payload| DecodedPayload::json_text(payload.as_ref()));
                record
                    .parts()
                    .chain(texts.into_iter().flatten().map(str::as_bytes))
                    .any(|part| as_written_or_unescaped(part, has_text))
            }
            Filter::Test(field, test) => {
                field.passes(record, test) || field.passes_decoded(decoded, test)
            }
            Filter::MessageKey(key) => {
                // A RocketMQ message has its keys in headers.
                let key_headers = record
                    .headers
                    .iter()
                    .filter(|(name, _)| *name == KEY_HEADER.as_bytes());
                let mut keys = key_headers.map(|(_, value)| *value).chain([record.key]);
                keys.any(|candidate| candidate == Some(key.as_bytes()))
            }
            Filter::Id(topic, id) => {
                let header_texts = |header: &'static str| {
                    let headers = record
                        .headers
                        .iter()
                        .filter(move |(name, _)| *name == header.as_bytes());
                    headers.filter_map(|(_, value)| str::from_utf8((*value)?).ok())
                };
                match header_texts(ID_HEADER).next_back() {
                    Some(explicit_id) => explicit_id == id,
                    // Without an id of its own, a message has one that is derived from its
                    // position. A copy keeps that of its original in a header.
                    None => {
                        let id = without_checksum(id);
                        header_texts(ORIGINAL_ID_HEADER)
                            .any(|first_id| without_checksum(first_id) == id)
                            || derived_id(topic, record.partition, record.offset, record.timestamp)
                                == id
                    }
                }
            }
        }
    }
}

/// Whether `bytes` pass `test` as they are, or with their JSON escapes resolved.
fn as_written_or_unescaped(bytes: &[u8], test: impl Fn(&[u8]) -> bool) -> bool {
    test(bytes) || forms::json::unescape(bytes).is_some_and(|unescaped| test(&unescaped))
}

impl Field {
    /// Whether this field passes `test` in the JSON that a schema has decoded. Only a key or a
    /// value can.
    fn passes_decoded(&self, decoded: &DecodedRecord, test: &Predicate) -> bool {
        let (payload, path) = match self {
            Field::Key(path) => (&decoded.key, path),
            Field::Value(path) => (&decoded.value, path),
            _ => return false,
        };
        DecodedPayload::json_text(payload.as_ref())
            .is_some_and(|json| passes_at_path(json, path, test))
    }

    /// Whether this field of the raw record passes `test`. A field that is missing or null passes
    /// no test.
    fn passes(&self, record: &RecordView<'_>, test: &Predicate) -> bool {
        let (bytes, path) = match self {
            Field::Key(path) => (record.key, &path[..]),
            Field::Value(path) => (record.value, &path[..]),
            Field::Header(name) => {
                let last_header = record
                    .headers
                    .iter()
                    .rfind(|(header, _)| *header == name.as_bytes());
                (last_header.and_then(|(_, value)| *value), &[][..])
            }
            Field::Number(read) => return test.passes(read(record).to_string().as_bytes()),
            Field::Timestamp => return test.passes(record.timestamp.to_string().as_bytes()),
        };
        bytes.is_some_and(|bytes| match path {
            [] => test.passes(bytes),
            _ if bytes.len() > JSON_BYTES_MAX => false,
            _ => std::str::from_utf8(bytes)
                .is_ok_and(|json| passes_at_path(json.trim_start(), path, test)),
        })
    }
}

/// Whether any value at `path` in `json` passes `test`. Tests the content of a JSON string, or the
/// text of any other value.
fn passes_at_path(json: &str, path: &[PathStep], test: &Predicate) -> bool {
    let Some((step, rest)) = path.split_first() else {
        return match json {
            "null" => false,
            _ if json.starts_with('"') => {
                serde_json::from_str::<String>(json).is_ok_and(|text| test.passes(text.as_bytes()))
            }
            _ => test.passes(json.as_bytes()),
        };
    };
    step.select_children(json)
        .unwrap_or_default()
        .iter()
        .any(|inner| passes_at_path(inner.get(), rest, test))
}

impl PathStep {
    /// The children of a JSON array or object that this step selects. `None` if there is no such
    /// child, or the text is neither.
    pub(super) fn select_children<'a>(&self, json: &'a str) -> Option<Vec<&'a RawValue>> {
        let list = || serde_json::from_str::<Vec<_>>(json).ok();
        let object = || serde_json::from_str::<BTreeMap<String, _>>(json).ok();
        match (self, json.starts_with('[')) {
            (PathStep::Wildcard, true) => list(),
            (PathStep::Wildcard, false) => Some(object()?.into_values().collect()),
            (PathStep::Child(index), true) => {
                Some(vec![*list()?.get(index.parse::<usize>().ok()?)?])
            }
            (PathStep::Child(name), false) => Some(vec![object()?.remove(name)?]),
        }
    }
}

impl Predicate {
    /// Whether the bytes of a field pass this test. In a comparison, `accepts` tells which
    /// orderings satisfy the operator.
    fn passes(&self, field: &[u8]) -> bool {
        match self {
            Predicate::Exists => true,
            Predicate::Contains(text) => as_written_or_unescaped(field, |bytes| {
                memmem::find(bytes, text.as_bytes()).is_some()
            }),
            Predicate::Matches(pattern) => as_written_or_unescaped(field, |bytes| {
                pattern.is_match(&String::from_utf8_lossy(bytes))
            }),
            Predicate::Text(accepts, text) => accepts(field.cmp(text.as_bytes())),
            Predicate::Number(accepts, number) => {
                compare_numbers(field, number).is_some_and(accepts)
            }
            Predicate::Time(accepts, ms, text) => {
                let as_text = || Some(field.cmp(text.as_ref()?.as_bytes()));
                parse_time(field)
                    .map(|time| time.cmp(ms))
                    .or_else(as_text)
                    .is_some_and(accepts)
            }
        }
    }
}

/// Parses a field as a time in milliseconds since 1970. It may be a date, or a number of seconds or
/// milliseconds.
fn parse_time(field: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(field).ok()?;
    let integer_part = text.split_once('.').map_or(text, |(integer, _)| integer);
    integer_part.parse().map_or_else(
        |_| forms::time::parse_date(text),
        forms::time::from_seconds_or_ms,
    )
}

/// Compares two decimal numbers. Integers are compared exactly, since ids often have more digits
/// than a float keeps. `None` if one is no number.
fn compare_numbers(left: &[u8], right: &str) -> Option<Ordering> {
    let left = std::str::from_utf8(left).ok()?.trim();
    match (left.parse::<i128>(), right.parse::<i128>()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?),
    }
}
