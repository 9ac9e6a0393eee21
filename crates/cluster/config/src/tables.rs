//! Finds the row of a setting by its scope and name, and suggests a name for a misspelled one.

use crate::broker_keys::BROKER_KEYS;
use crate::error::{ConfigError, ErrorLocation};
use crate::group_keys::GROUP_KEYS;
use crate::kafka_names;
use crate::key::{ConfigKey, Scope};
use crate::topic_keys::TOPIC_KEYS;

impl Scope {
    /// Its keys, sorted by name.
    #[must_use]
    pub fn keys(self) -> &'static [ConfigKey] {
        match self {
            Scope::Broker => &BROKER_KEYS,
            Scope::Topic => TOPIC_KEYS,
            Scope::Group => GROUP_KEYS,
        }
    }
}

/// Finds the definition of a setting.
#[must_use]
pub fn lookup(scope: Scope, name: &str) -> Option<&'static ConfigKey> {
    let keys = scope.keys();
    let index = keys.binary_search_by(|key| key.name.cmp(name)).ok()?;
    keys.get(index)
}

/// Suggests the setting whose name is closest to a misspelled `name`, if any is close: one edit,
/// plus one for every five characters.
#[must_use]
pub fn nearest_name(scope: Scope, name: &str) -> Option<&'static str> {
    let name = name.to_lowercase().replace(['_', '-'], ".");
    let kafka_only_names: &[&str] = match scope {
        Scope::Broker => kafka_names::WITHOUT_EFFECT,
        Scope::Topic | Scope::Group => &[],
    };
    let names = scope
        .keys()
        .iter()
        .map(|key| key.name)
        .chain(kafka_only_names.iter().copied());
    let (distance, nearest) = names
        .map(|other| (edit_distance(&name, other), other))
        .min_by_key(|(distance, _)| *distance)?;
    (distance <= 1 + name.len() / 5).then_some(nearest)
}

/// Finds the definition of a setting. The error says that only Kafka has it, or suggests a similar
/// name or another scope.
pub(crate) fn find(
    scope: Scope,
    name: &str,
    location: &ErrorLocation,
) -> Result<&'static ConfigKey, ConfigError> {
    lookup(scope, name).ok_or_else(|| {
        if scope == Scope::Broker && kafka_names::classify_setting(name, "").is_some() {
            return ConfigError::Unsupported {
                scope,
                name: name.to_owned(),
                at: location.clone(),
            };
        }
        ConfigError::Unknown {
            scope,
            name: name.to_owned(),
            nearest: nearest_name(scope, name),
            other_scope: Scope::ALL
                .into_iter()
                .find(|other| lookup(*other, name).is_some()),
            at: location.clone(),
        }
    })
}

/// The edit distance of two names: insertions, deletions, replacements and swaps of neighbours.
fn edit_distance(from: &str, to: &str) -> usize {
    let from: Vec<char> = from.chars().collect();
    let to: Vec<char> = to.chars().collect();
    let mut row_before_previous: Vec<usize> = Vec::new();
    let mut previous_row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in to.iter().enumerate() {
            let mut best = (previous_row[j] + usize::from(a != b))
                .min(previous_row[j + 1] + 1)
                .min(row[j] + 1);
            if i > 0 && j > 0 && *a == to[j - 1] && from[i - 1] == *b {
                best = best.min(row_before_previous[j - 1] + 1);
            }
            row.push(best);
        }
        row_before_previous = std::mem::replace(&mut previous_row, row);
    }
    previous_row.last().copied().unwrap_or_default()
}
