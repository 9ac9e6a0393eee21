//! What subjects and filters look like, and which subjects are private.

use names::{LEVELS_MAX, TopicSyntax};

use crate::codec::LINE_BYTES_MAX;

/// Replies go to subjects that begin with this.
pub const INBOX_PREFIX: &str = "_INBOX.";
/// A worker's responses to the broker go to subjects that begin with this.
pub const CALL_RESULT_PREFIX: &str = "_CALL.";
/// The broker's notices to a worker have subjects that begin with this.
pub const ACTOR_NOTICE_PREFIX: &str = "$ACTOR.";

/// The syntax of subjects.
#[derive(Clone, Copy, Debug)]
pub struct NatsSyntax;

impl TopicSyntax for NatsSyntax {
    const SEPARATOR: u8 = b'.';
    const SINGLE_LEVEL_WILDCARD: &'static str = "*";
    const MULTI_LEVEL_WILDCARD: &'static str = ">";
    const MULTI_LEVEL_MATCHES_PARENT: bool = false;

    fn hidden_levels(subject: &str) -> usize {
        if subject.starts_with(INBOX_PREFIX) {
            2
        } else {
            subject.starts_with(ACTOR_NOTICE_PREFIX).into()
        }
    }
}

/// Validates a NATS subject filter. Returns `None` if it is invalid, and otherwise whether it has a
/// wildcard.
fn has_wildcard(text: &str) -> Option<bool> {
    let mut token_count = 0;
    let mut any_wildcard = false;
    let mut after_full_wildcard = false;
    for token in text.as_bytes().split(|byte| *byte == b'.') {
        // Nothing may follow `>`, and a token has no spaces or control characters.
        if after_full_wildcard
            || token.is_empty()
            || token.iter().any(|byte| *byte <= b' ' || *byte == 0x7f)
        {
            return None;
        }
        after_full_wildcard = token == b">";
        token_count += 1;
        any_wildcard = any_wildcard || after_full_wildcard || token == b"*";
    }
    (token_count <= LEVELS_MAX && text.len() < LINE_BYTES_MAX).then_some(any_wildcard)
}

/// Whether a message can have this subject.
#[must_use]
pub fn is_valid_subject(text: &str) -> bool {
    has_wildcard(text) == Some(false)
}

/// Whether a text is a filter. Every subject is one.
#[must_use]
pub fn is_valid_filter(text: &str) -> bool {
    has_wildcard(text).is_some()
}

/// Whether a filter selects a subject. Wildcards do not reach into an inbox.
#[must_use]
pub fn matches(filter: &str, subject: &str) -> bool {
    NatsSyntax::matches(filter, subject)
}

/// Whether `wide` selects all that `narrow` selects.
#[must_use]
pub fn covers(wide: &str, narrow: &str) -> bool {
    NatsSyntax::covers(wide, narrow)
}

/// Whether two filters select a common subject.
#[must_use]
pub fn overlap(one: &str, other: &str) -> bool {
    NatsSyntax::overlap(one, other)
}

/// The name of the inbox that a subject or a filter lies in.
#[must_use]
pub fn inbox_of(filter: &str) -> Option<&str> {
    filter
        .strip_prefix(INBOX_PREFIX)?
        .split('.')
        .next()
        .filter(|name| !matches!(*name, "*" | ">"))
}
