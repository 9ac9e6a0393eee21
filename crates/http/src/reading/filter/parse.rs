//! Parses a filter.
//!
//! ```text
//! any  = all { "or" all }
//! all  = term { "and" term }
//! term = "not" term | "(" any ")" | field [ operator literal ]
//! ```

use std::cmp::Ordering;

use forms::time;
use regex_lite::RegexBuilder;

use super::tree::{Field, Filter, Step, Test};
use crate::error::{Error, Result, invalid};
use crate::reading::record::Time;

const BYTES_MAX: usize = 1024;

/// Parentheses and negations inside each other. The parser recurses for each.
const DEPTH_MAX: usize = 16;

/// A pattern takes time in proportion to its compiled size, for each byte of a record.
const PATTERN_BYTES_MAX: usize = 8 << 10;
const PATTERNS_MAX: usize = 4;

type OrderingTest = fn(Ordering) -> bool;

/// Longer operators come first.
const COMPARISONS: [(&str, OrderingTest); 6] = [
    ("==", Ordering::is_eq),
    ("=", Ordering::is_eq),
    ("<=", Ordering::is_le),
    (">=", Ordering::is_ge),
    ("<", Ordering::is_lt),
    (">", Ordering::is_gt),
];

struct Parser<'a> {
    whole: &'a str,
    /// Never starts with white space.
    rest: &'a str,
    patterns: usize,
}

/// Parses a whole filter expression.
pub(super) fn parse(text: &str) -> Result<Filter> {
    if text.len() > BYTES_MAX {
        return Err(invalid(format!("A filter may have {BYTES_MAX} bytes at most.")));
    }
    let mut parser = Parser { whole: text, rest: text.trim_start(), patterns: 0 };
    let filter = parser.any(0)?;
    if parser.rest.is_empty() {
        Ok(filter)
    } else {
        Err(parser.needs("an operator, 'and' or 'or'"))
    }
}

impl<'a> Parser<'a> {
    fn needs(&self, what: &str) -> Error {
        let column = self.whole.chars().count() - self.rest.chars().count() + 1;
        invalid(format!("The filter needs {what} at character {column}."))
    }

