//! A parsed filter, and how it judges a record.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use memchr::memmem;
use messages::{FIRST_ID, ID_HEADER, KEY_HEADER, derived_id, without_checksum};
use regex_lite::Regex;
use serde_json::value::RawValue;

use crate::reading::decoding::{Decoded, Part};
use crate::reading::record::RecordView;

/// Larger values are not read as JSON, because the index of their fields takes many times their size.
const JSON_BYTES_MAX: usize = 4 << 20;

pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    /// Lower-case text in any part of the record.
    Anywhere(String),
    Test(Field, Test),
    /// A topic, and the id of a message in it.
    Id(Arc<str>, String),
    /// The record's key, or one of the keys of a RocketMQ message.
    MessageKey(String),
}

pub(crate) enum Field {
    /// With a path into its JSON, or with an empty one for all its bytes.
    Key(Vec<Step>),
    Value(Vec<Step>),
    Header(String),
    Number(fn(&RecordView<'_>) -> i64),
    Timestamp,
}

pub(crate) enum Step {
    /// The name of a field, or the number of an element.
    One(String),
    /// Any field or element.
    Any,
}

pub(crate) enum Test {
    Exists,
    Contains(String),
    Matches(Regex),
    Text(fn(Ordering) -> bool, String),
    Number(fn(Ordering) -> bool, String),
    /// A comparison with a date in milliseconds. If the date was quoted, its text is compared with fields that are not times.
    Time(fn(Ordering) -> bool, i64, Option<String>),
}

impl Filter {
    /// Also demands a message key, if there is one.
    pub fn and_message_key(self, key: Option<String>) -> Filter {
        Filter::All(key.map(Filter::MessageKey).into_iter().chain([self]).collect())
    }

    /// Whether a schema can change what matches.
    pub(super) fn reads_decoded(&self) -> bool {
        match self {
            Filter::All(all) | Filter::Any(all) => all.iter().any(Filter::reads_decoded),
            Filter::Not(filter) => filter.reads_decoded(),
            Filter::Anywhere(_) | Filter::Test(Field::Key(_) | Field::Value(_), _) => true,
            Filter::Test(..) | Filter::Id(..) | Filter::MessageKey(_) => false,
        }
    }

    /// Whether a record matches. A test of a key or value passes if its bytes do, or its decoded JSON.
    pub fn matches(&self, record: &RecordView<'_>, decoded: &Decoded) -> bool {
        match self {
            Filter::All(all) => all.iter().all(|it| it.matches(record, decoded)),
            Filter::Any(any) => any.iter().any(|it| it.matches(record, decoded)),
            Filter::Not(filter) => !filter.matches(record, decoded),
            Filter::Anywhere(text) => {
                let has_text = |part: &[u8]| {
                    if text.is_ascii() {
                        memmem::find(&part.to_ascii_lowercase(), text.as_bytes()).is_some()
                    } else {
                        String::from_utf8_lossy(part).to_lowercase().contains(text)
                    }
                };
                let texts = [&decoded.key, &decoded.value].map(|it| Part::text(it.as_ref()));
                record
                    .parts()
                    .chain(texts.into_iter().flatten().map(str::as_bytes))
                    .any(|part| as_written_or_unescaped(part, has_text))
            }
            Filter::Test(field, test) => {
                field.passes(record, test) || field.passes_decoded(decoded, test)
            }
            Filter::MessageKey(key) => {
                let named = record.headers.iter().filter(|it| it.0 == KEY_HEADER.as_bytes());
                named.map(|it| it.1).chain([record.key]).any(|it| it == Some(key.as_bytes()))
            }
            Filter::Id(topic, id) => {
                let named = record.headers.iter().filter(|it| it.0 == ID_HEADER.as_bytes());
                match named.filter_map(|it| str::from_utf8(it.1?).ok()).next_back() {
                    Some(own) => own == id,
                    None => {
                        let id = without_checksum(id);
                        let first = record.headers.iter().filter(|it| it.0 == FIRST_ID.as_bytes());
                        first
                            .filter_map(|it| str::from_utf8(it.1?).ok())
                            .any(|it| without_checksum(it) == id)
                            || derived_id(topic, record.partition, record.offset, record.timestamp)
                                == id
                    }
                }
            }
        }
    }
}

fn as_written_or_unescaped(bytes: &[u8], test: impl Fn(&[u8]) -> bool) -> bool {
    test(bytes) || forms::json::unescaped(bytes).is_some_and(|it| test(&it))
}

impl Field {
    fn passes_decoded(&self, decoded: &Decoded, test: &Test) -> bool {
        let (part, path) = match self {
            Field::Key(path) => (&decoded.key, path),
            Field::Value(path) => (&decoded.value, path),
            _ => return false,
        };
        Part::text(part.as_ref()).is_some_and(|json| passes_at(json, path, test))
    }

    /// Whether this field of the raw record passes `test`. A field that is missing or null passes no test.
    fn passes(&self, record: &RecordView<'_>, test: &Test) -> bool {
        let (bytes, path) = match self {
            Field::Key(path) => (record.key, &path[..]),
            Field::Value(path) => (record.value, &path[..]),
            Field::Header(name) => {
                let last = record.headers.iter().rfind(|it| it.0 == name.as_bytes());
                (last.and_then(|it| it.1), &[][..])
            }
            Field::Number(read) => return test.passes(read(record).to_string().as_bytes()),
            Field::Timestamp => return test.passes(record.timestamp.to_string().as_bytes()),
        };
        bytes.is_some_and(|bytes| match path {
            [] => test.passes(bytes),
            _ if bytes.len() > JSON_BYTES_MAX => false,
            _ => std::str::from_utf8(bytes).is_ok_and(|it| passes_at(it.trim_start(), path, test)),
        })
    }
}

/// Whether any value at `path` in `json` passes `test`. Tests the content of a JSON string, or the text of any other value.
fn passes_at(json: &str, path: &[Step], test: &Test) -> bool {
    let Some((step, rest)) = path.split_first() else {
        return match json {
            "null" => false,
            _ if json.starts_with('"') => {
                serde_json::from_str::<String>(json).is_ok_and(|it| test.passes(it.as_bytes()))
            }
            _ => test.passes(json.as_bytes()),
        };
    };
    step.take(json).unwrap_or_default().iter().any(|inner| passes_at(inner.get(), rest, test))
}

impl Step {
    /// The children of a JSON array or object that this step selects. `None` if there is no such child, or the text is neither.
    pub(super) fn take<'a>(&self, json: &'a str) -> Option<Vec<&'a RawValue>> {
        let list = || serde_json::from_str::<Vec<_>>(json).ok();
        let object = || serde_json::from_str::<BTreeMap<String, _>>(json).ok();
        match (self, json.starts_with('[')) {
            (Step::Any, true) => list(),
            (Step::Any, false) => Some(object()?.into_values().collect()),
            (Step::One(at), true) => Some(vec![*list()?.get(at.parse::<usize>().ok()?)?]),
            (Step::One(name), false) => Some(vec![object()?.remove(name)?]),
        }
    }
}

