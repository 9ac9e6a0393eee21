//! A filter as a tree, and whether a message matches it.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::like::Like;

/// A message, as a filter sees it.
pub trait Source {
    /// The value of a property, if the message has it.
    fn value(&self, name: &str) -> Option<Value<'_>>;
}

/// An expression.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Constant(Value<'static>),
    Property(String),
    Minus(Box<Filter>),
    Not(Box<Filter>),
    And(Vec<Filter>),
    Or(Vec<Filter>),
    IsNull(Box<Filter>),
    /// The first operand equals one of the others.
    In(Box<Filter>, Vec<Filter>),
    Compare(Box<Filter>, Ordering, Box<Filter>),
    /// `CONTAINS`, `STARTSWITH` or `ENDSWITH` with a substring. The flag is false for the negated
    /// form. The result is never unknown.
    Substring(Box<Filter>, TextPosition, String, bool),
    Like(Box<Filter>, Like),
    /// Arithmetic with `+`, `-`, `*` or `/`.
    Arithmetic(Box<Filter>, &'static str, Box<Filter>),
}

/// The value of a property or an expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// It is missing or unknown.
    Null,
    /// True or false.
    Boolean(bool),
    /// An integer.
    Integer(i128),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(Cow<'a, str>),
}

/// Where in a text a substring has to occur.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TextPosition {
    Anywhere,
    Start,
    End,
}

impl Filter {
    pub(crate) fn matches(&self, message: &dyn Source) -> bool {
        self.evaluate_condition(message) == Some(true)
    }

    /// Evaluates the filter as a condition in three-valued logic, where `None` is unknown. A bare
    /// string is always false.
    fn evaluate_condition(&self, message: &dyn Source) -> Option<bool> {
        let value = self.evaluate(message);
        (value != Value::Null).then(|| value == Value::Boolean(true))
    }

    /// Evaluates the expression for a message. An unknown result is `Value::Null`.
    fn evaluate<'a>(&'a self, message: &'a dyn Source) -> Value<'a> {
        let verdict = match self {
            Filter::Constant(Value::Text(text)) => return Value::Text(Cow::Borrowed(text)),
            Filter::Constant(value) => return value.clone(),
            Filter::Property(name) => return message.value(name).unwrap_or(Value::Null),
            Filter::Minus(inner) => {
                return match inner.evaluate(message) {
                    Value::Integer(number) => Value::Integer(number.saturating_neg()),
                    Value::Float(number) => Value::Float(-number),
                    Value::Null | Value::Boolean(_) | Value::Text(_) => Value::Null,
                };
            }
            Filter::Arithmetic(left, operator, right) => {
                return left
                    .evaluate(message)
                    .apply_arithmetic(operator, &right.evaluate(message))
                    .unwrap_or(Value::Null);
            }
            Filter::Like(text, pattern) => match text.evaluate(message) {
                Value::Null => None,
                text => Some(matches!(text, Value::Text(string) if pattern.matches(&string))),
            },
            Filter::Not(inner) => inner.evaluate_condition(message).map(|verdict| !verdict),
            Filter::And(parts) => {
                three_valued_and(parts.iter().map(|part| part.evaluate_condition(message)))
            }
            Filter::Or(parts) => {
                three_valued_or(parts.iter().map(|part| part.evaluate_condition(message)))
            }
            Filter::IsNull(inner) => Some(inner.evaluate(message) == Value::Null),
            Filter::In(left, candidates) => {
                let left_value = left.evaluate(message);
                // A JMS property is typed, so it never equals a string unless it is a string
                // itself.
                let is_type_mismatch = |side: &Filter, value: &Value<'_>, other: &Value<'_>| {
                    matches!((side, other), (Filter::Property(_), Value::Text(_)))
                        && !matches!(value, Value::Text(_) | Value::Null)
                };
                let equals = |right: &Filter| match right.evaluate(message) {
                    right_value
                        if is_type_mismatch(left, &left_value, &right_value)
                            || is_type_mismatch(right, &right_value, &left_value) =>
                    {
                        Some(false)
                    }
                    right_value => left_value.equals(&right_value),
                };
                three_valued_or(candidates.iter().map(equals))
            }
            Filter::Compare(left, order, right) => left
                .evaluate(message)
                .compare(&right.evaluate(message))
                .map(|actual_order| actual_order == *order),
            Filter::Substring(text, position, part, should_contain) => {
                Some(match text.evaluate(message) {
                    Value::Text(text) if !part.is_empty() => {
                        position.has_substring(&text, part) == *should_contain
                    }
                    _ => false,
                })
            }
        };
        verdict.map_or(Value::Null, Value::Boolean)
    }
}

