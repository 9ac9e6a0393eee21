//! Times as numbers and dates. Every result counts milliseconds since 1970.
//!
//! The size of a number shows its unit: in the wrong one, it would be before 1973 or after the
//! year 5000.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Numbers from here up to [`MILLISECONDS_FROM`] are seconds since 1970 (years 1973 to 5138).
const SECONDS_FROM: i64 = 100_000_000;
/// Numbers from here up to [`MICROSECONDS_FROM`] are milliseconds since 1970, for the same years.
const MILLISECONDS_FROM: i64 = 100_000_000_000;
/// Numbers from here on count a smaller unit than milliseconds.
const MICROSECONDS_FROM: i64 = 100_000_000_000_000;

/// Converts a Unix time in seconds or milliseconds to milliseconds. Its size shows the unit.
/// Returns `None` if neither unit gives a year from 1973 to 5138.
#[must_use]
pub fn from_seconds_or_ms(number: i64) -> Option<i64> {
    match number {
        SECONDS_FROM..MILLISECONDS_FROM => Some(number * 1000),
        MILLISECONDS_FROM..MICROSECONDS_FROM => Some(number),
        _ => None,
    }
}

/// Validates a timestamp in milliseconds since 1970. Fails if it is negative, or if its size
/// suggests seconds or a smaller unit than milliseconds.
pub fn check_plausible_ms(ms: i64) -> Result<i64, String> {
    match ms {
        SECONDS_FROM..MILLISECONDS_FROM => Err(format!(
            "timestamp {ms} would be in 1970 in milliseconds; if it is in seconds, write {}",
            ms * 1000
        )),
        MICROSECONDS_FROM.. => Err(format!(
            "timestamp {ms} would be after the year 5000 in milliseconds; if it is in a smaller \
             unit, convert it to milliseconds"
        )),
        0.. => Ok(ms),
        _ => Err(format!("timestamp {ms} is before 1970")),
    }
}

/// Parses a date such as `2026-01-31` or `2026-01-31T12:00:00+01:00` into milliseconds since 1970.
/// Without an offset it is in UTC.
#[must_use]
pub fn parse_date(text: &str) -> Option<i64> {
    let text = text.trim();
    if text.as_bytes().get(4) != Some(&b'-') {
        return None;
    }
    // A zone name in brackets would be ignored, so a text that has one is rejected.
    let in_utc = || {
        text.parse::<DateTime>()
            .ok()
            .filter(|_| !text.contains('['))
    };
    let time = text
        .parse()
        .ok()
        .or_else(|| TimeZone::UTC.to_timestamp(in_utc()?).ok());
    time.map(Timestamp::as_millisecond)
}

/// Parses a time to search for, given as milliseconds since 1970 or as a date. A date before 1970
/// becomes 0.
pub fn parse_query_time(text: &str) -> Result<i64, String> {
    if let Ok(ms) = text.trim().parse() {
        return check_plausible_ms(ms);
    }
    // A plus sign that is typed into a URL arrives as a space.
    let with_plus = || {
        text.rsplit_once(' ')
            .map(|(time, offset)| format!("{time}+{offset}"))
    };
    let date = parse_date(text).or_else(|| parse_date(&with_plus()?));
    date.map(|ms| ms.max(0))
        .ok_or_else(|| invalid_timestamp_message(text))
}

/// Parses the date of a record. It must name its zone, because a wrong guess would be stored for
/// good.
pub fn parse_record_date(text: &str) -> Result<i64, String> {
    match text.trim().parse::<Timestamp>() {
        Ok(time) => Ok(time.as_millisecond()),
        Err(_) if parse_date(text).is_some() => Err(format!(
            "timestamp '{text}' has no time zone; add Z for UTC, or an offset such as +01:00"
        )),
        Err(_) => Err(invalid_timestamp_message(text)),
    }
}

fn invalid_timestamp_message(text: &str) -> String {
    format!(
        "timestamp '{text:.60}' is not understood; write milliseconds since 1970, or a time such as \
         2026-01-31T12:00:00Z"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_can_be_meant() {
        for text in [
            "1700000000000",
            "2023-11-14T22:13:20Z",
            "2023-11-14 22:13:20",
            "2023-11-14 23:13:20+01:00",
            "2023-11-14T23:13:20 01:00",
        ] {
            assert_eq!(parse_query_time(text), Ok(1_700_000_000_000), "{text}");
        }
        assert_eq!(
            ["5", "1970-01-02", "1900-01-01"].map(parse_query_time),
            [Ok(5), Ok(86_400_000), Ok(0)]
        );
        for (text, part) in [
            ("1700000000", "write 1700000000000"),
            ("1700000000000000", "convert it to milliseconds"),
            ("-5", "before 1970"),
            ("01/02/2024", "is not understood"),
            ("2023-11-14T22:13:20[Asia/Tokyo]", "is not understood"),
        ] {
            let error = parse_query_time(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