    fn take(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest.trim_start()).is_some()
    }

    fn peek_word(&self) -> &'a str {
        self.rest
            .split(|it: char| it.is_whitespace() || "()=!<>~&|\"'".contains(it))
            .next()
            .unwrap_or_default()
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let word = self.peek_word();
        word.eq_ignore_ascii_case(keyword) && self.take(word)
    }

    fn any(&mut self, depth: usize) -> Result<Filter> {
        let mut any = vec![self.all(depth)?];
        while self.keyword("or") || self.take("||") {
            any.push(self.all(depth)?);
        }
        Ok(Filter::Any(any))
    }

    fn all(&mut self, depth: usize) -> Result<Filter> {
        let mut all = vec![self.term(depth)?];
        while self.keyword("and") || self.take("&&") {
            all.push(self.term(depth)?);
        }
        Ok(Filter::All(all))
    }

    /// Parses a negation, an expression in parentheses, or a field with an optional test. A field alone tests that it exists.
    fn term(&mut self, depth: usize) -> Result<Filter> {
        if depth > DEPTH_MAX {
            return Err(self.needs("less nesting"));
        }
        if self.keyword("not") {
            return Ok(Filter::Not(self.term(depth + 1)?.into()));
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            return if self.take(")") { Ok(inner) } else { Err(self.needs("')'")) };
        }

        let field = self.field()?;
        if self.take("!=") {
            return Ok(Filter::Not(self.comparison(field, Ordering::is_eq)?.into()));
        }
        if let Some((_, holds)) = COMPARISONS.iter().find(|(operator, _)| self.take(operator)) {
            return self.comparison(field, *holds);
        }

        let test = if self.keyword("contains") {
            Test::Contains(self.quoted()?)
        } else if self.take("~") {
            self.pattern()?
        } else {
            Test::Exists
        };
        Ok(Filter::Test(field, test))
    }

    /// Parses the name of a field, with its JSON path if it is the key or the value.
    fn field(&mut self) -> Result<Field> {
        let word = self.peek_word();
        let field =
            match word.split_once(['.', '[']).unwrap_or((word, "")) {
                ("key", _) => Field::Key(self.path(word)?),
                ("value", _) => Field::Value(self.path(word)?),
                ("header", name) if !name.is_empty() => Field::Header(name.to_owned()),
                ("partition", "") => Field::Number(|it| it.partition.into()),
                ("offset", "") => Field::Number(|it| it.offset),
                ("timestamp", "") => Field::Timestamp,
                ("size", "") => Field::Number(|it| it.size().try_into().unwrap_or(i64::MAX)),
                _ => return Err(self.needs(
                    "key, value, value.FIELD, header.NAME, partition, offset, timestamp or size",
                )),
            };
        self.take(word);
        Ok(field)
    }

    /// Parses the JSON path in a word such as `value.items[0].id`. Refuses the other parts of JSONPath, which would be taken for names
    /// and find nothing.
    fn path(&self, word: &str) -> Result<Vec<Step>> {
        let mut brackets = word.split('[').skip(1).filter_map(|it| it.split(']').next());
        let is_selector = |it: &str| it.starts_with(['-', '?']) || it.contains([':', ',']);
        if word.contains("..") || brackets.any(is_selector) {
            return Err(self.needs("a path of names, [0] and [*]"));
        }
        let word = word.replace("[]", "[*]");
        let steps = word.split(['.', '[', ']']).skip(1).filter(|it| !it.is_empty());
        Ok(steps.map(|it| if it == "*" { Step::Any } else { Step::One(it.to_owned()) }).collect())
    }

    /// Parses the literal after a comparison operator, and builds a test for null, a number, a time or a text. `holds` tells which
    /// orderings satisfy the operator.
    fn comparison(&mut self, field: Field, holds: OrderingTest) -> Result<Filter> {
        let word = self.peek_word();
        if word == "null" && !holds(Ordering::Less) && !holds(Ordering::Greater) {
            self.take(word);
            return Ok(Filter::Not(Filter::Test(field, Test::Exists).into()));
        }

        let is_number = |text: &str| text.parse().is_ok_and(f64::is_finite);
        let no_number = self.needs("a number");
        let is_bare =
            is_number(word) || matches!(word, "true" | "false") || time::of_date(word).is_some();
        let is_quoted = self.rest.trim_start().starts_with(['"', '\'']);
        if matches!(field, Field::Timestamp) && !is_bare && !is_quoted {
            return Err(self.needs("a date such as 2026-01-31, or a number of milliseconds"));
        }

        let text = if is_bare && self.take(word) { word.to_owned() } else { self.quoted()? };
        let test = match &field {
            Field::Timestamp if text.parse::<i64>().is_ok() || !is_number(&text) => {
                Test::Number(holds, Time::Text(text).ms()?.to_string())
            }
            Field::Timestamp | Field::Number(_) if is_number(&text) => Test::Number(holds, text),
            Field::Number(_) => return Err(no_number),
            _ if is_bare && is_number(&text) => Test::Number(holds, text),
            _ => match time::of_date(&text) {
                Some(ms) => Test::Time(holds, ms, (!is_bare).then_some(text)),
                None => Test::Text(holds, text),
            },
        };
        Ok(Filter::Test(field, test))
    }

    /// Parses and compiles the quoted regular expression after `~`.
    fn pattern(&mut self) -> Result<Test> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(invalid(format!("A filter may have {PATTERNS_MAX} patterns at most.")));
        }
        let built = RegexBuilder::new(&self.quoted()?).size_limit(PATTERN_BYTES_MAX).build();
        built
            .map(Test::Matches)
            .map_err(|error| invalid(format!("The filter's pattern is invalid: {error}.")))
    }

    /// Parses a text in single or double quotes. A backslash escapes the quote and itself. Any other backslash stays, for patterns.
    fn quoted(&mut self) -> Result<String> {
        let mut chars = self.rest.chars();
        let mut text = String::new();
        let quote = chars
            .next()
            .filter(|it| matches!(it, '"' | '\''))
            .ok_or_else(|| self.needs("text in quotes"))?;

        loop {
            match chars.next().ok_or_else(|| self.needs("an end to the quote"))? {
                '\\' if chars.as_str().starts_with([quote, '\\']) => text.extend(chars.next()),
                end if end == quote => break,
                other => text.push(other),
            }
        }

        self.rest = chars.as_str().trim_start();
        Ok(text)
    }
}
