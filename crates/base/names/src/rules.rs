//! Checks names and filters that have slashes, and matches them against each other.

use crate::syntax::{self, Level, Slashes, Syntax};

/// The most bytes of a name, a filter or another text.
#[deprecated = "RN:pub:27477:BYTES_MAX:NAME_BYTES_MAX"]
pub const BYTES_MAX: usize = 65_535;

/// The most levels, as in Mosquitto. The trie recurses once for each.
pub const LEVELS_MAX: usize = 200;

/// Whether a string is valid in MQTT. Some clients close their connection over a control character or a Unicode non-character.
#[must_use]
#[deprecated = "RN:pub:966264:is_text:is_valid_mqtt_string"]
pub fn is_text(text: &str) -> bool {
    let is_forbidden = |character: char| {
        let is_noncharacter = ('\u{fdd0}'..='\u{fdef}').contains(&character)
            || u32::from(character) & 0xfffe == 0xfffe;
        character.is_control() || is_noncharacter
    };
    let is_printable_ascii = || text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    text.len() <= BYTES_MAX && (is_printable_ascii() || !text.chars().any(is_forbidden))
}

fn is_within_limits(text: &str) -> bool {
    let is_shallow = text.len() < LEVELS_MAX || text.split('/').count() <= LEVELS_MAX;
    !text.is_empty() && is_shallow && is_text(text)
}

fn has_wildcard(text: &str) -> bool {
    text.bytes().any(|byte| byte == b'+' || byte == b'#')
}

/// Whether a text is a valid MQTT topic to publish to, which has no wildcards.
#[must_use]
#[deprecated = "RN:pub:4090870:is_name:is_valid_topic"]
pub fn is_name(text: &str) -> bool {
    is_within_limits(text) && !has_wildcard(text)
}

/// Whether a text is a valid MQTT topic filter. Every valid topic is one.
#[must_use]
#[deprecated = "RN:pub:9677051:is_filter:is_valid_filter"]
pub fn is_filter(text: &str) -> bool {
    let before_rest = if text == "#" { "" } else { text.strip_suffix("/#").unwrap_or(text) };
    is_within_limits(text)
        && before_rest.split('/').all(|level| level == "+" || !has_wildcard(level))
}

/// Whether a filter selects a name. A leading wildcard selects no name that begins with `$`.
#[must_use]
pub fn matches(filter: &str, name: &str) -> bool {
    Slashes::matches(filter, name)
}

/// The prefix that all MQTT topics selected by a filter begin with: the filter up to its first wildcard, without the slash before it.
#[must_use]
#[deprecated = "RN:pub:1368980:stem:literal_prefix"]
pub fn stem(filter: &str) -> &str {
    let literal = filter.split(['+', '#']).next().unwrap_or_default();
    if literal.len() == filter.len() {
        filter
    } else {
        literal.strip_suffix('/').unwrap_or(literal)
    }
}

/// Whether an MQTT filter may select a topic below a prefix, or the topic before the prefix's final slash.
#[must_use]
#[deprecated = "RN:pub:29406:reaches:overlaps_prefix"]
pub fn reaches(filter: &str, prefix: &str) -> bool {
    let below = prefix.split_terminator('/').map(Level::Exact).chain([Level::MultiWildcard]);
    syntax::overlap::<Slashes>(syntax::levels::<Slashes>(filter), below)
}
