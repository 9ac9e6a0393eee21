//! Subscriptions by regular expression.
//!
//! The engine does not backtrack: a match takes time linear in the name. An expression is matched once
//! against each topic. The result has no record, because the next coordinator can compute it again.

use super::cluster::Topics;
use super::refused::Refused;
use crate::error::GroupError;
use crate::limits;
use regex_lite::{Regex, RegexBuilder};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// The topics of `seen` that match.
    pub(super) matched: BTreeSet<Arc<str>>,
    seen: Option<Arc<dyn Topics>>,
}

impl Pattern {
    /// Compiles a subscription's regular expression so that it has to match a whole topic name. Fails if it is invalid or too large.
    pub(super) fn new(text: &str) -> Result<Self, Refused> {
        let invalid = |reason: String| {
            let message = format!("the regular expression `{text:.200}` is not valid: {reason}");
            GroupError::InvalidRegularExpression.because(message)
        };
        if text.len() > limits::REGEX_BYTES_MAX {
            return Err(invalid(format!("it is longer than {} bytes", limits::REGEX_BYTES_MAX)));
        }

        let compile = |text: &str| {
            let built = RegexBuilder::new(text).size_limit(limits::REGEX_PROGRAM_BYTES_MAX).build();
            built.map_err(|error| invalid(error.to_string()))
        };
        let plain = unquote(text);

        // Compiled alone first, or `a)(b` would become valid between the anchors.
        compile(&plain)?;
        let regex = compile(&format!(r"\A(?:{plain})\z"))?;
        Ok(Self { regex, matched: BTreeSet::new(), seen: None })
    }

    pub(super) fn is_match(&self, topic: &str) -> bool {
        self.matched.contains(topic) || self.regex.is_match(topic)
    }

    /// Brings `matched` up to date.
    pub(super) fn follow(&mut self, topics: &Arc<dyn Topics>) {
        let seen = self.seen.replace(Arc::clone(topics));
        if seen.as_ref().is_some_and(|seen| seen.version() == topics.version()) {
            return;
        }
        self.matched.retain(|name| topics.shape(name).is_some());
        let new =
            topics.names().filter(|name| seen.as_ref().is_none_or(|s| s.shape(name).is_none()));
        self.matched.extend(new.filter(|name| self.regex.is_match(name)).map(Arc::from));
    }
}

/// Replaces `\Q...\E` with escaped text. Java's `Pattern.quote` writes it, and the engine lacks it.
fn unquote(mut text: &str) -> String {
    let mut plain = String::new();
    while let Some((before, after)) = text.split_once('\\') {
        plain.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            plain.push_str(&regex_lite::escape(literal));
            text = rest;
        } else {
            let mut rest = after.chars();
            plain.push('\\');
            plain.extend(rest.next());
            text = rest.as_str();
        }
    }
    plain + text
}
