//! The limit on the texts that an entry keeps.

/// The longest text that is stored. Clients choose most of the texts, so they need a limit.
const TEXT_BYTES_MAX: usize = 256;

pub(crate) fn truncate_text(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
