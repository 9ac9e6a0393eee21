//! JSON values, names and paths, as Avro and JSON Schema both need them.

use serde_json::Value;

use crate::limits::{DEPTH_MAX, QUOTED_CHARS_MAX, VALUES_MAX};

/// Parses JSON within the limits on depth and values. The error is a clause.
pub(crate) fn parse(bytes: &[u8]) -> Result<Value, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    check_json_limits(bytes)?;
    serde_json::from_slice(bytes).map_err(|error| format!("it is not JSON: {error}"))
}

/// Checks the depth and the number of values of a JSON text, before the parser allocates anything.
fn check_json_limits(bytes: &[u8]) -> Result<(), String> {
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
            return Err(too_deep_message());
        }
    }
    if values > VALUES_MAX {
        Err(too_many_message())
    } else {
        Ok(())
    }
}

pub(crate) fn too_deep_message() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}

pub(crate) fn too_many_message() -> String {
    format!("it has more than {VALUES_MAX} values")
}

/// Whether the value has at most this many levels of arrays and objects.
pub(crate) fn is_within_depth(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => {
            levels > 0 && items.iter().all(|item| is_within_depth(item, levels - 1))
        }
        Value::Object(map) => {
            levels > 0 && map.values().all(|child| is_within_depth(child, levels - 1))
        }
        _ => true,
    }
}

/// The number as an integer, also if it is written like `3.0`.
pub(crate) fn as_integer(value: &Value) -> Option<i128> {
    // From 2^53 on, a float may be the rounded form of another integer.
    let is_exact_integer =
        |double: &f64| double.fract() == 0.0 && double.abs() < 9_007_199_254_740_992.0;
    let number = value.as_number()?;
    number.as_i128().or_else(|| {
        number
            .as_f64()
            .filter(is_exact_integer)
            .map(|double| double as i128)
    })
}

/// Shortens user input and escapes its control characters, so that an error message can quote it.
pub(crate) fn excerpt(text: &str) -> String {
    let mut chars = text.chars();
    let mut out = String::new();
    for char in chars.by_ref().take(QUOTED_CHARS_MAX) {
        if char.is_control() {
            out.extend(char.escape_default());
        } else {
            out.push(char);
        }
    }
    if chars.next().is_some() {
        out + "..."
    } else {
        out
    }
}

/// Describes a JSON value for an error message.
pub(crate) fn describe_value(value: &Value) -> String {
    match value {
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
        Value::String(text) => format!("\"{}\"", excerpt(text)),
        _ => value.to_string(),
    }
}

/// The first few names, with commas.
pub(crate) fn list_names<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first =
        Vec::from_iter(names.by_ref().take(10).map(|name| excerpt(name.as_ref()))).join(", ");
    if names.next().is_some() {
        first + " and more"
    } else {
        first
    }
}

/// The path of `inner` within `outer`. Either can be empty.
pub(crate) fn join_path(outer: &str, inner: &str) -> String {
    let is_direct = outer.is_empty() || inner.is_empty() || inner.starts_with('[');
    format!("{outer}{}{inner}", if is_direct { "" } else { "." })
}
