//! Finds the row of a setting by its scope and name, and suggests a name for a misspelled one.

use crate::broker_keys::BROKER_KEYS;
use crate::error::{At, ConfigError};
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

/// The row of a key.
#[must_use]
pub fn lookup(scope: Scope, name: &str) -> Option<&'static ConfigKey> {
    let keys = scope.keys();
    let at = keys.binary_search_by(|key| key.name.cmp(name)).ok()?;
    keys.get(at)
}

/// The key whose name is closest to one that does not exist, if any is close.
#[must_use]
pub fn nearest(scope: Scope, name: &str) -> Option<&'static str> {
    let name = name.to_lowercase().replace(['_', '-'], ".");
    let others: &[&str] = match scope {
        Scope::Broker => kafka_names::WITHOUT_EFFECT,
        Scope::Topic | Scope::Group => &[],
    };
    let names = scope.keys().iter().map(|key| key.name).chain(others.iter().copied());
    let (distance, nearest) =
        names.map(|other| (edits(&name, other), other)).min_by_key(|(distance, _)| *distance)?;
    (distance <= 1 + name.len() / 5).then_some(nearest)
}

/// The row of a key, or the error that names the nearest one.
pub(crate) fn find(scope: Scope, name: &str, at: &At) -> Result<&'static ConfigKey, ConfigError> {
    lookup(scope, name).ok_or_else(|| {
        if scope == Scope::Broker && kafka_names::judge(name, "").is_some() {
            return ConfigError::NotServed { scope, name: name.to_owned(), at: at.clone() };
        }
        ConfigError::Unknown {
            scope,
            name: name.to_owned(),
            nearest: nearest(scope, name),
            other_scope: Scope::ALL.into_iter().find(|other| lookup(*other, name).is_some()),
            at: at.clone(),
        }
    })
}

/// The edit distance of two names: insertions, deletions, replacements and swaps of neighbours.
fn edits(from: &str, to: &str) -> usize {
    let from: Vec<char> = from.chars().collect();
    let to: Vec<char> = to.chars().collect();
    let mut before_last: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in to.iter().enumerate() {
            let mut best = (last[j] + usize::from(a != b)).min(last[j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *a == to[j - 1] && from[i - 1] == *b {
                best = best.min(before_last[j - 1] + 1);
            }
            row.push(best);
        }
        before_last = std::mem::replace(&mut last, row);
    }
    last.last().copied().unwrap_or_default()
}
