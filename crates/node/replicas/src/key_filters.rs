//! Filters that select records by their keys, such as `device/17/#` and `+/17/command`.
//!
//! A key is a list of levels. A protocol translates its own names and filters to keys and key
//! filters, and applies any further rules itself.

use std::sync::Arc;

use log::KeyTerm;
use names::TopicSyntax;
use serde::{Deserialize, Serialize};

/// The most filters of one read. Each costs a look-up in every run of the key index.
const FILTERS_MAX: usize = 64;

/// The total size of the filters of one read, which carries them to the leader.
const FILTERS_BYTES_MAX: usize = 16 << 10;

/// The syntax of key filters. A slash separates levels, `+` stands for one level, and a final `#`
/// for any number of levels, also none. No key is hidden from wildcards.
#[derive(Clone, Copy, Debug)]
pub struct KeySyntax;

impl TopicSyntax for KeySyntax {
    const SEPARATOR: u8 = b'/';
    const SINGLE_LEVEL_WILDCARD: &'static str = "+";
    const MULTI_LEVEL_WILDCARD: &'static str = "#";
    const MULTI_LEVEL_MATCHES_PARENT: bool = true;

    fn hidden_levels(_: &str) -> usize {
        0
    }
}

/// Selects the records whose key matches any of some filters. A record without a key, or with one
/// that is no UTF-8, matches none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFilters(Arc<[Box<str>]>);

impl KeyFilters {
    /// Collects filters in the [`KeySyntax`]. `None` if they are too many or too long for one read.
    pub fn new<'a>(filters: impl IntoIterator<Item = &'a str>) -> Option<KeyFilters> {
        let filters = Vec::from_iter(filters.into_iter().take(FILTERS_MAX + 1));
        let bytes: usize = filters.iter().map(|filter| filter.len()).sum();
        (filters.len() <= FILTERS_MAX && bytes <= FILTERS_BYTES_MAX)
            .then(|| KeyFilters(filters.into_iter().map(Box::from).collect()))
    }

    /// The filters.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|filter| &**filter)
    }

    /// Whether a record with this key is selected.
    #[must_use]
    pub fn matches(&self, key: Option<&[u8]>) -> bool {
        key.and_then(|key| str::from_utf8(key).ok())
            .is_some_and(|key| self.iter().any(|filter| KeySyntax::covers(filter, key)))
    }

    /// For each filter, the terms of the key index that all its matches have.
    pub(crate) fn index_queries(&self) -> Vec<Vec<KeyTerm<'_>>> {
        self.iter().map(required_terms).collect()
    }
}

/// The key of a filter without wildcards, or else its literal levels.
fn required_terms(filter: &str) -> Vec<KeyTerm<'_>> {
    let is_wildcard = |level: &str| {
        level == KeySyntax::SINGLE_LEVEL_WILDCARD || level == KeySyntax::MULTI_LEVEL_WILDCARD
    };
    let levels = filter.split(char::from(KeySyntax::SEPARATOR));
    if !levels.clone().any(is_wildcard) {
        return vec![KeyTerm::Key(filter.as_bytes())];
    }

    levels
        .enumerate()
        .filter(|(_, level)| !is_wildcard(level))
        .map(|(depth, level)| KeyTerm::Level {
            depth,
            text: level.as_bytes(),
        })
        .collect()
}
