//! The patterns that choose topics and groups. Both `*` and `.*` stand for any text, so globs and
//! the usual expressions work.

use metadata::mirrors::{Choice, matches_glob};

use crate::limits::{PATTERN_BYTES_MAX, PATTERNS_MAX};

/// Whether one of the patterns matches the whole name.
#[must_use]
pub fn matches(patterns: &[String], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| matches_glob(&pattern.replace(".*", "*"), name))
}

/// Whether a mirror copies a topic. The names of a broker's own topics begin with two underscores.
#[must_use]
pub(crate) fn selects_topic(choice: &Choice, name: &str) -> bool {
    !name.starts_with("__") && matches(&choice.topics, name) && !matches(&choice.excluded, name)
}

/// Whether a mirror copies every topic whose name begins with `prefix`. In doubt, it does not.
pub(crate) fn selects_all_with_prefix(choice: &Choice, prefix: &str) -> bool {
    let includes_all =
        |pattern: &String| pattern.ends_with('*') && matches(std::slice::from_ref(pattern), prefix);
    let may_exclude_some = |pattern: &String| {
        let glob = pattern.replace(".*", "*");
        match glob.split_once('*') {
            Some((head, _)) => head.starts_with(prefix) || prefix.starts_with(head),
            None => glob.starts_with(prefix),
        }
    };
    !prefix.starts_with("__")
        && choice.topics.iter().any(includes_all)
        && !choice.excluded.iter().any(may_exclude_some)
}

/// The patterns that match none of these names. A bare `*` is never among them.
pub(crate) fn unmatched_patterns<'a>(patterns: &'a [String], names: &[&str]) -> Vec<&'a String> {
    let is_used = |pattern: &String| {
        matches!(pattern.as_str(), "*" | ".*")
            || names
                .iter()
                .any(|name| matches(std::slice::from_ref(pattern), name))
    };
    patterns
        .iter()
        .filter(|pattern| !is_used(pattern))
        .collect()
}

/// Whether a mirror copies the offsets of a group.
pub(crate) fn selects_group(choice: &Choice, name: &str) -> bool {
    matches(&choice.groups, name) && !matches(&choice.excluded_groups, name)
}

/// Validates the topic and group patterns and the rate limit of a mirror. Rejects patterns that
/// would silently match nothing.
pub(crate) fn validate_selection(choice: &Choice) -> Result<(), String> {
    let is_topic_char = |c: char| c.is_ascii_alphanumeric() || "._-*".contains(c);
    let is_group_char = |c: char| !c.is_control() && !"\\^$|()[]+?".contains(c);
    let kinds: [(_, &dyn Fn(char) -> bool); 4] = [
        (&choice.topics, &is_topic_char),
        (&choice.excluded, &is_topic_char),
        (&choice.groups, &is_group_char),
        (&choice.excluded_groups, &is_group_char),
    ];

    for (patterns, is_allowed) in kinds {
        if patterns.len() > PATTERNS_MAX {
            return Err(format!(
                "A mirror has at most {PATTERNS_MAX} patterns of a kind."
            ));
        }
        let is_invalid = |pattern: &&String| {
            pattern.is_empty()
                || pattern.len() > PATTERN_BYTES_MAX
                || !pattern.chars().all(is_allowed)
        };
        if let Some(wrong) = patterns.iter().find(is_invalid) {
            return Err(format!(
                "'{wrong:.60}' is no pattern. Give names, separated by commas, in which * stands for any text."
            ));
        }
    }

    match choice.rate {
        Some(..1_024) => Err("The rate is at least 1KiB.".to_owned()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_and_simple_expressions_match_whole_names() {
        for (pattern, name, expected) in [
            ("orders.*", "orders", true),
            ("orders.*", "orders.eu", true),
            ("orders*", "old-orders", false),
            ("orders", "orders2", false),
            ("a.b", "a-b", false),
            ("*", "", true),
            ("ab*ba", "aba", false),
            ("a*b*c*d", "a1c2b3d", false),
            ("a*b*c*d", "a1b2c3d", true),
            ("*é*", "café!", true),
        ] {
            assert_eq!(
                matches(&[pattern.to_owned()], name),
                expected,
                "{pattern} on {name}"
            );
        }
    }

    #[test]
    fn other_expressions_are_refused() {
        for pattern in ["", "^orders$", "a|b", "orders\\..*", "a+"] {
            let topics = vec![pattern.to_owned()];
            assert!(
                validate_selection(&Choice {
                    topics,
                    ..Choice::default()
                })
                .is_err(),
                "{pattern}"
            );
        }
    }
}
