//! Cuts a filter in SQL into tokens.

use super::condition::Value;
use crate::error::{Error, Kind, Result};

/// Longer ones come first.
const SIGNS: [&str; 12] = ["<>", "!=", "<=", ">=", "=", "<", ">", "(", ")", ",", "+", "-"];

const KEYWORDS: [&str; 12] = [
    "AND",
    "BETWEEN",
    "CONTAINS",
    "ENDSWITH",
    "FALSE",
    "IN",
    "IS",
    "NOT",
    "NULL",
    "OR",
    "STARTSWITH",
    "TRUE",
];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'a> {
    /// One of [`SIGNS`] or [`KEYWORDS`].
    Fixed(&'static str),
    Name(&'a str),
    Constant(Value<'static>),
}

/// Splits a filter into tokens, and skips comments. Each token comes with the text from its start on, for error messages.
pub(super) fn of(mut rest: &str, is_jms: bool) -> Result<Vec<(Token<'_>, &str)>> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_start();
        if let Some(comment) = rest.strip_prefix("--") {
            rest = comment.split_once(['\n', '\r']).map_or("", |(_, after)| after);
        } else if let Some(comment) = rest.strip_prefix("/*") {
            rest =
                comment.split_once("*/").ok_or_else(|| expected("the end of the comment", rest))?.1;
        } else if rest.is_empty() {
            return Ok(tokens);
        } else {
            let jms_token = if is_jms { of_jms(rest) } else { None };
            let (token, after) = match jms_token {
                Some(found) => found,
                None => first(rest)?,
            };
            tokens.push((token, std::mem::replace(&mut rest, after)));
        }
    }
}

pub(super) fn expected(what: &str, rest: &str) -> Error {
    match rest {
        "" => Kind::BadFilter.because(format_args!("the filter needs {what} at its end")),
        rest => Kind::BadFilter.because(format_args!("the filter needs {what} at `{rest:.40}`")),
    }
}

/// Reads the first token if JMS has its own rule for it, and returns it with the remaining text.
///
/// JMS has two more operators and two more keywords. A name ends at an operator, and may stand in double quotes.
fn of_jms(text: &str) -> Option<(Token<'_>, &str)> {
    if let Some(sign) = ["*", "/"].into_iter().find(|it| text.starts_with(it)) {
        return Some((Token::Fixed(sign), &text[1..]));
    }
    if let Some(quoted) = text.strip_prefix('"') {
        return quoted.split_once('"').map(|(name, rest)| (Token::Name(name), rest));
    }

    let rest = text.trim_start_matches(|it: char| it.is_alphanumeric() || "_$.".contains(it));
    let word = text
        .strip_suffix(rest)
        .filter(|it| it.starts_with(|it: char| it.is_alphabetic() || "_$".contains(it)))?;
    let mut keywords = KEYWORDS
        .into_iter()
        .filter(|it| !matches!(*it, "CONTAINS" | "ENDSWITH" | "STARTSWITH"))
        .chain(["LIKE", "ESCAPE"]);
    Some((
        keywords.find(|it| it.eq_ignore_ascii_case(word)).map_or(Token::Name(word), Token::Fixed),
        rest,
    ))
}

/// Reads the first token of `text`, and returns it with the remaining text.
fn first(text: &str) -> Result<(Token<'_>, &str)> {
    if let Some(found) =
        SIGNS.into_iter().find_map(|sign| Some((Token::Fixed(sign), text.strip_prefix(sign)?)))
    {
        return Ok(found);
    }
    match text.chars().next() {
        Some('\'') => quoted(text).ok_or_else(|| expected("a closing quote", text)),
        Some(first) if first.is_alphabetic() || "_$".contains(first) => Ok(word(text)),
        _ => number(text).ok_or_else(|| expected("a property or a constant", text)),
    }
}

/// Reads a string literal, and returns it with the remaining text. Two quotes in a row stand for one. `None` if it is not closed.
fn quoted(mut rest: &str) -> Option<(Token<'_>, &str)> {
    let mut pieces = Vec::new();
    while let Some(inside) = rest.strip_prefix('\'') {
        let piece;
        (piece, rest) = inside.split_once('\'')?;
        pieces.push(piece);
    }
    Some((Token::Constant(Value::Text(pieces.join("'").into())), rest))
}

/// Reads a keyword or a property name, and returns it with the remaining text.
///
/// Unlike in Apache's filters, a name can have `.`, `-` and `+`. The headers of Kafka's producers often do.
fn word(text: &str) -> (Token<'_>, &str) {
    let is_plain = |it: char| it.is_alphanumeric() || "_$".contains(it);
    let (plain, after) = text.split_at(text.len() - text.trim_start_matches(is_plain).len());
    let goes_on =
        after.strip_prefix(['.', '-', '+']).is_some_and(|it| it.starts_with(char::is_alphabetic));
    if let Some(keyword) =
        KEYWORDS.into_iter().find(|it| it.eq_ignore_ascii_case(plain) && !goes_on)
    {
        return (Token::Fixed(keyword), after);
    }

    let end = text.len() - after.trim_start_matches(|it| is_plain(it) || ".-+".contains(it)).len();
    let (name, after) =
        text.split_at(text.get(..end).and_then(|name| name.find("--")).unwrap_or(end));
    (Token::Name(name), after)
}

/// Reads an integer or floating-point literal, and returns it with the remaining text.
fn number(text: &str) -> Option<(Token<'_>, &str)> {
    fn after_digits(text: &str) -> &str {
        text.trim_start_matches(|it: char| it.is_ascii_digit())
    }
    let after_whole = after_digits(text);
    let after_point = after_whole.strip_prefix('.').map_or(after_whole, after_digits);
    let exponent =
        after_point.strip_prefix(['e', 'E']).map(|it| it.strip_prefix(['+', '-']).unwrap_or(it));
    let rest = exponent.filter(|it| after_digits(it) != *it).map_or(after_point, after_digits);
    let number = text.strip_suffix(rest)?;
    Some(match number.parse() {
        Ok(whole) => {
            (Token::Constant(Value::Whole(whole)), rest.strip_prefix(['l', 'L']).unwrap_or(rest))
        }
        Err(_) => (Token::Constant(Value::Fraction(number.parse().ok()?)), rest),
    })
}
