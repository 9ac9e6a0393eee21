//! Checks names and filters that have slashes, and matches them against each other.

use crate::syntax::{self, Level, MqttSyntax, TopicSyntax};

/// The most bytes of a name, a filter or another text.
pub const NAME_BYTES_MAX: usize = 65_535;

/// The most levels, as in Mosquitto. The trie recurses once for each.
pub const LEVELS_MAX: usize = 200;

/// Whether a string is valid in MQTT. Some clients close their connection over a control character
/// or a Unicode non-character.
#[must_use]
pub fn is_valid_mqtt_string(text: &str) -> bool {
    let is_forbidden = |character: char| {
        let is_noncharacter = ('\u{fdd0}'..='\u{fdef}').contains(&character)
            || u32::from(character) & 0xfffe == 0xfffe;
        character.is_control() || is_noncharacter
    };
    let is_printable_ascii = || text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    text.len() <= NAME_BYTES_MAX && (is_printable_ascii() || !text.chars().any(is_forbidden))
}

fn is_within_limits(text: &str) -> bool {
    let is_shallow = text.len() < LEVELS_MAX || text.split('/').count() <= LEVELS_MAX;
    !text.is_empty() && is_shallow && is_valid_mqtt_string(text)
}

fn has_wildcard(text: &str) -> bool {
    text.bytes().any(|byte| byte == b'+' || byte == b'#')
}

/// Whether a text is a valid MQTT topic to publish to, which has no wildcards.
#[must_use]
pub fn is_valid_topic(text: &str) -> bool {
    is_within_limits(text) && !has_wildcard(text)
}

/// Whether a text is a valid MQTT topic filter. Every valid topic is one.
#[must_use]
pub fn is_valid_filter(text: &str) -> bool {
    let before_rest = if text == "#" {
        ""
    } else {
        text.strip_suffix("/#").unwrap_or(text)
    };
    is_within_limits(text)
        && before_rest
            .split('/')
            .all(|level| level == "+" || !has_wildcard(level))
}

/// Whether a filter selects a name. A leading wildcard selects no name that begins with `$`.
#[must_use]
pub fn matches(filter: &str, name: &str) -> bool {
    MqttSyntax::matches(filter, name)
}

/// The prefix that all MQTT topics selected by a filter begin with: the filter up to its first
/// wildcard, without the slash before it.
#[must_use]
pub fn literal_prefix(filter: &str) -> &str {
    let literal = filter.split(['+', '#']).next().unwrap_or_default();
    if literal.len() == filter.len() {
        filter
    } else {
        literal.strip_suffix('/').unwrap_or(literal)
    }
}

/// Whether an MQTT filter may select a topic below a prefix, or the topic before the prefix's final
/// slash.
#[must_use]
pub fn overlaps_prefix(filter: &str, prefix: &str) -> bool {
    let below = prefix
        .split_terminator('/')
        .map(Level::Exact)
        .chain([Level::MultiWildcard]);
    syntax::overlap::<MqttSyntax>(syntax::levels::<MqttSyntax>(filter), below)
}
