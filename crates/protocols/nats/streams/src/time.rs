//! Times and durations. The API has RFC 3339 and nanoseconds, and the machine has milliseconds.

use jiff::{SignedDuration, Timestamp};

use crate::errors::{ApiError, INVALID_JSON};

pub(crate) const NANOS_PER_MS: i64 = 1_000_000;
pub(crate) const NANOS_PER_SECOND: i64 = 1_000 * NANOS_PER_MS;
/// How the API writes a time that is not set.
pub(crate) const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// One moment on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The monotonic clock, for all timers of consumers.
    pub ms: i64,
    /// The time of day, for the age of messages and for what is stored.
    pub wall_ms: i64,
}

impl Now {
    /// The monotonic time of a time of day.
    pub(crate) fn to_monotonic(self, wall_ms: i64) -> i64 {
        wall_ms.saturating_sub(self.wall_ms - self.ms)
    }

    /// The time of day of a monotonic time.
    pub(crate) fn to_wall(self, ms: i64) -> i64 {
        ms.saturating_add(self.wall_ms - self.ms)
    }
}

/// Converts a duration, and rounds it up.
pub(crate) fn to_ms(nanos: i64) -> i64 {
    nanos.saturating_add(NANOS_PER_MS - 1) / NANOS_PER_MS
}

/// Writes milliseconds since 1970 as RFC 3339.
#[must_use]
pub fn format_time(wall_ms: i64) -> String {
    Timestamp::from_millisecond(wall_ms)
        .map_or_else(|_| NO_TIME.to_owned(), |time| time.to_string())
}

/// Parses RFC 3339.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, ApiError> {
    text.parse()
        .map_err(|error| INVALID_JSON.with_detail(error))
}

/// Parses a duration as Go writes it, such as `1m30s`, into milliseconds.
pub(crate) fn parse_duration_ms(text: &str) -> Option<i64> {
    let duration: SignedDuration = text.parse().ok()?;
    duration.as_millis().try_into().ok()
}
