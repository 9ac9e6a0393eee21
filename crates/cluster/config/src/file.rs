//! The two file formats: Java properties as Kafka's `server.properties` uses them, and TOML.
//!
//! Of the properties format: `=`, `:` or blanks between key and value, `#` and `!` comments, lines
//! continued by a backslash, and the escapes `\t \n \r \f \uXXXX`; any other escaped character is
//! itself. Of TOML: tables join with dots, so that `[log.retention] ms = 1` is `log.retention.ms`.
//!
//! Both may be UTF-8 or, with a byte-order mark, UTF-16. Java reads properties as Latin-1, so a
//! properties file that is not UTF-8 is read that way.

use std::collections::BTreeMap;
use std::sync::Arc;

use encoding_rs::{Encoding, UTF_8};

use super::error::{ConfigError, ErrorLocation};
use super::source::Source;

/// How a configuration file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `key=value` lines.
    Properties,
    /// TOML.
    Toml,
}

impl Format {
    /// The format a file name stands for: `.toml` is TOML, all else is properties.
    #[must_use]
    pub fn from_path(path: &std::path::Path) -> Format {
        match path.extension() {
            Some(extension) if extension.eq_ignore_ascii_case("toml") => Format::Toml,
            _ => Format::Properties,
        }
    }
}

/// A key and value as a file has them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) value: String,
    /// Counted from 1.
    pub(crate) line: usize,
}

/// The entries of a properties file, such as that of a Kafka client. `path` is the name for error
/// messages.
pub fn read_properties(path: &str, bytes: &[u8]) -> Result<BTreeMap<String, String>, ConfigError> {
    let entries = parse(&Arc::from(path), Format::Properties, bytes)?;
    Ok(entries
        .into_iter()
        .map(|entry| (entry.name, entry.value.trim().to_owned()))
        .collect())
}

/// The entries of a file of librdkafka, in which a backslash is an ordinary character. `path` is
/// the name for error messages.
pub fn read_plain_properties(
    path: &str,
    bytes: &[u8],
) -> Result<BTreeMap<String, String>, ConfigError> {
    let text = decode_text(Format::Properties, bytes)
        .map_err(|(line, problem)| syntax_error(&Arc::from(path), line, problem.to_owned()))?;
    // Doubling each backslash makes the Java properties parser keep it.
    let entries = parse_properties(&Arc::from(path), &text.replace('\\', "\\\\"))?;
    Ok(entries
        .into_iter()
        .map(|entry| (entry.name, entry.value.trim().to_owned()))
        .collect())
}

/// Decodes a configuration file, and returns its entries in the order of their lines. `path` is the
/// name for error messages.
pub(crate) fn parse(
    path: &Arc<str>,
    format: Format,
    bytes: &[u8],
) -> Result<Vec<Entry>, ConfigError> {
    let text = decode_text(format, bytes)
        .map_err(|(line, problem)| syntax_error(path, line, problem.to_owned()))?;
    match format {
        Format::Properties => parse_properties(path, &text),
        Format::Toml => parse_toml(path, &text),
    }
}

/// Decodes a file to text without a byte-order mark. The error has a line number and the reason.
fn decode_text(format: Format, bytes: &[u8]) -> Result<String, (usize, &'static str)> {
    let (encoding, bom_len) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let rest = &bytes[bom_len..];
    let text = match encoding.decode_without_bom_handling_and_without_replacement(rest) {
        Some(text) => text.into_owned(),
        None if encoding != UTF_8 => {
            return Err((
                1,
                "the file begins as UTF-16 and is damaged; save it as UTF-8",
            ));
        }
        // A file that also has valid multi-byte UTF-8 is no Latin-1. It is damaged, or joined from
        // two.
        None if format == Format::Properties
            && rest.utf8_chunks().all(|chunk| chunk.valid().is_ascii()) =>
        {
            encoding_rs::mem::decode_latin1(rest).into_owned()
        }
        None => {
            let before = &rest[..Encoding::utf8_valid_up_to(rest)];
            let line = before.split(|byte| *byte == b'\n').count();
            return Err((line, "this line is not UTF-8 text; save the file as such"));
        }
    };

    if text.contains('\0') {
        let problem = "the file has zero bytes: it is UTF-16 without a byte-order mark, or no text; \
                       save it as UTF-8";
        return Err((1, problem));
    }
    Ok(text)
}

fn syntax_error(path: &Arc<str>, line: usize, problem: String) -> ConfigError {
    ConfigError::Syntax {
        problem,
        at: ErrorLocation::from_source(Source::File(path.clone(), line)),
    }
}

