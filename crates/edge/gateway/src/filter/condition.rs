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
    All(Vec<Filter>),
    Any(Vec<Filter>),
    IsNull(Box<Filter>),
    /// The first operand equals one of the others.
    In(Box<Filter>, Vec<Filter>),
    Is(Box<Filter>, Ordering, Box<Filter>),
    /// `CONTAINS`, `STARTSWITH` or `ENDSWITH` with a substring. The flag is false for the negated form. The result is never unknown.
    Has(Box<Filter>, TextPosition, String, bool),
    Like(Box<Filter>, Like),
    /// Arithmetic with `+`, `-`, `*` or `/`.
    Compute(Box<Filter>, &'static str, Box<Filter>),
}

/// The value of a property or an expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// It is missing or unknown.
    Null,
    /// True or false.
    Boolean(bool),
    /// A whole number.
    Whole(i128),
    /// Any other number.
    Fraction(f64),
    /// A text.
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
        self.truth(message) == Some(true)
    }

    /// Evaluates the filter as a condition in three-valued logic, where `None` is unknown. A bare text is false, whatever it says.
    fn truth(&self, message: &dyn Source) -> Option<bool> {
        let value = self.value(message);
        (value != Value::Null).then(|| value == Value::Boolean(true))
    }

    /// Evaluates the expression for a message. An unknown result is `Value::Null`.
    fn value<'a>(&'a self, message: &'a dyn Source) -> Value<'a> {
        let truth = match self {
            Filter::Constant(Value::Text(text)) => return Value::Text(Cow::Borrowed(text)),
            Filter::Constant(value) => return value.clone(),
            Filter::Property(name) => return message.value(name).unwrap_or(Value::Null),
            Filter::Minus(inner) => {
                return match inner.value(message) {
                    Value::Whole(number) => Value::Whole(number.saturating_neg()),
                    Value::Fraction(number) => Value::Fraction(-number),
                    Value::Null | Value::Boolean(_) | Value::Text(_) => Value::Null,
                };
            }
            Filter::Compute(left, sign, right) => {
                return left
                    .value(message)
                    .compute(sign, &right.value(message))
                    .unwrap_or(Value::Null);
            }
            Filter::Like(text, pattern) => match text.value(message) {
                Value::Null => None,
                text => Some(matches!(text, Value::Text(it) if pattern.matches(&it))),
            },
            Filter::Not(inner) => inner.truth(message).map(|truth| !truth),
            Filter::All(parts) => decide(false, parts.iter().map(|part| part.truth(message))),
            Filter::Any(parts) => decide(true, parts.iter().map(|part| part.truth(message))),
            Filter::IsNull(inner) => Some(inner.value(message) == Value::Null),
            Filter::In(left, others) => {
                let left_value = left.value(message);
                // A property of JMS has a type, and a text equals no other type.
                let differs = |side: &Filter, value: &Value<'_>, other: &Value<'_>| {
                    matches!((side, other), (Filter::Property(_), Value::Text(_)))
                        && !matches!(value, Value::Text(_) | Value::Null)
                };
                let equals = |right: &Filter| match right.value(message) {
                    it if differs(left, &left_value, &it) || differs(right, &it, &left_value) => {
                        Some(false)
                    }
                    it => left_value.equals(&it),
                };
                decide(true, others.iter().map(equals))
            }
            Filter::Is(left, order, right) => {
                left.value(message).compare(&right.value(message)).map(|found| found == *order)
            }
            Filter::Has(text, position, part, wanted) => Some(match text.value(message) {
                Value::Text(text) if !part.is_empty() => position.has(&text, part) == *wanted,
                _ => false,
            }),
        };
        truth.map_or(Value::Null, Value::Boolean)
    }
}

/// Three-valued OR (`decisive` is true) or AND (`decisive` is false), where `None` is unknown.
///
/// Returns `decisive` if any part has that value, else unknown if any part is unknown, else the opposite of `decisive`.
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

impl TextPosition {
    fn has(self, text: &str, part: &str) -> bool {
        match self {
            TextPosition::Anywhere => text.contains(part),
            TextPosition::Start => text.starts_with(part),
            TextPosition::End => text.ends_with(part),
        }
    }
}

impl Value<'_> {
    /// Tests two values for equality. `None` is unknown. Properties are texts, and take the type of the value they are compared with.
    fn equals(&self, other: &Value<'_>) -> Option<bool> {
        match (self, other) {
            (Value::Null, other) => (*other == Value::Null).then_some(true),
            (Value::Text(text), Value::Boolean(truth))
            | (Value::Boolean(truth), Value::Text(text)) => {
                Some(text.eq_ignore_ascii_case("true") == *truth)
            }
            (Value::Text(_), Value::Text(_))
            | (Value::Boolean(_), _)
            | (_, Value::Boolean(_) | Value::Null) => Some(self == other),
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Applies the arithmetic operator `sign`, on integers if both operands are integers. `None` if an operand is not a number, or if
    /// integer arithmetic overflows or divides by zero.
    fn compute(&self, sign: &str, other: &Value<'_>) -> Option<Value<'static>> {
        if let Some((left, right)) = self.whole().zip(other.whole()) {
            return match sign {
                "+" => left.checked_add(right),
                "-" => left.checked_sub(right),
                "*" => left.checked_mul(right),
                _ => left.checked_div(right),
            }
            .map(Value::Whole);
        }
        let (left, right) = self.fraction().zip(other.fraction())?;
        Some(Value::Fraction(match sign {
            "+" => left + right,
            "-" => left - right,
            "*" => left * right,
            _ => left / right,
        }))
    }

    /// Compares two values as numbers. `None` if one of them is not a number.
    fn compare(&self, other: &Value<'_>) -> Option<Ordering> {
        if let Some((left, right)) = self.whole().zip(other.whole()) {
            return Some(left.cmp(&right));
        }
        let left = self.fraction()?;
        let right = other.fraction()?;
        // Java puts NaN above every number.
        left.partial_cmp(&right).or(Some(left.is_nan().cmp(&right.is_nan())))
    }

    fn whole(&self) -> Option<i128> {
        match self {
            Value::Whole(number) => Some(*number),
            Value::Text(text) => text.parse().ok(),
            Value::Null | Value::Boolean(_) | Value::Fraction(_) => None,
        }
    }

    /// The value as a floating-point number. A text may have one of Java's suffixes, `d` or `f`.
    fn fraction(&self) -> Option<f64> {
        match self {
            Value::Whole(number) => Some(*number as f64),
            Value::Fraction(number) => Some(*number),
            Value::Text(text) => {
                let text = text.trim();
                text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text).parse().ok()
            }
            Value::Null | Value::Boolean(_) => None,
        }
    }
}
