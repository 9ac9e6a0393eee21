//! Parses the subsets of SQL-92 that RocketMQ and JMS have, by recursive descent.
//!
//! It differs from Apache's parser where that misreads a filter in silence: `NOT a = 1` is `NOT (a = 1)` and not
//! `(NOT a) = 1`, and text after the condition is an error.

use std::cmp::Ordering::{self, Greater, Less};

use super::condition::{Filter, TextPosition, Value};
use super::like::Like;
use super::tokens::{self, Token};
use crate::error::{Error, Kind, Result};
use crate::limits::FILTER_DEPTH_MAX;

/// Each operator with the order that it tests, and whether that is negated.
const ORDERS: [(&str, Ordering, bool); 4] =
    [("<", Less, false), (">", Greater, false), ("<=", Greater, true), (">=", Less, true)];

const TEXT_POSITIONS: [(&str, TextPosition); 3] = [
    ("CONTAINS", TextPosition::Anywhere),
    ("STARTSWITH", TextPosition::Start),
    ("ENDSWITH", TextPosition::End),
];

/// Parses an SQL condition. `is_jms` selects the syntax of JMS selectors instead of RocketMQ's.
pub(super) fn sql(text: &str, is_jms: bool) -> Result<Filter> {
    let mut parser = Parser { tokens: tokens::of(text, is_jms)?, is_jms };
    parser.tokens.reverse();
    let filter = parser.disjunction(0)?;
    if parser.tokens.is_empty() {
        condition(filter)
    } else {
        Err(parser.expected("AND, OR or the end"))
    }
}

struct Parser<'a> {
    /// The remaining tokens in reverse order, each with the text from its start on.
    tokens: Vec<(Token<'a>, &'a str)>,
    is_jms: bool,
}

fn negate(is_negated: bool, filter: Filter) -> Filter {
    if is_negated { Filter::Not(Box::new(filter)) } else { filter }
}

/// Passes `filter` through, unless it is a number or a text and so cannot be a condition.
fn condition(filter: Filter) -> Result<Filter> {
    let is_data = matches!(
        filter,
        Filter::Minus(_)
            | Filter::Compute(..)
            | Filter::Constant(Value::Whole(_) | Value::Fraction(_) | Value::Text(_))
    );
    Kind::BadFilter.unless(!is_data, "a number or a text is no condition").map(|()| filter)
}

/// Builds the test that `left` compares to `right` as `order`. Fails unless both operands can be numbers.
fn order(left: &Filter, order: Ordering, right: Filter) -> Result<Filter> {
    let may_be_number = |it: &Filter| {
        matches!(
            it,
            Filter::Property(_)
                | Filter::Minus(_)
                | Filter::Compute(..)
                | Filter::Constant(Value::Whole(_) | Value::Fraction(_))
        )
    };

    // A number in quotes may stand on the left.
    let is_left_valid = may_be_number(left) || matches!(left, Filter::Constant(Value::Text(_)));
    Kind::BadFilter
        .unless(is_left_valid && may_be_number(&right), "<, > and BETWEEN compare numbers")?;
    Ok(Filter::Is(Box::new(left.clone()), order, Box::new(right)))
}

/// The nesting depth one level down. Fails at `FILTER_DEPTH_MAX`.
fn deeper(depth: usize) -> Result<usize> {
    Kind::BadFilter
        .unless(depth < FILTER_DEPTH_MAX, "the filter is nested too deeply")
        .map(|()| depth + 1)
}

