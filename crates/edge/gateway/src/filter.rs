//! Filters: a list of tags, or a condition in SQL-92 on the properties of a message.
//!
//! Only a true condition matches. The rules for missing properties and for mixed types are those of
//! Apache's `rocketmq-filter`, also where SQL has others. Where Apache fails on a text that is no
//! whole number, the comparison is one of fractions here, or unknown.

mod condition;
mod like;
mod parse;
mod properties;
#[cfg(test)]
mod tests;
mod tokens;

use serde::{Deserialize, Serialize};

pub(crate) use self::condition::Filter;
pub use self::condition::{Source, Value};
pub(crate) use self::properties::Properties;
use self::tokens::Dialect;
use crate::error::{Kind, Result};
use crate::limits::FILTER_BYTES_MAX;

/// The `kind` of an expression in SQL.
const SQL_KIND: i32 = 2;

/// A filter as a consumer has written it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Expression {
    /// 2 for SQL. Any other number stands for a list of tags.
    pub kind: i32,
    /// The text. An empty one matches everything.
    pub expression: String,
}

impl Expression {
    /// Fails if the filter cannot be parsed.
    pub fn check(&self) -> Result<()> {
        Filter::parse(self).map(drop)
    }
}

/// A selector of JMS. It also has `LIKE` and arithmetic.
pub struct Selector(Filter);

impl Selector {
    /// Parses a JMS selector.
    pub fn parse(text: &str) -> Result<Selector> {
        Filter::parse_selector(text).map(Selector)
    }

    /// Whether its condition is true for a message.
    pub fn matches(&self, message: &dyn Source) -> bool {
        self.0.matches(message)
    }
}

impl Filter {
    /// Parses a JMS selector. An empty one matches every message.
    fn parse_selector(text: &str) -> Result<Filter> {
        Kind::BadFilter.ensure(
            text.len() <= FILTER_BYTES_MAX,
            format_args!("a selector can have at most {FILTER_BYTES_MAX} bytes"),
        )?;
        if text.trim().is_empty() {
            Ok(Filter::Constant(Value::Boolean(true)))
        } else {
            parse::sql(text, Dialect::Jms)
        }
    }

    /// Parses a RocketMQ filter: an SQL condition, or tags separated by `||`. An empty filter and
    /// `*` match every message.
    pub(crate) fn parse(Expression { kind, expression }: &Expression) -> Result<Filter> {
        Kind::BadFilter.ensure(
            expression.len() <= FILTER_BYTES_MAX,
            format_args!("a filter can have at most {FILTER_BYTES_MAX} bytes"),
        )?;
        if matches!(expression.trim(), "" | "*") {
            return Ok(Filter::Constant(Value::Boolean(true)));
        }
        if *kind == SQL_KIND {
            return parse::sql(expression, Dialect::Sql92);
        }

        let tags = expression
            .split("||")
            .map(str::trim)
            .filter(|tag| !tag.is_empty());
        // A filter that can never match would skip every message permanently.
        let can_match = tags.clone().next().is_some() && !tags.clone().any(|tag| tag.contains('|'));
        Kind::BadFilter.ensure(can_match, "a tag filter is *, or tags with || between them")?;
        let tags = tags
            .map(|tag| Filter::Constant(Value::Text(tag.to_owned().into())))
            .collect();
        // A list of tags is the same as the condition `TAGS IN (…)`.
        Ok(Filter::In(
            Box::new(Filter::Property("TAGS".to_owned())),
            tags,
        ))
    }
}
