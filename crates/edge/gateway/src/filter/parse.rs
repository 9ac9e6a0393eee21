//! Parses the subsets of SQL-92 that RocketMQ and JMS have, by recursive descent.
//!
//! It differs from Apache's parser where that misreads a filter in silence: `NOT a = 1` is
//! `NOT (a = 1)` and not `(NOT a) = 1`, and text after the condition is an error.

use std::cmp::Ordering::{self, Greater, Less};

use super::condition::{Filter, TextPosition, Value};
use super::like::Like;
use super::tokens::{self, Dialect, Token};
use crate::error::{Error, Kind, Result};
use crate::limits::FILTER_DEPTH_MAX;

/// Each operator with the order that it tests, and whether that is negated.
const COMPARISON_OPERATORS: [(&str, Ordering, bool); 4] = [
    ("<", Less, false),
    (">", Greater, false),
    ("<=", Greater, true),
    (">=", Less, true),
];

const SUBSTRING_OPERATORS: [(&str, TextPosition); 3] = [
    ("CONTAINS", TextPosition::Anywhere),
    ("STARTSWITH", TextPosition::Start),
    ("ENDSWITH", TextPosition::End),
];

/// Parses an SQL condition. Fails if any text follows it.
pub(super) fn sql(text: &str, dialect: Dialect) -> Result<Filter> {
    let mut parser = Parser {
        tokens: tokens::tokenize(text, dialect)?,
        dialect,
    };
    // Reversed, so that the parser can pop the next token.
    parser.tokens.reverse();
    let filter = parser.parse_disjunction(0)?;
    if parser.tokens.is_empty() {
        require_condition(filter)
    } else {
        Err(parser.expected_error("AND, OR or the end"))
    }
}

struct Parser<'a> {
    /// The remaining tokens in reverse order, each with the text from its start on.
    tokens: Vec<(Token<'a>, &'a str)>,
    dialect: Dialect,
}

impl Filter {
    /// Wraps the filter in `NOT` if `is_negated`.
    fn negated_if(self, is_negated: bool) -> Filter {
        if is_negated {
            Filter::Not(Box::new(self))
        } else {
            self
        }
    }
}

/// Returns `filter` unchanged, or fails if it is a number or a string and so cannot be a condition.
fn require_condition(filter: Filter) -> Result<Filter> {
    let is_value = matches!(
        filter,
        Filter::Minus(_)
            | Filter::Arithmetic(..)
            | Filter::Constant(Value::Integer(_) | Value::Float(_) | Value::Text(_))
    );
    Kind::BadFilter
        .ensure(!is_value, "a number or a text is no condition")
        .map(|()| filter)
}

/// Builds the test that `left` compares to `right` as `ordering`. Fails unless both operands can be
/// numbers.
fn build_comparison(left: &Filter, ordering: Ordering, right: Filter) -> Result<Filter> {
    let may_be_number = |operand: &Filter| {
        matches!(
            operand,
            Filter::Property(_)
                | Filter::Minus(_)
                | Filter::Arithmetic(..)
                | Filter::Constant(Value::Integer(_) | Value::Float(_))
        )
    };

    // A number in quotes may stand on the left.
    let is_left_valid = may_be_number(left) || matches!(left, Filter::Constant(Value::Text(_)));
    Kind::BadFilter.ensure(
        is_left_valid && may_be_number(&right),
        "<, > and BETWEEN compare numbers",
    )?;
    Ok(Filter::Compare(
        Box::new(left.clone()),
        ordering,
        Box::new(right),
    ))
}

/// The nesting depth one level down. Fails at `FILTER_DEPTH_MAX`.
fn increment_depth(depth: usize) -> Result<usize> {
    Kind::BadFilter
        .ensure(depth < FILTER_DEPTH_MAX, "the filter is nested too deeply")
        .map(|()| depth + 1)
}

