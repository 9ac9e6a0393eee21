//! Escapes text from users, so that it is safe in terminals, logs and labels.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes control characters, and those that turn the direction of text.
#[must_use]
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    escape_controls_except(text, &[])
}

/// Like [`escape_controls`], for text with line ends and tabs of our own. JSON keeps its meaning.
#[must_use]
pub fn escape_controls_multiline(text: &str) -> Cow<'_, str> {
    escape_controls_except(text, &['\n', '\t'])
}

/// Escapes control characters and those that change the direction of text, except those in
/// `allowed`. This makes text from users safe in terminals and logs. Borrows the text if there is
/// nothing to escape.
fn escape_controls_except<'a>(text: &'a str, allowed: &[char]) -> Cow<'a, str> {
    let needs_escape = |character: char| {
        let is_bidi_control =
            matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        (character.is_control() || is_bidi_control) && !allowed.contains(&character)
    };

    // Most texts are printable ASCII, which this finds many bytes at a time.
    let is_printable_ascii = |part: &[u8]| {
        part.iter()
            .fold(true, |all, byte| all & (b' '..=b'~').contains(byte))
    };
    if text.as_bytes().chunks(256).all(is_printable_ascii) || !text.contains(needs_escape) {
        return text.into();
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !needs_escape(character) => escaped.push(character),
            '\n' => escaped.push_str("\\n"),
            '\t' => escaped.push_str("\\t"),
            _ => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn json_keeps_its_meaning() {
        let name = "a\u{9b}\u{202e}\u{7f}\u{e4}\\\n";
        let json = serde_json::to_string(name).unwrap();
        let shown = super::escape_controls_multiline(&json);
        assert_eq!(shown, "\"a\\u009b\\u202e\\u007f\u{e4}\\\\\\n\"");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), name);
    }
}
