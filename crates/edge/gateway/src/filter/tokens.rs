//! Splits an SQL filter into tokens.

use super::condition::Value;
use crate::error::{Error, Kind, Result};

/// Operators and punctuation. Longer ones come first, so that `<=` is not read as `<`.
const OPERATORS: [&str; 12] = [
    "<>", "!=", "<=", ">=", "=", "<", ">", "(", ")", ",", "+", "-",
];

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
    /// One of [`OPERATORS`] or [`KEYWORDS`].
    Symbol(&'static str),
    Name(&'a str),
    Constant(Value<'static>),
}

/// Splits a filter into tokens, and skips comments. Each token comes with the text from its start
/// on, for error messages.
pub(super) fn tokenize(mut rest: &str, dialect: Dialect) -> Result<Vec<(Token<'_>, &str)>> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_start();
        if let Some(comment) = rest.strip_prefix("--") {
            rest = comment
                .split_once(['\n', '\r'])
                .map_or("", |(_, after)| after);
        } else if let Some(comment) = rest.strip_prefix("/*") {
            (_, rest) = comment
                .split_once("*/")
                .ok_or_else(|| expected_error("the end of the comment", rest))?;
        } else if rest.is_empty() {
            return Ok(tokens);
        } else {
            let jms_token = if dialect == Dialect::Jms {
                read_jms_token(rest)
            } else {
                None
            };
            let (token, after) = match jms_token {
                Some(token_and_rest) => token_and_rest,
                None => read_token(rest)?,
            };
            tokens.push((token, rest));
            rest = after;
        }
    }
}

/// Builds the syntax error that `what` was expected at the start of `rest`.
pub(super) fn expected_error(what: &str, rest: &str) -> Error {
    match rest {
        "" => Kind::BadFilter.error(format_args!("the filter needs {what} at its end")),
        rest => Kind::BadFilter.error(format_args!("the filter needs {what} at `{rest:.40}`")),
    }
}

/// Reads the first token if JMS has its own rule for it, and returns it with the remaining text.
///
/// JMS has two more operators and two more keywords. A name ends at an operator, and may stand in
/// double quotes.
fn read_jms_token(text: &str) -> Option<(Token<'_>, &str)> {
    if let Some(operator) = ["*", "/"]
        .into_iter()
        .find(|operator| text.starts_with(operator))
    {
        return Some((Token::Symbol(operator), &text[1..]));
    }
    if let Some(quoted) = text.strip_prefix('"') {
        return quoted
            .split_once('"')
            .map(|(name, rest)| (Token::Name(name), rest));
    }

    let rest = text.trim_start_matches(|character: char| {
        character.is_alphanumeric() || "_$.".contains(character)
    });
    let word = text.strip_suffix(rest).filter(|word| {
        word.starts_with(|character: char| character.is_alphabetic() || "_$".contains(character))
    })?;
    let mut keywords = KEYWORDS
        .into_iter()
        .filter(|keyword| !matches!(*keyword, "CONTAINS" | "ENDSWITH" | "STARTSWITH"))
        .chain(["LIKE", "ESCAPE"]);
    Some((
        keywords
            .find(|keyword| keyword.eq_ignore_ascii_case(word))
            .map_or(Token::Name(word), Token::Symbol),
        rest,
    ))
}

/// Reads the first token of `text`, and returns it with the remaining text.
fn read_token(text: &str) -> Result<(Token<'_>, &str)> {
    if let Some(token_and_rest) = OPERATORS
        .into_iter()
        .find_map(|operator| Some((Token::Symbol(operator), text.strip_prefix(operator)?)))
    {
        return Ok(token_and_rest);
    }
    match text.chars().next() {
        Some('\'') => {
            read_string_literal(text).ok_or_else(|| expected_error("a closing quote", text))
        }
        Some(character) if character.is_alphabetic() || "_$".contains(character) => {
            Ok(read_word(text))
        }
        _ => read_number(text).ok_or_else(|| expected_error("a property or a constant", text)),
    }
}

/// Reads a string literal, and returns it with the remaining text. Two quotes in a row stand for
/// one. `None` if it is not closed.
fn read_string_literal(mut rest: &str) -> Option<(Token<'_>, &str)> {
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
/// Unlike in Apache RocketMQ, a name can contain `.`, `-` and `+`, as Kafka header names often do.
/// It ends at `--`, which starts a comment.
fn read_word(text: &str) -> (Token<'_>, &str) {
    let is_identifier_char =
        |character: char| character.is_alphanumeric() || "_$".contains(character);
    let (identifier, after) =
        text.split_at(text.len() - text.trim_start_matches(is_identifier_char).len());
    // A keyword that goes on as in `in.stock` is the start of a name.
    let name_continues = after
        .strip_prefix(['.', '-', '+'])
        .is_some_and(|tail| tail.starts_with(char::is_alphabetic));
    if let Some(keyword) = KEYWORDS
        .into_iter()
        .find(|keyword| keyword.eq_ignore_ascii_case(identifier) && !name_continues)
    {
        return (Token::Symbol(keyword), after);
    }

    let end = text.len()
        - after
            .trim_start_matches(|character| {
                is_identifier_char(character) || ".-+".contains(character)
            })
            .len();
    let (name, after) = text.split_at(
        text.get(..end)
            .and_then(|name| name.find("--"))
            .unwrap_or(end),
    );
    (Token::Name(name), after)
}

/// Reads an integer or floating-point literal, and returns it with the remaining text.
fn read_number(text: &str) -> Option<(Token<'_>, &str)> {
    fn after_digits(text: &str) -> &str {
        text.trim_start_matches(|character: char| character.is_ascii_digit())
    }
    let after_integer_part = after_digits(text);
    let after_fraction = after_integer_part
        .strip_prefix('.')
        .map_or(after_integer_part, after_digits);
    let exponent = after_fraction
        .strip_prefix(['e', 'E'])
        .map(|signed| signed.strip_prefix(['+', '-']).unwrap_or(signed));
    let rest = exponent
        .filter(|digits| after_digits(digits) != *digits)
        .map_or(after_fraction, after_digits);
    let number = text.strip_suffix(rest)?;
    Some(match number.parse() {
        Ok(integer) => (
            Token::Constant(Value::Integer(integer)),
            // An integer may have Java's suffix for `long`.
            rest.strip_prefix(['l', 'L']).unwrap_or(rest),
        ),
        Err(_) => (Token::Constant(Value::Float(number.parse().ok()?)), rest),
    })
}

/// The variant of SQL-92 in which a filter is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Jms,
    /// As in the filters of type `SQL92` of RocketMQ.
    Sql92,
}
