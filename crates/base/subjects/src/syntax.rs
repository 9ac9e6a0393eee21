//! What subjects and filters look like, and which subjects are private.

use names::{LEVELS_MAX, Syntax};

use crate::codec::LINE_BYTES_MAX;

/// Replies go to subjects that begin with this.
pub const INBOX: &str = "_INBOX.";
/// A worker's answers to the broker go to subjects that begin with this.
pub const RESULTS: &str = "_CALL.";
/// The broker's notices to a worker have subjects that begin with this.
pub const NOTICES: &str = "$ACTOR.";

/// The syntax of subjects.
#[derive(Clone, Copy, Debug)]
pub struct Dots;

impl Syntax for Dots {
    const SEPARATOR: u8 = b'.';
    const ONE: &'static str = "*";
    const REST: &'static str = ">";
    const REST_MAY_BE_EMPTY: bool = false;

    fn hidden_levels(subject: &str) -> usize {
        if subject.starts_with(INBOX) { 2 } else { subject.starts_with(NOTICES).into() }
    }
}

/// `None` if the text is no filter. Otherwise, whether it has a wildcard.
fn has_wildcard(text: &str) -> Option<bool> {
    let mut count = 0;
    let mut is_wild = false;
    let mut has_ended = false;
    for token in text.as_bytes().split(|it| *it == b'.') {
        if has_ended || token.is_empty() || token.iter().any(|it| *it <= b' ' || *it == 0x7f) {
            return None;
        }
        has_ended = token == b">";
        count += 1;
        is_wild = is_wild || has_ended || token == b"*";
    }
    (count <= LEVELS_MAX && text.len() < LINE_BYTES_MAX).then_some(is_wild)
}

/// Whether a message can have this subject.
#[must_use]
pub fn is_subject(text: &str) -> bool {
    has_wildcard(text) == Some(false)
}

/// Whether a text is a filter. Every subject is one.
#[must_use]
pub fn is_filter(text: &str) -> bool {
    has_wildcard(text).is_some()
}

/// Whether a filter selects a subject. Wildcards do not reach into an inbox.
#[must_use]
pub fn matches(filter: &str, subject: &str) -> bool {
    Dots::matches(filter, subject)
}

/// Whether `wide` selects all that `narrow` selects.
#[must_use]
pub fn covers(wide: &str, narrow: &str) -> bool {
    Dots::covers(wide, narrow)
}

/// Whether two filters select a common subject.
#[must_use]
pub fn overlap(one: &str, other: &str) -> bool {
    Dots::overlap(one, other)
}

/// The name of the inbox that a subject or a filter lies in.
#[must_use]
pub fn inbox_of(filter: &str) -> Option<&str> {
    filter.strip_prefix(INBOX)?.split('.').next().filter(|it| !matches!(*it, "*" | ">"))
}
