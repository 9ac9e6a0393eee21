//! The record headers that are plain copies of a message's properties, for other protocols.
//!
//! A program that copies a record can change those headers, and leave the encoded properties as
//! they were. The headers then count.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use fields::{Properties, TableBuilder, Value};
use gateway::limits::HEADERS_MAX;
use messages::{
    AMQP_ESCAPE_PREFIX, CONTENT_TYPE, CORRELATION_ID, MESSAGE_ID, REPLY_TO, is_reserved_header,
};
use records::Record;

/// The most headers of a message that are copied. The broker's own headers count against the limit
/// too.
const COPIED_HEADERS_MAX: usize = HEADERS_MAX / 2;

/// The name and the value of a record header.
pub(super) type Header<'a> = (Cow<'a, str>, Cow<'a, [u8]>);

/// Returns the record headers that copy these AMQP properties in plain form for other protocols, in
/// the order in which a record has them.
pub(super) fn plain_copies<'a>(
    properties: &Properties<'a>,
) -> impl Iterator<Item = Header<'a>> + use<'a> {
    let standard_headers = standard_properties(properties)
        .into_iter()
        .filter_map(|(name, value)| Some((name.into(), value?.into())));
    let table = properties.headers.into_iter().flatten();
    let user_headers = table.filter_map(|(name, value)| {
        Some((
            record_header_name(str::from_utf8(name).ok()?),
            value.to_untyped_bytes()?,
        ))
    });
    standard_headers.chain(user_headers.take(COPIED_HEADERS_MAX))
}

/// Returns the AMQP properties that have a header of their own in a record, each with that header's
/// name.
fn standard_properties<'a>(properties: &Properties<'a>) -> [(&'static str, Option<&'a [u8]>); 4] {
    [
        (CONTENT_TYPE, properties.content_type),
        (CORRELATION_ID, properties.correlation_id),
        (REPLY_TO, properties.reply_to),
        (MESSAGE_ID, properties.message_id),
    ]
}

/// Returns the name of the record header that copies an AMQP header. A name that the broker uses
/// itself gets a prefix.
fn record_header_name(name: &str) -> Cow<'_, str> {
    if is_reserved_header(name) || name == MESSAGE_ID {
        format!("{AMQP_ESCAPE_PREFIX}{name}").into()
    } else {
        name.into()
    }
}

/// Whether a record header can be the copy of an AMQP property.
fn is_copy_header(name: &str) -> bool {
    !is_reserved_header(name)
        || name.starts_with(AMQP_ESCAPE_PREFIX)
        || [CONTENT_TYPE, CORRELATION_ID, REPLY_TO].contains(&name)
}

/// Whether the record's headers are still exactly the plain copies of `properties`.
pub(super) fn copies_are_unchanged(record: &Record<'_>, properties: &Properties<'_>) -> bool {
    let mut expected = plain_copies(properties);
    let mut actual = copies_in_record(record);
    actual.all(|(name, value)| {
        expected
            .next()
            .is_some_and(|(expected_name, expected_value)| {
                expected_name == name && Some(&*expected_value) == value
            })
    }) && expected.next().is_none()
}

/// Returns the headers of a record that can be plain copies of AMQP properties.
fn copies_in_record<'a>(
    record: &Record<'a>,
) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + use<'a> {
    let text_headers = record
        .headers
        .take(HEADERS_MAX)
        .filter_map(|(name, value)| Some((str::from_utf8(name).ok()?, value)));
    text_headers.filter(|(name, _)| is_copy_header(name))
}

/// Applies to a message's `stored` AMQP properties the changes that a program has made to their
/// plain copies in the record's headers. `derived` are the properties that the headers alone would
/// give. Returns the encoded result, or `None` if nothing has changed.
pub(super) fn apply_edited_copies(
    record: &Record<'_>,
    stored: &Properties<'_>,
    derived: &Properties<'_>,
) -> Option<Vec<u8>> {
    let actual: HashMap<&str, Option<&[u8]>> = copies_in_record(record).collect();
    let expected: HashMap<Cow<'_, str>, Cow<'_, [u8]>> = plain_copies(stored).collect();
    let has_changed = |name: &str| match (expected.get(name), actual.get(name)) {
        (Some(_), None) => was_always_copied(name),
        (expected, actual) => expected.map(|value| Some(&**value)) != actual.copied(),
    };
    let changed_names: HashSet<&str> = expected
        .keys()
        .map(|name| &**name)
        .chain(actual.keys().copied())
        .filter(|name| has_changed(name))
        .collect();
    if changed_names.is_empty() {
        return None;
    }

    let is_changed = |(name, _): &(&[u8], Value<'_>)| {
        str::from_utf8(name).is_ok_and(|name| changed_names.contains(&*record_header_name(name)))
    };
    let unchanged_headers = stored
        .headers
        .into_iter()
        .flatten()
        .filter(|header| !is_changed(header));
    let table: TableBuilder = unchanged_headers
        .chain(derived.headers.into_iter().flatten().filter(is_changed))
        .collect();
    let current_value = |name, stored, derived| {
        if changed_names.contains(name) {
            derived
        } else {
            stored
        }
    };
    let properties = Properties {
        content_type: current_value(CONTENT_TYPE, stored.content_type, derived.content_type),
        correlation_id: current_value(
            CORRELATION_ID,
            stored.correlation_id,
            derived.correlation_id,
        ),
        reply_to: current_value(REPLY_TO, stored.reply_to, derived.reply_to),
        message_id: current_value(MESSAGE_ID, stored.message_id, derived.message_id),
        headers: Some(table.table()).filter(|table| !table.encoded().is_empty()),
        ..*stored
    };
    Some(properties.encode())
}

/// Whether every release has written this header as a copy of a property. Records of 1.0.0 lack the
/// others, so their absence is no change.
fn was_always_copied(name: &str) -> bool {
    let extends = |standard: &&str| name.len() > standard.len() && name.starts_with(standard);
    !name.starts_with(AMQP_ESCAPE_PREFIX)
        && !name.starts_with("__")
        && ![CONTENT_TYPE, CORRELATION_ID, REPLY_TO].iter().any(extends)
}
