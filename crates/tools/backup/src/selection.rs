//! The topics that a backup or a restore takes.

use metadata::mirrors::matches_glob;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;

/// Patterns of names, in which `*` stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selection {
    /// Without any, it takes all topics.
    pub topics: Vec<String>,
    /// It takes none of these.
    pub excluded: Vec<String>,
}

impl Selection {
    /// Whether it takes a topic. It always takes the internal ones, which have the positions of all consumers.
    #[must_use]
    pub fn has(&self, topic: &str) -> bool {
        let is_named = self.topics.is_empty() || matches(&self.topics, topic);
        broker::is_internal(topic) || (is_named && !matches(&self.excluded, topic))
    }

    /// Fails if one of its `topics` matches none of these names, as after a typo.
    pub fn check<'a>(&self, names: impl Iterator<Item = &'a str>) -> Result<(), BackupError> {
        let names = Vec::from_iter(names.filter(|it| !broker::is_internal(it)));
        let is_used = |pattern: &String| names.iter().any(|it| matches_glob(pattern, it));
        match self.topics.iter().find(|it| !is_used(it)) {
            Some(pattern) => Err(BackupError::NoTopic(pattern.clone())),
            None => Ok(()),
        }
    }
}

/// Unlike in a mirror, `log.*` does not match `logins`, which a backup would leave out without a word.
pub(crate) fn matches(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches_glob(pattern, name))
}

impl std::fmt::Display for Selection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let topics = if self.topics.is_empty() { "*".to_owned() } else { self.topics.join(",") };
        match self.excluded.is_empty() {
            true => f.write_str(&topics),
            false => write!(f, "{topics} without {}", self.excluded.join(",")),
        }
    }
}