impl Test {
    /// Whether the bytes of a field pass this test.
    fn passes(&self, found: &[u8]) -> bool {
        match self {
            Test::Exists => true,
            Test::Contains(text) => {
                as_written_or_unescaped(found, |it| memmem::find(it, text.as_bytes()).is_some())
            }
            Test::Matches(pattern) => {
                as_written_or_unescaped(found, |it| pattern.is_match(&String::from_utf8_lossy(it)))
            }
            Test::Text(holds, text) => holds(found.cmp(text.as_bytes())),
            Test::Number(holds, number) => compare_numbers(found, number).is_some_and(holds),
            Test::Time(holds, ms, text) => {
                let as_text = || Some(found.cmp(text.as_ref()?.as_bytes()));
                time_of(found).map(|it| it.cmp(ms)).or_else(as_text).is_some_and(holds)
            }
        }
    }
}

/// A date, or seconds or milliseconds since 1970.
fn time_of(found: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(found).ok()?;
    let whole = text.split_once('.').map_or(text, |it| it.0);
    whole.parse().map_or_else(|_| forms::time::of_date(text), forms::time::of_either_unit)
}

/// Compares whole numbers exactly, since ids often have more digits than a float keeps.
fn compare_numbers(left: &[u8], right: &str) -> Option<Ordering> {
    let left = std::str::from_utf8(left).ok()?.trim();
    match (left.parse::<i128>(), right.parse::<i128>()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?),
    }
}
