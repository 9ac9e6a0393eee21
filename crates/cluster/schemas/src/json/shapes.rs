//! Reads the value of one keyword, and checks that it has the expected JSON type.

use serde_json::{Map, Number, Value};

use crate::outcomes::{Misfit, expected};

pub(super) type Object = Map<String, Value>;

/// Reads a keyword if it is there, and names it in an error.
pub(super) fn read<'a, T>(
    map: &'a Object,
    keyword: &str,
    reader: impl FnOnce(&'a Value) -> Result<T, Misfit>,
) -> Result<Option<T>, Misfit> {
    map.get(keyword).map(reader).transpose().map_err(|it| it.in_field(keyword))
}

pub(super) fn text<'a>(map: &'a Object, keyword: &str) -> Result<Option<&'a str>, Misfit> {
    read(map, keyword, string)
}

pub(super) fn string(value: &Value) -> Result<&str, Misfit> {
    value.as_str().ok_or_else(|| expected("a string", value))
}

pub(super) fn array(value: &Value) -> Result<&Vec<Value>, Misfit> {
    value.as_array().ok_or_else(|| expected("an array", value))
}

pub(super) fn object(value: &Value) -> Result<&Object, Misfit> {
    value.as_object().ok_or_else(|| expected("an object", value))
}

pub(super) fn number(value: &Value) -> Result<Number, Misfit> {
    value.as_number().cloned().ok_or_else(|| expected("a number", value))
}
