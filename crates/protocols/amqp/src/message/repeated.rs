//! The record headers that repeat a message's properties for other protocols.
//!
//! A program that copies a record can change those headers, and leave the encoded properties as they were. The headers then count.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use fields::{Properties, TableBuilder, Value};
use gateway::limits::HEADERS_MAX;
use messages::{AMQP_ESCAPE, CONTENT_TYPE, CORRELATION_ID, MESSAGE_ID, REPLY_TO, is_reserved};
use records::Record;

/// The most headers of a message that are repeated. The broker's own need room too.
const REPEATED_MAX: usize = HEADERS_MAX / 2;

/// The name and the value of a record header.
pub(super) type Header<'a> = (Cow<'a, str>, Cow<'a, [u8]>);

/// The headers for these properties, in the order in which a record has them.
pub(super) fn headers_of<'a>(
    properties: &Properties<'a>,
) -> impl Iterator<Item = Header<'a>> + use<'a> {
    let standard = standard(properties)
        .into_iter()
        .filter_map(|(name, value)| Some((name.into(), value?.into())));
    let table = properties.headers.into_iter().flatten();
    let plain = table.filter_map(|(name, value)| {
        Some((header_name(str::from_utf8(name).ok()?), value.plain()?))
    });
    standard.chain(plain.take(REPEATED_MAX))
}

fn standard<'a>(properties: &Properties<'a>) -> [(&'static str, Option<&'a [u8]>); 4] {
    [
        (CONTENT_TYPE, properties.content_type),
        (CORRELATION_ID, properties.correlation_id),
        (REPLY_TO, properties.reply_to),
        (MESSAGE_ID, properties.message_id),
    ]
}

/// The name of the record header that repeats an AMQP header.
fn header_name(name: &str) -> Cow<'_, str> {
    if is_reserved(name) || name == MESSAGE_ID {
        format!("{AMQP_ESCAPE}{name}").into()
    } else {
        name.into()
    }
}

/// Whether a record header can be the repetition of a property.
fn is_repetition(name: &str) -> bool {
    !is_reserved(name)
        || name.starts_with(AMQP_ESCAPE)
        || [CONTENT_TYPE, CORRELATION_ID, REPLY_TO].contains(&name)
}

/// Whether the record's headers are still those that repeat `properties`.
pub(super) fn is_unchanged(record: &Record<'_>, properties: &Properties<'_>) -> bool {
    let mut expected = headers_of(properties);
    let mut found = repetitions(record);
    found.all(|(name, value)| {
        expected.next().is_some_and(|it| it.0 == name && Some(&*it.1) == value)
    }) && expected.next().is_none()
}

fn repetitions<'a>(
    record: &Record<'a>,
) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + use<'a> {
    let named = record
        .headers
        .take(HEADERS_MAX)
        .filter_map(|(name, value)| Some((str::from_utf8(name).ok()?, value)));
    named.filter(|(name, _)| is_repetition(name))
}

/// The encoded properties with the changes that the record's headers show. `derived` are the properties that the headers alone would give.
/// `None` if nothing has changed.
pub(super) fn with_changes(
    record: &Record<'_>,
    stored: &Properties<'_>,
    derived: &Properties<'_>,
) -> Option<Vec<u8>> {
    let found: HashMap<&str, Option<&[u8]>> = repetitions(record).collect();
    let expected: HashMap<Cow<'_, str>, Cow<'_, [u8]>> = headers_of(stored).collect();
    let has_changed = |name: &str| match (expected.get(name), found.get(name)) {
        (Some(_), None) => was_always_repeated(name),
        (expected, found) => expected.map(|it| Some(&**it)) != found.copied(),
    };
    let changed: HashSet<&str> = expected
        .keys()
        .map(|it| &**it)
        .chain(found.keys().copied())
        .filter(|it| has_changed(it))
        .collect();
    if changed.is_empty() {
        return None;
    }

    let is_changed = |(name, _): &(&[u8], Value<'_>)| {
        str::from_utf8(name).is_ok_and(|it| changed.contains(&*header_name(it)))
    };
    let kept = stored.headers.into_iter().flatten().filter(|it| !is_changed(it));
    let table: TableBuilder =
        kept.chain(derived.headers.into_iter().flatten().filter(is_changed)).collect();
    let newest = |name, stored, derived| if changed.contains(name) { derived } else { stored };
    let properties = Properties {
        content_type: newest(CONTENT_TYPE, stored.content_type, derived.content_type),
        correlation_id: newest(CORRELATION_ID, stored.correlation_id, derived.correlation_id),
        reply_to: newest(REPLY_TO, stored.reply_to, derived.reply_to),
        message_id: newest(MESSAGE_ID, stored.message_id, derived.message_id),
        headers: Some(table.table()).filter(|it| !it.encoded().is_empty()),
        ..*stored
    };
    Some(properties.encode())
}

/// Whether every release has written this header. Records of 1.0.0 lack the others, so their absence is no change.
fn was_always_repeated(name: &str) -> bool {
    let extends = |standard: &&str| name.len() > standard.len() && name.starts_with(standard);
    !name.starts_with(AMQP_ESCAPE)
        && !name.starts_with("__")
        && ![CONTENT_TYPE, CORRELATION_ID, REPLY_TO].iter().any(extends)
}