impl Parser<'_> {
    /// Parses `OR`-separated lists of `AND`-separated conditions.
    fn parse_disjunction(&mut self, depth: usize) -> Result<Filter> {
        self.parse_logical_chain("OR", Filter::Or, |parser| {
            parser.parse_logical_chain("AND", Filter::And, |parser| parser.parse_negation(depth))
        })
    }

    /// Parses one or more operands with `separator` between them. Returns a single operand as it
    /// is, and combines several with `combine`.
    fn parse_logical_chain(
        &mut self,
        separator: &str,
        combine: fn(Vec<Filter>) -> Filter,
        parse_operand: impl Fn(&mut Self) -> Result<Filter>,
    ) -> Result<Filter> {
        match <[Filter; 1]>::try_from(self.parse_list(separator, parse_operand)?) {
            Ok([only]) => Ok(only),
            Err(operands) => operands
                .into_iter()
                .map(require_condition)
                .collect::<Result<_>>()
                .map(combine),
        }
    }

    /// Parses a comparison with any number of `NOT`s before it. `depth` is the nesting so far,
    /// which is limited.
    fn parse_negation(&mut self, depth: usize) -> Result<Filter> {
        if self.consume_if("NOT") {
            let operand = require_condition(self.parse_negation(increment_depth(depth)?)?)?;
            Ok(Filter::Not(Box::new(operand)))
        } else {
            self.parse_equality(depth)
        }
    }

    /// Parses a chain of `=`, `<>`, `!=` and `IS [NOT] NULL`.
    fn parse_equality(&mut self, mut depth: usize) -> Result<Filter> {
        let mut left = self.parse_comparison(depth)?;
        while let Some(operator) = ["=", "<>", "!=", "IS"]
            .into_iter()
            .find(|operator| self.consume_if(operator))
        {
            depth = increment_depth(depth)?;
            let is_negated = if operator == "IS" {
                self.consume_if("NOT")
            } else {
                operator != "="
            };
            let right = match operator {
                "IS" => self
                    .expect_token("NULL")
                    .map(|()| Filter::Constant(Value::Null))?,
                _ => self.parse_comparison(depth)?,
            };
            left = match right {
                Filter::Constant(Value::Null) => {
                    Filter::IsNull(Box::new(left)).negated_if(is_negated)
                }
                // Equality is an `IN` with one candidate.
                right => Filter::In(Box::new(left), vec![right]).negated_if(is_negated),
            };
        }
        Ok(left)
    }

    /// Parses a sum, followed by any number of `<`, `>`, `<=`, `>=`, `BETWEEN`, `IN`, `LIKE` or
    /// substring tests.
    fn parse_comparison(&mut self, mut depth: usize) -> Result<Filter> {
        let mut left = self.parse_sum(depth)?;
        loop {
            let is_negated = self.consume_if("NOT");
            left = if let Some((_, position)) = SUBSTRING_OPERATORS
                .into_iter()
                .find(|(keyword, _)| self.consume_if(keyword))
            {
                let Filter::Constant(Value::Text(substring)) = self.parse_operand(depth)? else {
                    return Err(Kind::BadFilter
                        .error("CONTAINS, STARTSWITH and ENDSWITH need a text in quotes"));
                };
                Filter::Substring(
                    Box::new(left),
                    position,
                    substring.into_owned(),
                    !is_negated,
                )
            } else if self.consume_if("LIKE") {
                let pattern = self.parse_string()?;
                let escape = self
                    .consume_if("ESCAPE")
                    .then(|| self.parse_string())
                    .transpose()?;
                let escape = escape.and_then(|text| text.chars().next());
                Filter::Like(Box::new(left), Like::new(&pattern, escape)).negated_if(is_negated)
            } else if self.consume_if("IN") {
                self.expect_token("(")?;
                let candidates =
                    self.parse_list(",", |parser| parser.parse_operand(increment_depth(depth)?))?;
                self.expect_token(")")?;
                Filter::In(Box::new(left), candidates).negated_if(is_negated)
            } else if self.consume_if("BETWEEN") {
                let below = build_comparison(&left, Less, self.parse_sum(depth)?)?;
                self.expect_token("AND")?;
                let above = build_comparison(&left, Greater, self.parse_sum(depth)?)?;
                // `BETWEEN` is the negation of "below or above".
                let outside_range = Filter::Or(vec![below, above]);
                outside_range.negated_if(!is_negated)
            } else if let Some((_, ordering, is_opposite)) = COMPARISON_OPERATORS
                .into_iter()
                .find(|(operator, ..)| self.consume_if(operator))
            {
                build_comparison(&left, ordering, self.parse_sum(depth)?)?
                    .negated_if(is_negated != is_opposite)
            } else if is_negated {
                return Err(self.expected_error("IN, BETWEEN, CONTAINS, STARTSWITH or ENDSWITH"));
            } else {
                return Ok(left);
            };
            depth = increment_depth(depth)?;
        }
    }

    fn parse_string(&mut self) -> Result<String> {
        match self.tokens.pop() {
            Some((Token::Constant(Value::Text(text)), _)) => Ok(text.into_owned()),
            other => Err(tokens::expected_error(
                "a text in quotes",
                other.map_or("", |(_, remaining_text)| remaining_text),
            )),
        }
    }

    fn parse_sum(&mut self, depth: usize) -> Result<Filter> {
        self.parse_arithmetic_chain(["+", "-"], depth, |parser, depth| {
            parser.parse_arithmetic_chain(["*", "/"], depth, Self::parse_operand)
        })
    }

    /// Parses a left-associative chain of operands with these arithmetic `operators`. Only JMS has
    /// arithmetic.
    fn parse_arithmetic_chain(
        &mut self,
        operators: [&'static str; 2],
        mut depth: usize,
        parse_operand: fn(&mut Self, usize) -> Result<Filter>,
    ) -> Result<Filter> {
        let mut left = parse_operand(self, depth)?;
        while let Some(operator) = operators
            .into_iter()
            .find(|operator| self.dialect == Dialect::Jms && self.consume_if(operator))
        {
            depth = increment_depth(depth)?;
            left = Filter::Arithmetic(
                Box::new(left),
                operator,
                Box::new(parse_operand(self, depth)?),
            );
        }
        Ok(left)
    }

    /// Parses a property, a constant, a unary operator with its operand, or a condition in
    /// parentheses.
    fn parse_operand(&mut self, depth: usize) -> Result<Filter> {
        let (token, rest) = self.tokens.pop().unzip();
        Ok(match token {
            Some(Token::Name(name)) => Filter::Property(name.to_owned()),
            Some(Token::Constant(value)) => Filter::Constant(value),
            Some(Token::Symbol("NULL")) => Filter::Constant(Value::Null),
            Some(Token::Symbol(word @ ("TRUE" | "FALSE"))) => {
                Filter::Constant(Value::Boolean(word == "TRUE"))
            }
            Some(Token::Symbol("+")) => self.parse_operand(increment_depth(depth)?)?,
            Some(Token::Symbol("-")) => match self.parse_operand(increment_depth(depth)?)? {
                number @ (Filter::Constant(_) | Filter::Minus(_)) => {
                    Filter::Minus(Box::new(number))
                }
                number if self.dialect == Dialect::Jms => Filter::Minus(Box::new(number)),
                // In RocketMQ a property is a string, so its negation is null.
                _ => Filter::Minus(Box::new(Filter::Constant(Value::Null))),
            },
            Some(Token::Symbol("NOT")) => {
                let operand = require_condition(self.parse_operand(increment_depth(depth)?)?)?;
                Filter::Not(Box::new(operand))
            }
            Some(Token::Symbol("(")) => {
                let inner = self.parse_disjunction(increment_depth(depth)?)?;
                self.expect_token(")").map(|()| inner)?
            }
            Some(Token::Symbol(_)) | None => {
                return Err(tokens::expected_error(
                    "a property or a constant",
                    rest.unwrap_or_default(),
                ));
            }
        })
    }

    /// Parses one or more items with `separator` between them.
    fn parse_list(
        &mut self,
        separator: &str,
        parse_item: impl Fn(&mut Self) -> Result<Filter>,
    ) -> Result<Vec<Filter>> {
        let mut items = vec![parse_item(self)?];
        while self.consume_if(separator) {
            items.push(parse_item(self)?);
        }
        Ok(items)
    }

    /// Consumes the next token if it is this keyword or operator. Returns whether it was.
    fn consume_if(&mut self, expected: &str) -> bool {
        self.tokens
            .pop_if(|(token, _)| matches!(token, Token::Symbol(symbol) if *symbol == expected))
            .is_some()
    }

    /// Consumes the next token, and fails unless it is this keyword or operator.
    fn expect_token(&mut self, token: &str) -> Result<()> {
        if self.consume_if(token) {
            Ok(())
        } else {
            Err(self.expected_error(token))
        }
    }

    fn expected_error(&self, what: &str) -> Error {
        tokens::expected_error(what, self.tokens.last().map_or("", |(_, rest)| rest))
    }
}
