//! A message on its way into a stream, and the headers with which it asks for something.

use serde::{Deserialize, Serialize};
use subjects::headers;

use crate::errors::{ApiError, BAD_REQUEST, INVALID_TTL, ROLLUP_FAILED};
use crate::time::parse_duration_ms;

pub(crate) const TTL: &str = "Nats-TTL";
pub(crate) const ROLLUP: &str = "Nats-Rollup";
pub(crate) const MARKER_REASON: &str = "Nats-Marker-Reason";
/// The headers that begin with these belong to features that Walser does not serve.
const UNSUPPORTED_PREFIXES: [&str; 3] = ["Nats-Batch-", "Nats-Incr", "Nats-Schedule"];

/// What a stream needs to know of a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publication<'a> {
    /// Its subject.
    pub subject: &'a str,
    /// Its header block, or nothing.
    pub headers: &'a [u8],
    /// The size of its payload.
    pub payload_len: usize,
}

/// The earlier messages that a message replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rollup {
    Subject,
    All,
}

/// How long a message stays, whatever the stream's `max_age` allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lifetime {
    Ms(i64),
    /// Not even `max_age` removes it.
    Unlimited,
}

impl<'a> Publication<'a> {
    /// The bytes of all its parts.
    pub(crate) fn size(&self) -> usize {
        self.subject.len() + self.headers.len() + self.payload_len
    }

    /// The value of a header, unless it is empty. As in nats-server, the case of its name counts.
    pub(crate) fn header(&self, name: &'a str) -> Option<&'a str> {
        if self.headers.is_empty() {
            return None;
        }
        let (_, value) = headers::entries(self.headers).find(|(key, _)| *key == name.as_bytes())?;
        str::from_utf8(value).ok().filter(|value| !value.is_empty())
    }

    /// Whether it asks to remove all other messages of its stream.
    #[must_use]
    pub fn purges_stream(&self) -> bool {
        matches!(self.rollup(), Ok(Some(Rollup::All)))
    }

    /// The filter whose last sequence it expects, if that is not its own subject.
    #[must_use]
    pub fn condition_filter(&self) -> Option<&'a str> {
        self.header("Nats-Expected-Last-Subject-Sequence-Subject")
    }

    pub(crate) fn rollup(&self) -> Result<Option<Rollup>, ApiError> {
        match self.header(ROLLUP) {
            None => Ok(None),
            Some(value) if value.eq_ignore_ascii_case("sub") => Ok(Some(Rollup::Subject)),
            Some(value) if value.eq_ignore_ascii_case("all") => Ok(Some(Rollup::All)),
            Some(value) => {
                Err(ROLLUP_FAILED.because(format_args!("rollup value invalid: {value:?}")))
            }
        }
    }

    /// `Nats-TTL` is `never`, whole seconds, or a duration of at least a second.
    pub(crate) fn lifetime(&self) -> Result<Option<Lifetime>, ApiError> {
        let Some(value) = self.header(TTL) else {
            return Ok(None);
        };
        if value.eq_ignore_ascii_case("never") {
            return Ok(Some(Lifetime::Unlimited));
        }

        let from_seconds = value
            .parse::<i64>()
            .ok()
            .map(|seconds| seconds.saturating_mul(1_000));
        match from_seconds.or_else(|| parse_duration_ms(value)) {
            Some(ms @ 1_000..) => Ok(Some(Lifetime::Ms(ms))),
            _ => Err(INVALID_TTL.error()),
        }
    }

    /// Whether it only says that its subject has no messages any more.
    pub(crate) fn is_delete_marker(&self) -> bool {
        self.header(MARKER_REASON).is_some() || self.header("KV-Operation") == Some("PURGE")
    }

    /// Rejects a header whose request would be ignored.
    pub(crate) fn check_supported(&self) -> Result<(), ApiError> {
        let is_unsupported = |name: &[u8]| {
            let mut prefixes = UNSUPPORTED_PREFIXES.iter();
            prefixes.any(|prefix| name.starts_with(prefix.as_bytes()))
        };
        match headers::entries(self.headers).find(|(name, _)| is_unsupported(name)) {
            Some((name, _)) => Err(BAD_REQUEST.because(format_args!(
                "Walser does not support the header {}",
                String::from_utf8_lossy(name)
            ))),
            None => Ok(()),
        }
    }
}
