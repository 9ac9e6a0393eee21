//! What an attempt reports, and how a server's words get into that report.

use std::error::Error;
use std::time::Duration;

use crate::limits::RESULT_BYTES_MAX;

/// The end of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptOutcome {
    /// What becomes of the delivery.
    pub verdict: Verdict,
    /// One line of at most 200 bytes for the log of attempts. It holds no URL, token or secret.
    pub result: String,
}

/// What becomes of a delivery after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The server has accepted the notice.
    Delivered,
    /// Another attempt may succeed.
    Retry {
        /// The pause that the server asks for, at most a day.
        not_before: Option<Duration>,
    },
    /// Another attempt would fail too.
    Failed,
    /// The request may have reached WeChat, and its answer is lost. A retry could spend a second
    /// consent.
    Unknown,
    /// WeChat has no consent of this user.
    NoConsent,
}

impl Verdict {
    /// A retry at the usual time.
    pub(crate) const RETRY: Verdict = Verdict::Retry { not_before: None };
}

impl AttemptOutcome {
    pub(crate) fn new(verdict: Verdict, result: impl AsRef<str>) -> AttemptOutcome {
        let mut result = forms::text::escape_controls(result.as_ref().trim_end()).into_owned();
        result.truncate(result.floor_char_boundary(RESULT_BYTES_MAX));
        AttemptOutcome { verdict, result }
    }

    pub(crate) fn retry(result: impl AsRef<str>) -> AttemptOutcome {
        AttemptOutcome::new(Verdict::RETRY, result)
    }
}

/// A server's words on one line, without URLs and without the `secrets` that it may echo.
pub(crate) fn redact(text: &str, secrets: &[&str]) -> String {
    let secrets = secrets.iter().filter(|secret| !secret.is_empty());
    let text = secrets.fold(text.to_owned(), |text, secret| {
        text.replace(secret, "[hidden]")
    });
    let words = text
        .split_whitespace()
        .map(|word| if word.contains("://") { "[URL]" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// The innermost cause of an error, which says the most.
pub(crate) fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
