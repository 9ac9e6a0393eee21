//! Checks names and filters that have slashes, and matches them against each other.

use crate::syntax::{self, Level, Slashes, Syntax};

/// The most bytes of a name, a filter or another text.
pub const BYTES_MAX: usize = 65_535;

/// The most levels, as in Mosquitto. The trie recurses once for each.
pub const LEVELS_MAX: usize = 200;

/// Whether every MQTT client accepts a text. Some close their connection over a control character or a non-character.
#[must_use]
pub fn is_text(text: &str) -> bool {
    let is_refused = |it: char| {
        it.is_control()
            || ('\u{fdd0}'..='\u{fdef}').contains(&it)
            || u32::from(it) & 0xfffe == 0xfffe
    };
    text.len() <= BYTES_MAX
        && (text.bytes().all(|it| (b' '..=b'~').contains(&it)) || !text.chars().any(is_refused))
}

fn is_within_limits(text: &str) -> bool {
    let is_shallow = text.len() < LEVELS_MAX || text.split('/').count() <= LEVELS_MAX;
    !text.is_empty() && is_shallow && is_text(text)
}

fn has_wildcard(text: &str) -> bool {
    text.bytes().any(|it| it == b'+' || it == b'#')
}

/// Whether a text is a valid MQTT topic to publish to, which has no wildcards.
#[must_use]
pub fn is_name(text: &str) -> bool {
    is_within_limits(text) && !has_wildcard(text)
}

/// Whether a text is a filter. Every name is one.
#[must_use]
pub fn is_filter(text: &str) -> bool {
    let before_rest = if text == "#" { "" } else { text.strip_suffix("/#").unwrap_or(text) };
    is_within_limits(text) && before_rest.split('/').all(|it| it == "+" || !has_wildcard(it))
}

/// Whether a filter selects a name. A leading wildcard selects no name that begins with `$`.
#[must_use]
pub fn matches(filter: &str, name: &str) -> bool {
    Slashes::matches(filter, name)
}

/// The prefix that all names selected by a filter begin with: the filter up to its first wildcard, without the slash before it.
#[must_use]
pub fn stem(filter: &str) -> &str {
    let literal = filter.split(['+', '#']).next().unwrap_or_default();
    if literal.len() == filter.len() {
        filter
    } else {
        literal.strip_suffix('/').unwrap_or(literal)
    }
}

/// Whether a filter may select a name below a prefix, or the name before the prefix's final slash.
#[must_use]
pub fn reaches(filter: &str, prefix: &str) -> bool {
    let below = prefix.split_terminator('/').map(Level::Exact).chain([Level::Rest]);
    syntax::overlap::<Slashes>(syntax::levels::<Slashes>(filter), below)
}