impl Parser<'_> {
    fn disjunction(&mut self, depth: usize) -> Result<Filter> {
        self.joined("OR", Filter::Any, |it| it.joined("AND", Filter::All, |it| it.negation(depth)))
    }

    /// Parses one or more `part`s with `separator` between them. Returns a single part as it is, and combines several with `join`.
    fn joined(
        &mut self,
        separator: &str,
        join: fn(Vec<Filter>) -> Filter,
        part: impl Fn(&mut Self) -> Result<Filter>,
    ) -> Result<Filter> {
        match <[Filter; 1]>::try_from(self.list(separator, part)?) {
            Ok([only]) => Ok(only),
            Err(parts) => parts.into_iter().map(condition).collect::<Result<_>>().map(join),
        }
    }

    /// Parses a comparison with any number of `NOT`s before it. `depth` is the nesting so far, which is limited.
    fn negation(&mut self, depth: usize) -> Result<Filter> {
        if self.take("NOT") {
            Ok(negate(true, condition(self.negation(deeper(depth)?)?)?))
        } else {
            self.equality(depth)
        }
    }

    /// Parses a chain of `=`, `<>`, `!=` and `IS [NOT] NULL`.
    fn equality(&mut self, mut depth: usize) -> Result<Filter> {
        let mut left = self.comparison(depth)?;
        while let Some(operator) = ["=", "<>", "!=", "IS"].into_iter().find(|it| self.take(it)) {
            depth = deeper(depth)?;
            let is_negated = if operator == "IS" { self.take("NOT") } else { operator != "=" };
            let right = match operator {
                "IS" => self.need("NULL").map(|()| Filter::Constant(Value::Null))?,
                _ => self.comparison(depth)?,
            };
            left = match right {
                Filter::Constant(Value::Null) => negate(is_negated, Filter::IsNull(Box::new(left))),
                right => negate(is_negated, Filter::In(Box::new(left), vec![right])),
            };
        }
        Ok(left)
    }

    /// Parses a sum, followed by any number of `<`, `>`, `<=`, `>=`, `BETWEEN`, `IN`, `LIKE` or substring tests.
    fn comparison(&mut self, mut depth: usize) -> Result<Filter> {
        let mut left = self.sum(depth)?;
        loop {
            let is_negated = self.take("NOT");
            left = if let Some((_, position)) =
                TEXT_POSITIONS.into_iter().find(|(word, _)| self.take(word))
            {
                let Filter::Constant(Value::Text(part)) = self.operand(depth)? else {
                    return Err(Kind::BadFilter
                        .because("CONTAINS, STARTSWITH and ENDSWITH need a text in quotes"));
                };
                Filter::Has(Box::new(left), position, part.into_owned(), !is_negated)
            } else if self.take("LIKE") {
                let pattern = self.text()?;
                let escape = self.take("ESCAPE").then(|| self.text()).transpose()?;
                negate(
                    is_negated,
                    Filter::Like(
                        Box::new(left),
                        Like::new(&pattern, escape.and_then(|it| it.chars().next())),
                    ),
                )
            } else if self.take("IN") {
                self.need("(")?;
                let others = self.list(",", |it| it.operand(deeper(depth)?))?;
                self.need(")")?;
                negate(is_negated, Filter::In(Box::new(left), others))
            } else if self.take("BETWEEN") {
                let below = order(&left, Less, self.sum(depth)?)?;
                self.need("AND")?;
                negate(
                    !is_negated,
                    Filter::Any(vec![below, order(&left, Greater, self.sum(depth)?)?]),
                )
            } else if let Some((_, wanted, is_opposite)) =
                ORDERS.into_iter().find(|(sign, ..)| self.take(sign))
            {
                negate(is_negated != is_opposite, order(&left, wanted, self.sum(depth)?)?)
            } else if is_negated {
                return Err(self.expected("IN, BETWEEN, CONTAINS, STARTSWITH or ENDSWITH"));
            } else {
                return Ok(left);
            };
            depth = deeper(depth)?;
        }
    }

    fn text(&mut self) -> Result<String> {
        match self.tokens.pop() {
            Some((Token::Constant(Value::Text(text)), _)) => Ok(text.into_owned()),
            other => Err(tokens::expected("a text in quotes", other.map_or("", |it| it.1))),
        }
    }

    fn sum(&mut self, depth: usize) -> Result<Filter> {
        self.computed(["+", "-"], depth, |it, depth| it.computed(["*", "/"], depth, Self::operand))
    }

    /// Parses a left-associative chain of `part`s with the arithmetic operators in `signs`. Only JMS has arithmetic.
    fn computed(
        &mut self,
        signs: [&'static str; 2],
        mut depth: usize,
        part: fn(&mut Self, usize) -> Result<Filter>,
    ) -> Result<Filter> {
        let mut left = part(self, depth)?;
        while let Some(sign) = signs.into_iter().find(|it| self.is_jms && self.take(it)) {
            depth = deeper(depth)?;
            left = Filter::Compute(Box::new(left), sign, Box::new(part(self, depth)?));
        }
        Ok(left)
    }

    /// Parses a property, a constant, a unary operator with its operand, or a condition in parentheses.
    fn operand(&mut self, depth: usize) -> Result<Filter> {
        let (token, rest) = self.tokens.pop().unzip();
        Ok(match token {
            Some(Token::Name(name)) => Filter::Property(name.to_owned()),
            Some(Token::Constant(value)) => Filter::Constant(value),
            Some(Token::Fixed("NULL")) => Filter::Constant(Value::Null),
            Some(Token::Fixed(word @ ("TRUE" | "FALSE"))) => {
                Filter::Constant(Value::Boolean(word == "TRUE"))
            }
            Some(Token::Fixed("+")) => self.operand(deeper(depth)?)?,
            Some(Token::Fixed("-")) => match self.operand(deeper(depth)?)? {
                number @ (Filter::Constant(_) | Filter::Minus(_)) => {
                    Filter::Minus(Box::new(number))
                }
                number if self.is_jms => Filter::Minus(Box::new(number)),
                // A property is a text, which has no negative.
                _ => Filter::Minus(Box::new(Filter::Constant(Value::Null))),
            },
            Some(Token::Fixed("NOT")) => negate(true, condition(self.operand(deeper(depth)?)?)?),
            Some(Token::Fixed("(")) => {
                let inner = self.disjunction(deeper(depth)?)?;
                self.need(")").map(|()| inner)?
            }
            Some(Token::Fixed(_)) | None => {
                return Err(tokens::expected("a property or a constant", rest.unwrap_or_default()));
            }
        })
    }

    /// Parses one or more `item`s with `separator` between them.
    fn list(
        &mut self,
        separator: &str,
        item: impl Fn(&mut Self) -> Result<Filter>,
    ) -> Result<Vec<Filter>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Consumes the next token if it is this keyword or operator. Returns whether it was.
    fn take(&mut self, wanted: &str) -> bool {
        self.tokens
            .pop_if(|(token, _)| matches!(token, Token::Fixed(it) if *it == wanted))
            .is_some()
    }

    /// Consumes the next token, and fails unless it is this keyword or operator.
    fn need(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn expected(&self, what: &str) -> Error {
        tokens::expected(what, self.tokens.last().map_or("", |(_, rest)| rest))
    }
}
