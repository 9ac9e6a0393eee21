//! Selects records. The language has no loops or functions, so the cost of a record is linear in its size.

mod parse;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use memchr::memmem;
use regex_lite::Regex;
use serde_json::value::RawValue;

use super::record::Seen;
use crate::error::Result;

/// Larger values are not read as JSON, because the index of their fields takes many times their size.
const JSON_BYTES_MAX: usize = 4 << 20;

pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    /// Lower-case text in any part of the record.
    Anywhere(String),
    Test(Field, Test),
}

pub(crate) enum Field {
    /// With a path into its JSON, or with an empty one for all its bytes.
    Key(Vec<String>),
    Value(Vec<String>),
    Header(String),
    Number(fn(&Seen<'_>) -> i64),
}

pub(crate) enum Test {
    Exists,
    Contains(String),
    Matches(Regex),
    Text(fn(Ordering) -> bool, String),
    Number(fn(Ordering) -> bool, String),
}

impl Filter {
    /// Joins the three parameters of a request.
    pub fn new(
        key: Option<String>,
        contains: Option<&str>,
        expression: Option<&str>,
    ) -> Result<Filter> {
        let key =
            key.map(|key| Filter::Test(Field::Key(Vec::new()), Test::Text(Ordering::is_eq, key)));
        let contains =
            contains.filter(|it| !it.is_empty()).map(|it| Filter::Anywhere(it.to_lowercase()));
        let expression =
            expression.filter(|it| !it.trim().is_empty()).map(parse::parse).transpose()?;
        Ok(Filter::All([key, contains, expression].into_iter().flatten().collect()))
    }

    pub fn matches(&self, record: &Seen<'_>) -> bool {
        match self {
            Filter::All(all) => all.iter().all(|it| it.matches(record)),
            Filter::Any(any) => any.iter().any(|it| it.matches(record)),
            Filter::Not(filter) => !filter.matches(record),
            Filter::Anywhere(text) if text.is_ascii() => record
                .parts()
                .any(|part| memmem::find(&part.to_ascii_lowercase(), text.as_bytes()).is_some()),
            Filter::Anywhere(text) => record
                .parts()
                .any(|part| String::from_utf8_lossy(part).to_lowercase().contains(text)),
            Filter::Test(field, test) => field.of(record).is_some_and(|found| test.passes(&found)),
        }
    }
}

impl Field {
    /// `None` if the field is missing or null.
    fn of<'a>(&self, record: &Seen<'a>) -> Option<Cow<'a, [u8]>> {
        match self {
            Field::Key(path) => descend(record.key?, path),
            Field::Value(path) => descend(record.value?, path),
            Field::Header(name) => {
                record.headers.iter().rfind(|it| it.0 == name.as_bytes())?.1.map(Cow::Borrowed)
            }
            Field::Number(read) => Some(read(record).to_string().into_bytes().into()),
        }
    }
}

/// The content of a JSON string, or the text of any other JSON value.
fn descend<'a>(bytes: &'a [u8], path: &[String]) -> Option<Cow<'a, [u8]>> {
    if path.is_empty() {
        return Some(bytes.into());
    }
    let mut json =
        std::str::from_utf8(bytes).ok().filter(|it| it.len() <= JSON_BYTES_MAX)?.trim_start();
    for step in path {
        let inner: &RawValue = match json.starts_with('[') {
            true => {
                serde_json::from_str::<Vec<_>>(json).ok()?.into_iter().nth(step.parse().ok()?)?
            }
            false => serde_json::from_str::<BTreeMap<String, _>>(json).ok()?.remove(step)?,
        };
        json = inner.get();
    }
    match json {
        "null" => None,
        _ if json.starts_with('"') => {
            Some(serde_json::from_str::<String>(json).ok()?.into_bytes().into())
        }
        _ => Some(json.as_bytes().into()),
    }
}

impl Test {
    fn passes(&self, found: &[u8]) -> bool {
        match self {
            Test::Exists => true,
            Test::Contains(text) => memmem::find(found, text.as_bytes()).is_some(),
            Test::Matches(pattern) => pattern.is_match(&String::from_utf8_lossy(found)),
            Test::Text(holds, text) => holds(found.cmp(text.as_bytes())),
            Test::Number(holds, number) => compare_numbers(found, number).is_some_and(holds),
        }
    }
}

/// Compares whole numbers exactly, since ids often have more digits than a float keeps.
fn compare_numbers(left: &[u8], right: &str) -> Option<Ordering> {
    let left = std::str::from_utf8(left).ok()?.trim();
    match (left.parse::<i128>(), right.parse::<i128>()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?),
    }
}

#[cfg(test)]
mod tests;
