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
    Error { summary, details: details.to_string(), receipt: None }
}

pub(crate) fn require(
    holds: bool,
    summary: &'static str,
    details: impl Display,
) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(error(summary, details)) }
}

/// Like [`require`] for a limit, whose refusals are logged and counted.
pub(crate) fn limit(
    holds: bool,
    summary: &'static str,
    details: impl Display,
) -> Result<(), Error> {
    require(holds, summary, details).inspect_err(|it| broker::refusals::note("stomp", &it.details))
}
