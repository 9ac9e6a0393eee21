//! Subscriptions by regular expression.
//!
//! The engine does not backtrack: a match takes time linear in the name. An expression is matched
//! once against each topic. The result has no record, because the next coordinator can compute it
//! again.

use super::cluster::Topics;
use super::error::DetailedGroupError;
use crate::error::GroupError;
use crate::limits;
use regex_lite::{Regex, RegexBuilder};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct TopicPattern {
    regex: Regex,
    /// The topics of `last_topics` that match.
    pub(super) matched_topics: BTreeSet<Arc<str>>,
    last_topics: Option<Arc<dyn Topics>>,
}

impl TopicPattern {
    /// Compiles a subscription's regular expression so that it has to match a whole topic name.
    /// Fails if it is invalid or too large.
    pub(super) fn new(text: &str) -> Result<Self, DetailedGroupError> {
        let invalid = |reason: String| {
            let message = format!("the regular expression `{text:.200}` is not valid: {reason}");
            GroupError::InvalidRegularExpression.with_message(message)
        };
        if text.len() > limits::REGEX_BYTES_MAX {
            return Err(invalid(format!(
                "it is longer than {} bytes",
                limits::REGEX_BYTES_MAX
            )));
        }

        let compile = |text: &str| {
            let built = RegexBuilder::new(text)
                .size_limit(limits::REGEX_PROGRAM_BYTES_MAX)
                .build();
            built.map_err(|error| invalid(error.to_string()))
        };
        let unquoted = unquote(text);

        // Compiled alone first, or `a)(b` would become valid between the anchors.
        compile(&unquoted)?;
        let regex = compile(&format!(r"\A(?:{unquoted})\z"))?;
        Ok(Self {
            regex,
            matched_topics: BTreeSet::new(),
            last_topics: None,
        })
    }

    pub(super) fn is_match(&self, topic: &str) -> bool {
        self.matched_topics.contains(topic) || self.regex.is_match(topic)
    }

    /// Brings `matched_topics` up to date with the cluster's topics. Only topics that are new since
    /// the last call are matched against the expression.
    pub(super) fn update_matches(&mut self, topics: &Arc<dyn Topics>) {
        let last_topics = self.last_topics.replace(Arc::clone(topics));
        if last_topics
            .as_ref()
            .is_some_and(|last_topics| last_topics.version() == topics.version())
        {
            return;
        }
        self.matched_topics
            .retain(|name| topics.topic_info(name).is_some());
        let new_topics = topics.topic_names().filter(|name| {
            last_topics
                .as_ref()
                .is_none_or(|last| last.topic_info(name).is_none())
        });
        self.matched_topics.extend(
            new_topics
                .filter(|name| self.regex.is_match(name))
                .map(Arc::from),
        );
    }
}

/// Replaces `\Q...\E` in a regular expression with escaped text. Java's `Pattern.quote` writes it,
/// and the regex engine lacks it.
fn unquote(mut text: &str) -> String {
    let mut unquoted = String::new();
    while let Some((before, after)) = text.split_once('\\') {
        unquoted.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            unquoted.push_str(&regex_lite::escape(literal));
            text = rest;
        } else {
            let mut rest = after.chars();
            unquoted.push('\\');
            unquoted.extend(rest.next());
            text = rest.as_str();
        }
    }
    unquoted + text
}
