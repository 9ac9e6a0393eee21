//! What parsers drop without an error: the digits that a double cannot hold, a name that occurs
//! twice, and a leap second.
//!
//! A parsed value has lost them. Only its text still has them.

use std::collections::HashMap;
use std::fmt::LowerExp;
use std::str::FromStr;

use serde_json::{Number, Value};

/// `f32` or `f64`.
pub(crate) trait Float: Copy + FromStr + LowerExp + Into<f64> {}

impl Float for f32 {}
impl Float for f64 {}

/// The rounded numbers of one text, by the bits of their doubles. `None` if several numbers have
/// become the same double.
#[derive(Default)]
pub(crate) struct RoundedNumbers<'a>(HashMap<u64, Option<&'a str>>);

impl<'a> RoundedNumbers<'a> {
    /// Finds the numbers in `json` that lose digits when they are parsed as doubles. It maps the
    /// bits of each such double to the number's original text. `json` has to be valid.
    pub(crate) fn from_json(json: &'a str) -> RoundedNumbers<'a> {
        // A double holds any 15 digits.
        let long_numbers =
            double_literals(json).filter(|(text, _)| text.len() > 15 || text.contains(['e', 'E']));
        let rounded = long_numbers.filter(|(text, double)| !has_same_digits(*double, text));
        let mut text_by_bits: HashMap<_, _> = rounded
            .map(|(text, double)| (double.to_bits(), Some(text)))
            .collect();
        // If two different numbers parse to the same double, its text is ambiguous and becomes
        // `None`.
        if !text_by_bits.is_empty() {
            for (text, double) in double_literals(json) {
                if let Some(entry) = text_by_bits.get_mut(&double.to_bits()) {
                    entry.take_if(|first_text| {
                        significant_digits(first_text) != significant_digits(text)
                    });
                }
            }
        }
        RoundedNumbers(text_by_bits)
    }

    pub(crate) fn was_rounded(&self, number: &Number) -> bool {
        self.entry(number).is_some()
    }

    /// The text of a number with all its digits. `None` if several numbers of the document have
    /// become the same double.
    pub(crate) fn original_text(&self, number: &Number) -> Option<String> {
        self.entry(number)
            .map_or_else(|| Some(number.to_string()), |text| text.map(str::to_owned))
    }

    /// See [`parse_nearest_float`].
    pub(crate) fn to_nearest_float<T: Float>(&self, number: &Number) -> Option<T> {
        let is_fraction = || number.as_f64().is_some_and(|double| double.fract() != 0.0);
        parse_nearest_float(
            &self
                .original_text(number)
                .or_else(|| is_fraction().then(|| number.to_string()))?,
        )
    }

    /// Whether the number still prints with all its digits after a conversion to `T`.
    pub(crate) fn is_lossless_as<T: Float>(&self, number: &Number) -> bool {
        self.original_text(number).is_some_and(|text| {
            text.parse()
                .is_ok_and(|float: T| has_same_digits(float, &text))
        })
    }

    /// Looks up a JSON number by the bits of its float. Integers have no entry.
    fn entry(&self, number: &Number) -> Option<Option<&'a str>> {
        if !number.is_f64() {
            return None;
        }
        self.0.get(&number.as_f64()?.to_bits()).copied()
    }
}

/// Parses a decimal number into the nearest float. `None` if it overflows to infinity or underflows
/// to 0. Also `None` if the text is an integer that the float cannot hold exactly.
pub(crate) fn parse_nearest_float<T: Float>(text: &str) -> Option<T> {
    let float: T = text.parse().ok()?;
    let double: f64 = float.into();
    // Every integer of seven digits is a float.
    let must_be_exact = double == 0.0 || (text.len() > 7 && !text.contains(['.', 'e', 'E']));
    let keeps_digits = || {
        has_same_digits(float, text)
            || has_same_digits(double, text)
            || significant_digits(text) == significant_digits(&format!("{double:.0}"))
    };
    (double.is_finite() && (!must_be_exact || keeps_digits())).then_some(float)
}

/// Whether a float prints with the digits of the text that it was parsed from.
pub(crate) fn has_same_digits(float: impl Float, text: &str) -> bool {
    significant_digits(text) == significant_digits(&format!("{float:e}"))
}

/// Whether parsing and printing `json` would spell one of its numbers differently.
pub(crate) fn reformats_a_number(json: &str) -> bool {
    double_literals(json).any(|(text, double)| {
        Number::from_f64(double).is_none_or(|number| number.to_string() != text)
    })
}

/// Whether an object in the text `json` has a key twice. The parsed `value` keeps only the last, so
/// it then has fewer keys than the text has colons outside strings.
pub(crate) fn has_duplicate_key(value: &Value, json: &str) -> bool {
    fn count_keys(value: &Value) -> usize {
        match value {
            Value::Array(items) => items.iter().map(count_keys).sum(),
            Value::Object(map) => map.len() + map.values().map(count_keys).sum::<usize>(),
            _ => 0,
        }
    }

    let mut is_quoted = false;
    let mut is_escaped = false;
    let colons = json.bytes().filter(|&byte| {
        is_quoted ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        byte == b':' && !is_quoted
    });
    !json.is_empty() && colons.count() > count_keys(value)
}

/// Whether a time in ISO 8601 has the second 60. Libraries read it as 59.
pub(crate) fn is_leap_second(time: &str) -> bool {
    let clock = time
        .split_once(['T', 't', ' '])
        .map_or(time, |(_, clock)| clock);
    clock
        .bytes()
        .filter(|byte| *byte != b':')
        .take_while(u8::is_ascii_digit)
        .skip(4)
        .eq(*b"60")
}

/// The numbers in a JSON text that parse to a double and not to an integer, each with its text.
fn double_literals(json: &str) -> impl Iterator<Item = (&str, f64)> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let tokens = json.split(move |c: char| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_quoted || !(c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.'))
    });
    tokens
        .filter(|token| {
            !token.is_empty() && token.parse::<i64>().is_err() && token.parse::<u64>().is_err()
        })
        .filter_map(|token| Some((token, token.parse().ok()?)))
}

/// The digits from the first to the last that is not zero.
fn significant_digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa
        .replace(['-', '+', '.'], "")
        .trim_matches('0')
        .to_owned()
}
