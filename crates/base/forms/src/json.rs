//! Rewrites JSON text without parsing it, so that its numbers and its order stay as they are.

/// Valid JSON without the white space between its tokens.
#[must_use]
pub fn compact(json: &str) -> String {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut compact = json.to_owned();
    compact.retain(|it| {
        is_in_string ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        is_in_string || !it.is_ascii_whitespace()
    });
    compact
}

/// Replaces JSON escapes such as `\u00e9`, `\/`, `\"` and `\\` with their characters, which gives the text that a person would search
/// for. `None` if there is no backslash.
#[must_use]
pub fn unescaped(mut rest: &[u8]) -> Option<Vec<u8>> {
    memchr::memchr(b'\\', rest)?;
    let mut plain = Vec::with_capacity(rest.len());
    while let Some(at) = memchr::memchr(b'\\', rest) {
        let (before, escape) = rest.split_at(at);
        let (character, len) = character(escape).unwrap_or(('\\', 1));
        plain.extend_from_slice(before);
        plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = escape.get(len..).unwrap_or_default();
    }

    plain.extend_from_slice(rest);
    Some(plain)
}

/// The character of the escape at the beginning, and the length of that escape.
fn character(escape: &[u8]) -> Option<(char, usize)> {
    if let [_, plain @ (b'/' | b'"' | b'\\'), ..] = escape {
        return Some((char::from(*plain), 2));
    }
    let unit = |at: usize| {
        let digits = escape.get(at..at + 6)?.strip_prefix(br"\u")?;
        let add = |sum: u32, digit: &u8| Some(sum << 4 | char::from(*digit).to_digit(16)?);
        u16::try_from(digits.iter().try_fold(0, add)?).ok()
    };
    let character = char::decode_utf16([unit(0)?].into_iter().chain(unit(6))).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_space_between_tokens_goes() {
        let json = "{ \"a b\\\\\" : [1.10, \"\\\" x\"],\n\t\"c\": 25000000000000000001 }";
        assert_eq!(compact(json), r#"{"a b\\":[1.10,"\" x"],"c":25000000000000000001}"#);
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
            assert_eq!(unescaped(escaped.as_bytes()).unwrap(), plain.as_bytes(), "{escaped}");
        }
        assert_eq!(unescaped(b"plain"), None);
    }
}
