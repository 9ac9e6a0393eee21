//! What an ERROR frame says.

use std::fmt::Display;

/// An error that ends a connection.
#[derive(Debug)]
pub struct Error {
    /// For the header `message`. Programs match on it.
    pub summary: &'static str,
    /// For the body.
    pub details: String,
    /// The receipt that the failed frame has asked for.
    pub receipt: Option<String>,
}

pub(crate) fn error(summary: &'static str, details: impl Display) -> Error {
    Error {
        summary,
        details: details.to_string(),
        receipt: None,
    }
}

/// Fails with an ERROR frame unless `condition` is true.
pub(crate) fn require(
    condition: bool,
    summary: &'static str,
    details: impl Display,
) -> Result<(), Error> {
    if condition {
        Ok(())
    } else {
        Err(error(summary, details))
    }
}

/// Like [`require`], for a condition that enforces a limit. A violation is also logged and counted.
pub(crate) fn require_within_limit(
    condition: bool,
    summary: &'static str,
    details: impl Display,
) -> Result<(), Error> {
    require(condition, summary, details)
        .inspect_err(|error| broker::refusals::record_limit_hit("stomp", &error.details))
}
