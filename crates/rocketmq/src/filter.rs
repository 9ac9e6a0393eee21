//! Filters: a list of tags, or a condition in SQL-92 on the properties of a message.
//!
//! As in SQL, a condition on a missing property is unknown, and so is its negation. Only a true one matches.

mod parse;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use records::Record;

use crate::limits::FILTER_BYTES_MAX;
use crate::message::{TAG_HEADER, text};
use crate::proto::FilterExpression;
use crate::status::{Code, Result};

/// The `kind` of an expression in SQL.
const SQL: i32 = 2;

/// A condition.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    IsNull(Operand),
    /// The test holds for the first operand and one of the others.
    Test(Operand, Test, Vec<Operand>),
}

#[derive(Clone, Debug)]
pub(crate) enum Operand {
    Header(String),
    Text(String),
    /// As it was written, so that large integers stay exact.
    Number(String),
    Boolean(bool),
    Null,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    Equal,
    Less,
    Greater,
    Contains,
    StartsWith,
    EndsWith,
}

impl Filter {
    pub(crate) fn parse(
        FilterExpression { kind, expression }: &FilterExpression,
    ) -> Result<Filter> {
        Code::BadFilter.unless(
            expression.len() <= FILTER_BYTES_MAX,
            format_args!("a filter can have at most {FILTER_BYTES_MAX} bytes"),
        )?;
        if matches!(expression.trim(), "" | "*") {
            return Ok(Filter::All(Vec::new()));
        }
        if *kind == SQL {
            return parse::sql(expression);
        }
        let tags = expression.split("||").map(str::trim).filter(|tag| !tag.is_empty());
        // Such a filter would skip every message for good.
        let can_match = tags.clone().next().is_some() && !tags.clone().any(|tag| tag.contains('|'));
        Code::BadFilter.unless(can_match, "a tag filter is *, or tags with || between them")?;
        let tags = tags.map(|tag| Operand::Text(tag.to_owned())).collect();
        Ok(Filter::Test(Operand::Header(TAG_HEADER.to_owned()), Test::Equal, tags))
    }

    pub(crate) fn matches(&self, record: &Record<'_>) -> bool {
        self.truth(record) == Some(true)
    }

    fn truth(&self, record: &Record<'_>) -> Option<bool> {
        match self {
            Filter::All(parts) => decide(false, parts.iter().map(|part| part.truth(record))),
            Filter::Any(parts) => decide(true, parts.iter().map(|part| part.truth(record))),
            Filter::Not(inner) => inner.truth(record).map(|truth| !truth),
            Filter::IsNull(operand) => Some(operand.text(record).is_none()),
            Filter::Test(left, test, others) => {
                let value = left.text(record)?;
                decide(
                    true,
                    others
                        .iter()
                        .map(|right| test.holds([left, right], value, right.text(record)?)),
                )
            }
        }
    }
}

/// The decisive value if a part has it. Else unknown if a part is, else the opposite.
fn decide(decisive: bool, parts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(!decisive);
    for part in parts {
        if part == Some(decisive) {
            return part;
        }
        result = result.and(part);
    }
    result
}

impl Operand {
    fn text<'a>(&'a self, record: &Record<'a>) -> Option<&'a str> {
        match self {
            Operand::Header(name) => text(record, name),
            Operand::Text(text) | Operand::Number(text) => Some(text),
            Operand::Boolean(truth) => Some(if *truth { "true" } else { "false" }),
            Operand::Null => None,
        }
    }
}

impl Test {
    /// Properties are texts. The constant that they are compared with gives them a type.
    fn holds(self, operands: [&Operand; 2], left: &str, right: &str) -> Option<bool> {
        Some(match (self, operands) {
            (Test::Equal, [Operand::Number(_), _] | [_, Operand::Number(_)]) => {
                compare(left, right)?.is_eq()
            }
            (Test::Equal, [Operand::Boolean(_), _] | [_, Operand::Boolean(_)]) => {
                left.eq_ignore_ascii_case(right)
            }
            (Test::Equal, _) => left == right,
            (Test::Less, _) => compare(left, right)?.is_lt(),
            (Test::Greater, _) => compare(left, right)?.is_gt(),
            (Test::Contains, _) => left.contains(right),
            (Test::StartsWith, _) => left.starts_with(right),
            (Test::EndsWith, _) => left.ends_with(right),
        })
    }
}

fn compare(left: &str, right: &str) -> Option<Ordering> {
    match (left.parse::<i128>(), right.parse::<i128>()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?),
    }
}
