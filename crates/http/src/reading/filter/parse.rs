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

use super::tree::{Field, Filter, PathStep, Predicate};
use crate::error::{Error, Result, invalid};
use crate::reading::record::Time;

const FILTER_BYTES_MAX: usize = 1024;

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
    input: &'a str,
    /// Never starts with white space.
    rest: &'a str,
    pattern_count: usize,
}

/// Parses a whole filter expression.
pub(super) fn parse_filter(text: &str) -> Result<Filter> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(invalid(format!(
            "A filter may have {FILTER_BYTES_MAX} bytes at most."
        )));
    }
    let mut parser = Parser {
        input: text,
        rest: text.trim_start(),
        pattern_count: 0,
    };
    let filter = parser.parse_or(0)?;
    if parser.rest.is_empty() {
        Ok(filter)
    } else {
        Err(parser.expected("an operator, 'and' or 'or'"))
    }
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> Error {
        let column = self.input.chars().count() - self.rest.chars().count() + 1;
        invalid(format!("The filter needs {what} at character {column}."))
    }

    /// Consumes `text` and the white space after it, if the input continues with it. Returns
    /// whether it did.
    fn eat(&mut self, text: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(text) else {
            return false;
        };
        self.rest = rest.trim_start();
        true
    }

    fn peek_word(&self) -> &'a str {
        self.rest
            .split(|character: char| {
                character.is_whitespace() || "()=!<>~&|\"'".contains(character)
            })
            .next()
            .unwrap_or_default()
    }

    fn eat_keyword(&mut self, keyword: &str) -> bool {
        let word = self.peek_word();
        word.eq_ignore_ascii_case(keyword) && self.eat(word)
    }

    fn parse_or(&mut self, depth: usize) -> Result<Filter> {
        let mut alternatives = vec![self.parse_and(depth)?];
        while self.eat_keyword("or") || self.eat("||") {
            alternatives.push(self.parse_and(depth)?);
        }
        Ok(Filter::Any(alternatives))
    }

    fn parse_and(&mut self, depth: usize) -> Result<Filter> {
        let mut terms = vec![self.parse_term(depth)?];
        while self.eat_keyword("and") || self.eat("&&") {
            terms.push(self.parse_term(depth)?);
        }
        Ok(Filter::All(terms))
    }

    /// Parses a negation, an expression in parentheses, or a field with an optional test. A field
    /// alone tests that it exists.
    fn parse_term(&mut self, depth: usize) -> Result<Filter> {
        if depth > DEPTH_MAX {
            return Err(self.expected("less nesting"));
        }
        if self.eat_keyword("not") {
            return Ok(Filter::Not(self.parse_term(depth + 1)?.into()));
        }
        if self.eat("(") {
            let inner = self.parse_or(depth + 1)?;
            return if self.eat(")") {
                Ok(inner)
            } else {
                Err(self.expected("')'"))
            };
        }

        let field = self.parse_field()?;
        if self.eat("!=") {
            return Ok(Filter::Not(
                self.parse_comparison(field, Ordering::is_eq)?.into(),
            ));
        }
        for (operator, accepts) in COMPARISONS {
            if self.eat(operator) {
                return self.parse_comparison(field, accepts);
            }
        }

        let test = if self.eat_keyword("contains") {
            Predicate::Contains(self.parse_quoted()?)
        } else if self.eat("~") {
            self.parse_pattern()?
        } else {
            Predicate::Exists
        };
        Ok(Filter::Test(field, test))
    }

    /// Parses the name of a field, with its JSON path if it is the key or the value.
    fn parse_field(&mut self) -> Result<Field> {
        let word = self.peek_word();
        let field = match word.split_once(['.', '[']).unwrap_or((word, "")) {
            ("key", _) => Field::Key(self.parse_json_path(word)?),
            ("value", _) => Field::Value(self.parse_json_path(word)?),
            ("header", name) if !name.is_empty() => Field::Header(name.to_owned()),
            ("partition", "") => Field::Number(|record| record.partition.into()),
            ("offset", "") => Field::Number(|record| record.offset),
            ("timestamp", "") => Field::Timestamp,
            ("size", "") => Field::Number(|record| record.size().try_into().unwrap_or(i64::MAX)),
            _ => {
                return Err(self.expected(
                    "key, value, value.FIELD, header.NAME, partition, offset, timestamp or size",
                ));
            }
        };
        self.eat(word);
        Ok(field)
    }

    /// Parses the JSON path in a word such as `value.items[0].id`. Rejects the other parts of
    /// JSONPath, such as slices and filters, which would be taken for names and find nothing.
    fn parse_json_path(&self, word: &str) -> Result<Vec<PathStep>> {
        let mut brackets = word
            .split('[')
            .skip(1)
            .filter_map(|rest| rest.split(']').next());
        let is_unsupported =
            |index: &str| index.starts_with(['-', '?']) || index.contains([':', ',']);
        if word.contains("..") || brackets.any(is_unsupported) {
            return Err(self.expected("a path of names, [0] and [*]"));
        }
        let word = word.replace("[]", "[*]");
        let steps = word
            .split(['.', '[', ']'])
            .skip(1)
            .filter(|step| !step.is_empty());
        Ok(steps
            .map(|step| {
                if step == "*" {
                    PathStep::Wildcard
                } else {
                    PathStep::Child(step.to_owned())
                }
            })
            .collect())
    }

    /// Parses the literal after a comparison operator, and builds a test for null, a number, a time
    /// or a text. `accepts` tells which orderings satisfy the operator.
    fn parse_comparison(&mut self, field: Field, accepts: OrderingTest) -> Result<Filter> {
        let word = self.peek_word();
        // `== null` means that the field is missing or null.
        if word == "null" && !accepts(Ordering::Less) && !accepts(Ordering::Greater) {
            self.eat(word);
            return Ok(Filter::Not(Filter::Test(field, Predicate::Exists).into()));
        }

        let is_number = |text: &str| text.parse().is_ok_and(f64::is_finite);
        // Built before the literal is consumed, so that the error points at its start.
        let not_a_number = self.expected("a number");
        let is_unquoted_literal =
            is_number(word) || matches!(word, "true" | "false") || time::parse_date(word).is_some();
        let is_quoted = self.rest.trim_start().starts_with(['"', '\'']);
        if matches!(field, Field::Timestamp) && !is_unquoted_literal && !is_quoted {
            return Err(self.expected("a date such as 2026-01-31, or a number of milliseconds"));
        }

        let text = if is_unquoted_literal && self.eat(word) {
            word.to_owned()
        } else {
            self.parse_quoted()?
        };
        let test = match &field {
            Field::Timestamp if text.parse::<i64>().is_ok() || !is_number(&text) => {
                Predicate::Number(accepts, Time::Text(text).to_millis()?.to_string())
            }
            Field::Timestamp | Field::Number(_) if is_number(&text) => {
                Predicate::Number(accepts, text)
            }
            Field::Number(_) => return Err(not_a_number),
            _ if is_unquoted_literal && is_number(&text) => Predicate::Number(accepts, text),
            _ => match time::parse_date(&text) {
                // A quoted date is also compared as text, with fields that are not times.
                Some(ms) => Predicate::Time(accepts, ms, (!is_unquoted_literal).then_some(text)),
                None => Predicate::Text(accepts, text),
            },
        };
        Ok(Filter::Test(field, test))
    }

    /// Parses and compiles the quoted regular expression after `~`.
    fn parse_pattern(&mut self) -> Result<Predicate> {
        self.pattern_count += 1;
        if self.pattern_count > PATTERNS_MAX {
            return Err(invalid(format!(
                "A filter may have {PATTERNS_MAX} patterns at most."
            )));
        }
        let built = RegexBuilder::new(&self.parse_quoted()?)
            .size_limit(PATTERN_BYTES_MAX)
            .build();
        built
            .map(Predicate::Matches)
            .map_err(|error| invalid(format!("The filter's pattern is invalid: {error}.")))
    }

    /// Parses a text in single or double quotes. A backslash escapes the quote and itself. Any
    /// other backslash stays, for patterns.
    fn parse_quoted(&mut self) -> Result<String> {
        let mut chars = self.rest.chars();
        let mut text = String::new();
        let quote = chars
            .next()
            .filter(|character| matches!(character, '"' | '\''))
            .ok_or_else(|| self.expected("text in quotes"))?;

        loop {
            match chars
                .next()
                .ok_or_else(|| self.expected("an end to the quote"))?
            {
                '\\' if chars.as_str().starts_with([quote, '\\']) => text.extend(chars.next()),
                end if end == quote => break,
                other => text.push(other),
            }
        }

        self.rest = chars.as_str().trim_start();
        Ok(text)
    }
}
