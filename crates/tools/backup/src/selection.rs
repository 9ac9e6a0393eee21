//! The topics that a backup or a restore takes.

use metadata::mirrors::matches_glob;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;

/// Patterns of names, in which `*` stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicSelection {
    /// The topics to include. Empty means all topics.
    pub topics: Vec<String>,
    /// The topics to exclude.
    pub excluded: Vec<String>,
}

impl TopicSelection {
    /// Whether a topic is selected. Internal topics always are, because they have the committed
    /// offsets of all consumers.
    #[must_use]
    pub fn includes(&self, topic: &str) -> bool {
        let is_named = self.topics.is_empty() || matches_any_glob(&self.topics, topic);
        broker::is_internal(topic) || (is_named && !matches_any_glob(&self.excluded, topic))
    }

    /// Fails if one of the include patterns matches none of the topic `names`, as after a typo.
    pub fn check_patterns_match<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
    ) -> Result<(), BackupError> {
        // Internal topics are always included, so matching one of them does not show that a pattern
        // is right.
        let names = Vec::from_iter(names.filter(|name| !broker::is_internal(name)));
        let is_used = |pattern: &String| names.iter().any(|name| matches_glob(pattern, name));
        match self.topics.iter().find(|pattern| !is_used(pattern)) {
            Some(pattern) => Err(BackupError::NoTopic(pattern.clone())),
            None => Ok(()),
        }
    }
}

/// Whether one of the glob patterns matches `name`. They are never regular expressions, unlike in a
/// mirror: `log.*` must not match `logins`, which a backup would then exclude silently.
pub(crate) fn matches_any_glob(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches_glob(pattern, name))
}

impl std::fmt::Display for TopicSelection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let topics = if self.topics.is_empty() {
            "*".to_owned()
        } else {
            self.topics.join(",")
        };
        if self.excluded.is_empty() {
            f.write_str(&topics)
        } else {
            write!(f, "{topics} without {}", self.excluded.join(","))
        }
    }
}
