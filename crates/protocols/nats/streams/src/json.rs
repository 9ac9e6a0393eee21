//! Reads the JSON of requests, and builds pages of lists.
//!
//! Clients send every field that they know. So a field with an empty value counts as missing, and
//! only a field with another value is refused if it is unknown.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::errors::{ApiError, INVALID_JSON};

/// Parses the body of a request. An empty body has the defaults.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let fields = match body.trim_ascii() {
        [] => None,
        text => serde_json::from_slice(text).map_err(|error| INVALID_JSON.with_detail(error))?,
    };
    from_fields(fields.unwrap_or_default())
}

/// Converts the fields of an object, without the empty ones.
pub(crate) fn from_fields<T: DeserializeOwned>(
    mut fields: Map<String, Value>,
) -> Result<T, ApiError> {
    fields.retain(|_, value| !is_empty(value));
    serde_json::from_value(Value::Object(fields)).map_err(|error| INVALID_JSON.with_detail(error))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// The first of some unknown settings that asks for anything.
pub(crate) fn first_requested(settings: &Map<String, Value>) -> Option<&str> {
    let is_off = |value: &Value| match value {
        Value::String(text) => matches!(text.as_str(), "none" | "default"),
        Value::Object(fields) => fields.values().all(is_empty),
        _ => false,
    };
    let mut requested = settings.iter().filter(|(_, value)| !is_off(value));
    requested.next().map(|(name, _)| name.as_str())
}

/// Whether a field is left out of a response.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A page of a list, whose `items` begin at `offset` among `total`.
#[must_use]
pub fn page(field: &str, items: Vec<Value>, offset: usize, total: usize, limit: usize) -> Value {
    let mut page = json!({"total": total, "offset": offset.min(total), "limit": limit});
    page[field] = Value::Array(items);
    page
}