/// What Java takes for blanks.
const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// Parses Java properties: skips comments, joins continued lines, and resolves escapes.
fn parse_properties(path: &Arc<str>, text: &str) -> Result<Vec<Entry>, ConfigError> {
    let mut entries = Vec::new();
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = text.split('\n').zip(1..);
    while let Some((first, line_number)) = lines.next() {
        let mut line = first.trim_start_matches(BLANKS).to_owned();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }

        while is_continued(&line) {
            line.pop();
            match lines.next() {
                Some((next_line, _)) => line.push_str(next_line.trim_start_matches(BLANKS)),
                None => break,
            }
        }

        let (name, value) = split_key_value(&line);
        let unescape = |text: &str| {
            unescape(text).ok_or_else(|| {
                syntax_error(
                    path,
                    line_number,
                    "\\u must be followed by four hexadecimal digits".to_owned(),
                )
            })
        };
        let name = unescape(name)?;
        if name.is_empty() {
            return Err(syntax_error(
                path,
                line_number,
                "there is a value without a key".to_owned(),
            ));
        }
        entries.push(Entry {
            name,
            value: unescape(value)?,
            line: line_number,
        });
    }
    Ok(entries)
}

/// Whether a line ends in an odd number of backslashes.
fn is_continued(line: &str) -> bool {
    line.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1
}

/// Splits a line of Java properties into key and value at the first unescaped `=`, `:` or blank.
/// Both stay escaped.
fn split_key_value(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends_key = !escaped && (c == '=' || c == ':' || BLANKS.contains(&c));
        escaped = c == '\\' && !escaped;
        ends_key
    });
    let Some(end) = end else { return (line, "") };
    let (name, rest) = line.split_at(end);
    let rest = rest.trim_start_matches(BLANKS);
    (
        name,
        rest.strip_prefix(['=', ':'])
            .unwrap_or(rest)
            .trim_start_matches(BLANKS),
    )
}

/// Resolves the backslash escapes of Java properties. `None` if a `\u` is not followed by four
/// hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    // As in Java, `\u` gives a unit of UTF-16: a character beyond the first 65,536 is written as
    // two.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    let push = |units: &mut Vec<u16>, c: char| {
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    };

    while let Some(c) = chars.next() {
        if c != '\\' {
            push(&mut units, c);
            continue;
        }
        match chars.next() {
            Some('t') => push(&mut units, '\t'),
            Some('n') => push(&mut units, '\n'),
            Some('r') => push(&mut units, '\r'),
            Some('f') => push(&mut units, '\u{c}'),
            Some('u') => {
                let digits: String = chars.by_ref().take(4).collect();
                if digits.len() != 4 || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
                    return None;
                }
                units.push(u16::from_str_radix(&digits, 16).ok()?);
            }
            Some(other) => push(&mut units, other),
            None => {}
        }
    }
    Some(String::from_utf16_lossy(&units))
}

/// Parses TOML, and flattens nested tables into names with dots.
fn parse_toml(path: &Arc<str>, text: &str) -> Result<Vec<Entry>, ConfigError> {
    let line_of = |position: usize| 1 + text.bytes().take(position).filter(|b| *b == b'\n').count();
    let document = toml::de::DeTable::parse(text).map_err(|error| {
        let line = error.span().map_or(1, |span| line_of(span.start));
        syntax_error(path, line, format!("not TOML: {}", error.message()))
    })?;

    let mut entries = Vec::new();
    let mut tables = vec![(String::new(), document.get_ref())];
    while let Some((prefix, table)) = tables.pop() {
        for (name, value) in table {
            let line = line_of(name.span().start);
            let name = format!("{prefix}{}", name.get_ref());
            if let toml::de::DeValue::Table(inner) = value.get_ref() {
                tables.push((format!("{name}."), inner));
                continue;
            }

            let Some(value) = toml_text(value.get_ref()) else {
                return Err(syntax_error(
                    path,
                    line,
                    format!("{name} must be text, a number, true, false or a list of these"),
                ));
            };
            entries.push(Entry { name, value, line });
        }
    }

    entries.sort_by_key(|entry| entry.line);
    Ok(entries)
}

/// Formats a TOML value as the text of a setting. Arrays get commas. `None` for dates and tables.
fn toml_text(value: &toml::de::DeValue<'_>) -> Option<String> {
    use toml::de::DeValue;
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()?
            .to_string(),
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(boolean) => boolean.to_string(),
        DeValue::Array(items) => items
            .iter()
            .map(|item| toml_text(item.get_ref()))
            .collect::<Option<Vec<String>>>()?
            .join(","),
        DeValue::Datetime(_) | DeValue::Table(_) => return None,
    })
}