/// SQL's three-valued AND, where `None` is unknown: false if any operand is false, else unknown if
/// any is unknown, else true.
fn three_valued_and(operands: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(true);
    for operand in operands {
        match operand {
            Some(false) => return Some(false),
            None => result = None,
            Some(true) => {}
        }
    }
    result
}

/// SQL's three-valued OR, where `None` is unknown: true if any operand is true, else unknown if any
/// is unknown, else false.
fn three_valued_or(operands: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for operand in operands {
        match operand {
            Some(true) => return Some(true),
            None => result = None,
            Some(false) => {}
        }
    }
    result
}

impl TextPosition {
    fn has_substring(self, text: &str, substring: &str) -> bool {
        match self {
            TextPosition::Anywhere => text.contains(substring),
            TextPosition::Start => text.starts_with(substring),
            TextPosition::End => text.ends_with(substring),
        }
    }
}

impl Value<'_> {
    /// Tests two values for equality. `None` is unknown. Properties are strings, and are coerced to
    /// the type of the other value.
    fn equals(&self, other: &Value<'_>) -> Option<bool> {
        match (self, other) {
            // A null on the left equals another null, and is unknown against anything else. Mixed
            // types follow Apache's `rocketmq-filter`, not SQL.
            (Value::Null, other) => (*other == Value::Null).then_some(true),
            (Value::Text(text), Value::Boolean(boolean))
            | (Value::Boolean(boolean), Value::Text(text)) => {
                Some(text.eq_ignore_ascii_case("true") == *boolean)
            }
            (Value::Text(_), Value::Text(_))
            | (Value::Boolean(_), _)
            | (_, Value::Boolean(_) | Value::Null) => Some(self == other),
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Applies an arithmetic `operator`, on integers if both operands are integers. `None` if an
    /// operand is not a number, or if integer arithmetic overflows or divides by zero.
    fn apply_arithmetic(&self, operator: &str, other: &Value<'_>) -> Option<Value<'static>> {
        if let Some((left, right)) = self.as_integer().zip(other.as_integer()) {
            return match operator {
                "+" => left.checked_add(right),
                "-" => left.checked_sub(right),
                "*" => left.checked_mul(right),
                _ => left.checked_div(right),
            }
            .map(Value::Integer);
        }
        let (left, right) = self.as_float().zip(other.as_float())?;
        Some(Value::Float(match operator {
            "+" => left + right,
            "-" => left - right,
            "*" => left * right,
            _ => left / right,
        }))
    }

    /// Compares two values as numbers. `None` if one of them is not a number.
    fn compare(&self, other: &Value<'_>) -> Option<Ordering> {
        if let Some((left, right)) = self.as_integer().zip(other.as_integer()) {
            return Some(left.cmp(&right));
        }
        let left = self.as_float()?;
        let right = other.as_float()?;
        // Java puts NaN above every number.
        left.partial_cmp(&right)
            .or(Some(left.is_nan().cmp(&right.is_nan())))
    }

    fn as_integer(&self) -> Option<i128> {
        match self {
            Value::Integer(number) => Some(*number),
            Value::Text(text) => text.parse().ok(),
            Value::Null | Value::Boolean(_) | Value::Float(_) => None,
        }
    }

    /// The value as a floating-point number. A string may have one of Java's suffixes, `d` or `f`.
    fn as_float(&self) -> Option<f64> {
        match self {
            Value::Integer(number) => Some(*number as f64),
            Value::Float(number) => Some(*number),
            Value::Text(text) => {
                let text = text.trim();
                text.strip_suffix(['d', 'D', 'f', 'F'])
                    .unwrap_or(text)
                    .parse()
                    .ok()
            }
            Value::Null | Value::Boolean(_) => None,
        }
    }
}
