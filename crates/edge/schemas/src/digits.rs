//! The digits of JSON numbers that a double cannot hold.
//!
//! A parsed value has rounded them. Only its text still has them.

use std::collections::HashMap;

use serde_json::Number;

/// The rounded numbers of one text, by the bits of their doubles. `None` if several numbers have become the same double.
#[derive(Default)]
pub(crate) struct Rounded<'a>(HashMap<u64, Option<&'a str>>);

impl<'a> Rounded<'a> {
    /// `json` has to be valid.
    pub(crate) fn of(json: &'a str) -> Rounded<'a> {
        // A double holds any 15 digits.
        let long = doubles(json).filter(|(text, _)| text.len() > 15 || text.contains(['e', 'E']));
        let rounded =
            long.filter(|(text, it)| significant(text) != significant(&format!("{it:e}")));
        let mut all: HashMap<_, _> = rounded.map(|(text, it)| (it.to_bits(), Some(text))).collect();
        if !all.is_empty() {
            for (text, it) in doubles(json) {
                if let Some(known) = all.get_mut(&it.to_bits()) {
                    known.take_if(|it| significant(it) != significant(text));
                }
            }
        }
        Rounded(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, number: &Number) -> bool {
        self.entry(number).is_some()
    }

    /// The number with all its digits, unless those cannot be told.
    pub(crate) fn text_of(&self, number: &Number) -> Option<String> {
        self.entry(number).map_or_else(|| Some(number.to_string()), |it| it.map(str::to_owned))
    }

    fn entry(&self, number: &Number) -> Option<Option<&'a str>> {
        self.0.get(&number.as_f64().filter(|_| number.is_f64())?.to_bits()).copied()
    }
}

/// The numbers that parse to a double.
fn doubles(json: &str) -> impl Iterator<Item = (&str, f64)> {
    let (mut is_quoted, mut is_escaped) = (false, false);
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
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}
