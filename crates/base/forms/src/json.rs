//! Rewrites JSON text without parsing it, so that its numbers and its order stay as they are.

/// Removes the white space between the tokens of valid JSON.
#[must_use]
pub fn compact(json: &str) -> String {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut compact = json.to_owned();
    compact.retain(|character| {
        if character == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    });
    compact
}

/// Replaces JSON escapes such as `\u00e9`, `\/`, `\"` and `\\` with their characters, which gives
/// the text that a person would search for. `None` if there is no backslash.
#[must_use]
pub fn unescape(mut rest: &[u8]) -> Option<Vec<u8>> {
    memchr::memchr(b'\\', rest)?;
    let mut output = Vec::with_capacity(rest.len());
    while let Some(position) = memchr::memchr(b'\\', rest) {
        let (before, escape) = rest.split_at(position);
        // A backslash that begins no known escape stays as it is.
        let (character, len) = decode_escape(escape).unwrap_or(('\\', 1));
        output.extend_from_slice(before);
        output.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = escape.get(len..).unwrap_or_default();
    }

    output.extend_from_slice(rest);
    Some(output)
}

/// Decodes the JSON escape at the start of `escape`. Returns its character and its length in bytes,
/// or `None` unless it is `\/`, `\"`, `\\` or a valid `\u` escape.
fn decode_escape(escape: &[u8]) -> Option<(char, usize)> {
    if let [_, literal @ (b'/' | b'"' | b'\\'), ..] = escape {
        return Some((char::from(*literal), 2));
    }
    let utf16_unit_at = |position: usize| {
        let digits = escape.get(position..position + 6)?.strip_prefix(br"\u")?;
        let push_digit = |sum: u32, digit: &u8| Some(sum << 4 | char::from(*digit).to_digit(16)?);
        u16::try_from(digits.iter().try_fold(0, push_digit)?).ok()
    };
    // Each `\uXXXX` has six bytes, and a surrogate pair takes two of them.
    let character = char::decode_utf16([utf16_unit_at(0)?].into_iter().chain(utf16_unit_at(6)))
        .next()?
        .ok()?;
    Some((character, 6 * character.len_utf16()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_space_between_tokens_goes() {
        let json = "{ \"a b\\\\\" : [1.10, \"\\\" x\"],\n\t\"c\": 25000000000000000001 }";
        assert_eq!(
            compact(json),
            r#"{"a b\\":[1.10,"\" x"],"c":25000000000000000001}"#
        );
    }

    #[test]
    fn escapes_become_characters() {
        for (escaped, plain) in [
            (r"\u5f20\u4F1F", "张伟"),
            (r"a\ud83d\ude00b", "a😀b"),
            (r#"http:\/\/ \"x\""#, r#"http:// "x""#),
            (r"\\u0041", r"\u0041"),
            (r"C:\new \ud83d \u+123 \u12", r"C:\new \ud83d \u+123 \u12"),
            ("end\\", "end\\"),
        ] {
            assert_eq!(
                unescape(escaped.as_bytes()).unwrap(),
                plain.as_bytes(),
                "{escaped}"
            );
        }
        assert_eq!(unescape(b"plain"), None);
    }
}
