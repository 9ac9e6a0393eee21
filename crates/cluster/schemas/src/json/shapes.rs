//! Reads the value of one keyword, and checks that it has the expected JSON type.

use serde_json::{Map, Number, Value};

use crate::outcomes::{ValidationError, expected_error};

pub(super) type Object = Map<String, Value>;

/// Reads a keyword if it is there, and names it in an error.
pub(super) fn read_keyword<'a, T>(
    map: &'a Object,
    keyword: &str,
    reader: impl FnOnce(&'a Value) -> Result<T, ValidationError>,
) -> Result<Option<T>, ValidationError> {
    map.get(keyword)
        .map(reader)
        .transpose()
        .map_err(|error| error.in_field(keyword))
}

pub(super) fn read_string_keyword<'a>(
    map: &'a Object,
    keyword: &str,
) -> Result<Option<&'a str>, ValidationError> {
    read_keyword(map, keyword, expect_string)
}

pub(super) fn expect_string(value: &Value) -> Result<&str, ValidationError> {
    value
        .as_str()
        .ok_or_else(|| expected_error("a string", value))
}

pub(super) fn expect_array(value: &Value) -> Result<&Vec<Value>, ValidationError> {
    value
        .as_array()
        .ok_or_else(|| expected_error("an array", value))
}

pub(super) fn expect_object(value: &Value) -> Result<&Object, ValidationError> {
    value
        .as_object()
        .ok_or_else(|| expected_error("an object", value))
}

pub(super) fn expect_number(value: &Value) -> Result<Number, ValidationError> {
    value
        .as_number()
        .cloned()
        .ok_or_else(|| expected_error("a number", value))
}
