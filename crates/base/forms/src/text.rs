//! Escapes text from users, so that it is safe in terminals, logs and labels.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes control characters, and those that turn the direction of text.
#[must_use]
pub fn harmless(text: &str) -> Cow<'_, str> {
    escaped(text, &[])
}

/// Like [`harmless`], for text with line ends and tabs of our own. JSON keeps its meaning.
#[must_use]
pub fn harmless_lines(text: &str) -> Cow<'_, str> {
    escaped(text, &['\n', '\t'])
}

/// Escapes control characters and those that change the direction of text, except those in `kept`. Borrows the text if there are none.
fn escaped<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_harmful = |character: char| {
        let turns_text = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        (character.is_control() || turns_text) && !kept.contains(&character)
    };

    // Most texts are printable ASCII, which this finds many bytes at a time.
    let is_plain =
        |part: &[u8]| part.iter().fold(true, |all, byte| all & (b' '..=b'~').contains(byte));
    if text.as_bytes().chunks(256).all(is_plain) || !text.contains(is_harmful) {
        return text.into();
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !is_harmful(character) => escaped.push(character),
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
        let shown = super::harmless_lines(&json);
        assert_eq!(shown, "\"a\\u009b\\u202e\\u007f\u{e4}\\\\\\n\"");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), name);
    }
}
