//! JSON values, names and paths, as Avro and JSON Schema both need them.

use serde_json::Value;

use crate::limits::{DEPTH_MAX, QUOTED_CHARS_MAX, VALUES_MAX};

/// Parses JSON within the limits on depth and values. The error is a clause.
pub(crate) fn parse(bytes: &[u8]) -> Result<Value, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    check_bounds(bytes)?;
    serde_json::from_slice(bytes).map_err(|error| format!("it is not JSON: {error}"))
}

/// Checks the depth and the number of values of a JSON text, before the parser allocates anything.
fn check_bounds(bytes: &[u8]) -> Result<(), String> {
    let mut depth = 0_usize;
    let mut values = 0_usize;
    let mut is_quoted = false;
    let mut bytes = bytes.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => _ = bytes.next(),
            _ if is_quoted => {}
            b'[' | b'{' => {
                depth += 1;
                values += 1;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
    }
    if values > VALUES_MAX { Err(too_many()) } else { Ok(()) }
}

pub(crate) fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}

pub(crate) fn too_many() -> String {
    format!("it has more than {VALUES_MAX} values")
}

/// Whether the value has at most this many levels of arrays and objects.
pub(crate) fn is_within(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => levels > 0 && items.iter().all(|it| is_within(it, levels - 1)),
        Value::Object(map) => levels > 0 && map.values().all(|it| is_within(it, levels - 1)),
        _ => true,
    }
}

/// The number as an integer, also if it is written like `3.0`.
pub(crate) fn integer(value: &Value) -> Option<i128> {
    // From 2^53 on, a float may be the rounded form of another integer.
    let whole = |it: &f64| it.fract() == 0.0 && it.abs() < 9_007_199_254_740_992.0;
    let number = value.as_number()?;
    number.as_i128().or_else(|| number.as_f64().filter(whole).map(|it| it as i128))
}

/// A user's text for a message: short, and without control characters.
pub(crate) fn short(text: &str) -> String {
    let mut chars = text.chars();
    let mut shown = String::new();
    for char in chars.by_ref().take(QUOTED_CHARS_MAX) {
        if char.is_control() { shown.extend(char.escape_default()) } else { shown.push(char) }
    }
    if chars.next().is_some() { shown + "..." } else { shown }
}

/// A value for a message.
pub(crate) fn shown(value: &Value) -> String {
    match value {
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
        Value::String(text) => format!("\"{}\"", short(text)),
        _ => value.to_string(),
    }
}

/// The first few names, with commas.
pub(crate) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(10).map(|it| short(it.as_ref()))).join(", ");
    if names.next().is_some() { first + " and more" } else { first }
}

/// The path of `inner` within `outer`. Either can be empty.
pub(crate) fn joined(outer: &str, inner: &str) -> String {
    let is_direct = outer.is_empty() || inner.is_empty() || inner.starts_with('[');
    format!("{outer}{}{inner}", if is_direct { "" } else { "." })
}
