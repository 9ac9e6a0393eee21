//! What parsers drop without an error: the digits that a double cannot hold, a name that occurs twice, and a leap second.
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

/// The rounded numbers of one text, by the bits of their doubles. `None` if several numbers have become the same double.
#[derive(Default)]
pub(crate) struct RoundedNumbers<'a>(HashMap<u64, Option<&'a str>>);

impl<'a> RoundedNumbers<'a> {
    /// Finds the numbers in `json` that a double cannot hold exactly. `json` has to be valid.
    pub(crate) fn of(json: &'a str) -> RoundedNumbers<'a> {
        // A double holds any 15 digits.
        let long = doubles(json).filter(|(text, _)| text.len() > 15 || text.contains(['e', 'E']));
        let rounded = long.filter(|(text, it)| !shows(*it, text));
        let mut all: HashMap<_, _> = rounded.map(|(text, it)| (it.to_bits(), Some(text))).collect();
        if !all.is_empty() {
            for (text, it) in doubles(json) {
                if let Some(known) = all.get_mut(&it.to_bits()) {
                    known.take_if(|it| significant(it) != significant(text));
                }
            }
        }
        RoundedNumbers(all)
    }

    pub(crate) fn has(&self, number: &Number) -> bool {
        self.entry(number).is_some()
    }

    /// The text of a number with all its digits. `None` if several numbers of the document have become the same double.
    pub(crate) fn text_of(&self, number: &Number) -> Option<String> {
        self.entry(number).map_or_else(|| Some(number.to_string()), |it| it.map(str::to_owned))
    }

    /// See [`nearest`].
    pub(crate) fn nearest<T: Float>(&self, number: &Number) -> Option<T> {
        let is_fraction = || number.as_f64().is_some_and(|it| it.fract() != 0.0);
        nearest(&self.text_of(number).or_else(|| is_fraction().then(|| number.to_string()))?)
    }

    /// Whether the number still prints with all its digits after a conversion to `T`.
    pub(crate) fn survives<T: Float>(&self, number: &Number) -> bool {
        self.text_of(number).is_some_and(|text| text.parse().is_ok_and(|it: T| shows(it, &text)))
    }

    /// Looks up a JSON number by the bits of its float. Integers have no entry.
    fn entry(&self, number: &Number) -> Option<Option<&'a str>> {
        if !number.is_f64() {
            return None;
        }
        self.0.get(&number.as_f64()?.to_bits()).copied()
    }
}

/// Parses a number into the nearest float. `None` if that is infinite, if it is 0 for a number that is not, or if it changes a number
/// that is written as an integer.
pub(crate) fn nearest<T: Float>(text: &str) -> Option<T> {
    let near: T = text.parse().ok()?;
    let wide: f64 = near.into();
    // Every integer of seven digits is a float.
    let is_exact = wide == 0.0 || (text.len() > 7 && !text.contains(['.', 'e', 'E']));
    let is_kept = || {
        shows(near, text)
            || shows(wide, text)
            || significant(text) == significant(&format!("{wide:.0}"))
    };
    (wide.is_finite() && (!is_exact || is_kept())).then_some(near)
}

/// Whether a float prints with the digits of the text that it was parsed from.
pub(crate) fn shows(float: impl Float, text: &str) -> bool {
    significant(text) == significant(&format!("{float:e}"))
}

/// Whether parsing and printing `json` would spell one of its numbers differently.
pub(crate) fn is_respelled(json: &str) -> bool {
    doubles(json).any(|(text, it)| Number::from_f64(it).is_none_or(|it| it.to_string() != text))
}

/// Whether an object in the text has a name twice. The parsed value has only the last.
pub(crate) fn repeats_a_name(value: &Value, json: &str) -> bool {
    fn names(value: &Value) -> usize {
        match value {
            Value::Array(items) => items.iter().map(names).sum(),
            Value::Object(map) => map.len() + map.values().map(names).sum::<usize>(),
            _ => 0,
        }
    }

    let mut is_quoted = false;
    let mut is_escaped = false;
    let colons = json.bytes().filter(|&it| {
        is_quoted ^= it == b'"' && !is_escaped;
        is_escaped = it == b'\\' && !is_escaped;
        it == b':' && !is_quoted
    });
    !json.is_empty() && colons.count() > names(value)
}

/// Whether a time in ISO 8601 has the second 60. Libraries read it as 59.
pub(crate) fn is_leap_second(time: &str) -> bool {
    let clock = time.split_once(['T', 't', ' ']).map_or(time, |it| it.1);
    clock.bytes().filter(|it| *it != b':').take_while(u8::is_ascii_digit).skip(4).eq(*b"60")
}

/// The numbers in a JSON text that parse to a double and not to an integer, each with its text.
fn doubles(json: &str) -> impl Iterator<Item = (&str, f64)> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let words = json.split(move |it: char| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        is_quoted || !(it.is_ascii_alphanumeric() || matches!(it, '-' | '+' | '.'))
    });
    words
        .filter(|it| !it.is_empty() && it.parse::<i64>().is_err() && it.parse::<u64>().is_err())
        .filter_map(|it| Some((it, it.parse().ok()?)))
}

/// The digits from the first to the last that is not zero.
fn significant(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '+', '.'], "").trim_matches('0').to_owned()
}
