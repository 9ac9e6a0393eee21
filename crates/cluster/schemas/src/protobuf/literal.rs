//! Strings and numbers as `.proto` text writes them, and users' text in messages.
//!
//! Identities contain these spellings, so they must never change.

use std::fmt::{Display, LowerExp};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// Escapes bytes for a `.proto` string. It uses octal, because parsers disagree on where a
/// hexadecimal escape ends.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut out = String::new();
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend(['\\', char::from(byte)]),
            b'\n' => out.push_str("\\n"),
            b' '..=b'~' => out.push(char::from(byte)),
            _ => out.push_str(&format!("\\{byte:03o}")),
        }
    }
    out
}

/// Reads the default of a `bytes` field, which a descriptor holds with C's escapes.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut rest = text.bytes().peekable();
    let mut out = Vec::new();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }

        let escape_char = rest.next()?;
        let mut read_number = |mut value: u32, radix: u32, digits_min: usize| {
            let mut digits = 0;
            while let Some(digit) =
                rest.next_if(|next| digits < 2 && char::from(*next).is_digit(radix))
            {
                value = value * radix + char::from(digit).to_digit(radix)?;
                digits += 1;
            }
            if digits < digits_min {
                return None;
            }
            u8::try_from(value).ok()
        };

        out.push(match escape_char {
            b'0'..=b'7' => read_number(u32::from(escape_char - b'0'), 8, 0)?,
            b'x' | b'X' => read_number(0, 16, 2)?,
            b'a' => 7,
            b'b' => 8,
            b't' => 9,
            b'n' => 10,
            b'v' => 11,
            b'f' => 12,
            b'r' => 13,
            b'\\' | b'\'' | b'"' | b'?' => escape_char,
            _ => return None,
        });
    }
    Some(out)
}

/// A string in quotes. Letters of all scripts stay readable, and controls do not reach a terminal.
pub(super) fn quote(text: &str) -> String {
    let mut out = String::from('"');
    for char in text.chars() {
        // Control characters, line separators and the controls of text direction are escaped.
        match char {
            '\0'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                out.push_str(&escape(char.encode_utf8(&mut [0; 4]).as_bytes()));
            }
            _ => out.push(char),
        }
    }
    out + "\""
}

/// Formats a float as a `.proto` literal, with the shortest digits that give the same number.
pub(super) fn format_float<F: Copy + Display + LowerExp + Into<f64>>(value: F) -> String {
    let magnitude = value.into().abs();
    if magnitude.is_nan() {
        "nan".to_owned()
    // Very small and very large numbers get an exponent.
    } else if magnitude.is_finite() && magnitude != 0.0 && !(1e-5..1e15).contains(&magnitude) {
        format!("{value:e}")
    } else if magnitude.fract() == 0.0 {
        format!("{value}.0")
    } else {
        value.to_string()
    }
}

/// Takes both alphabets, with or without padding and line breaks.
pub(super) fn from_base64(text: &str) -> Option<Vec<u8>> {
    let plain = text
        .replace(['\r', '\n'], "")
        .replace('-', "+")
        .replace('_', "/");
    STANDARD_NO_PAD.decode(plain.trim_end_matches('=')).ok()
}

/// Shortens user input and escapes its control characters, so that an error message can quote it.
pub(super) fn excerpt(text: &str) -> String {
    let mut rest = text.chars();
    let mut out = String::new();
    for char in rest.by_ref().take(300) {
        match char {
            '"' | '\'' | '\\' => out.push(char),
            _ => out.extend(char.escape_debug()),
        }
    }
    if rest.next().is_some() {
        out + "..."
    } else {
        out
    }
}

/// The name of a field in JSON, unless the field has `json_name`.
pub(super) fn camel_case(name: &str) -> String {
    let mut out = String::new();
    for (index, part) in name.split('_').enumerate() {
        let mut rest = part.chars();
        out.extend(rest.next().map(|first| {
            if index == 0 {
                first
            } else {
                first.to_ascii_uppercase()
            }
        }));
        out.extend(rest);
    }
    out
}
