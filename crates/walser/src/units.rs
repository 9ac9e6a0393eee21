//! Parses durations, sizes, times and log levels as people write them: `7d`, `168 hours`, `1GiB`,
//! `2026-01-31T12:00:00Z`.
//!
//! Rejects ambiguous text with a message that names both readings.

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// Numbers from here up to [`MILLISECONDS_FROM`] are seconds since 1970 (years 1973 to 5138).
const SECONDS_FROM: i64 = 100_000_000;
/// Numbers from here up to [`MICROSECONDS_FROM`] are milliseconds since 1970, for the same years.
const MILLISECONDS_FROM: i64 = 100_000_000_000;
/// Numbers from here on count a smaller unit than milliseconds.
const MICROSECONDS_FROM: i64 = 100_000_000_000_000;

/// Parses a duration such as `90s`, `1h 30m`, `168 hours`, `7d`, `2 weeks` or `PT1H`.
pub(crate) fn duration(text: &str) -> Option<SignedDuration> {
    let text = text.trim();
    // A number alone has no unit.
    if !text.chars().any(char::is_alphabetic) {
        return None;
    }
    // A capital M may mean months.
    let span = text.parse::<Span>().ok().or_else(|| {
        let lower = (!text.contains('M')).then(|| text.to_lowercase());
        lower?.parse::<Span>().ok()
    })?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Parses a size such as `100 MB` (millions), `1GiB` (1024³) or `512 bytes`. `None` if the text is
/// not a size.
pub(crate) fn bytes(text: &str) -> Option<Result<i64, String>> {
    let text = text.trim();
    let unit_at = text.find(|c: char| c.is_ascii_alphabetic())?;
    let (number, unit) = text.split_at(unit_at);
    let number: i64 = number.trim().parse().ok()?;
    let unit = unit.to_ascii_lowercase();
    let (prefix, base) = match unit.as_str() {
        "b" | "byte" | "bytes" => ("", 1),
        unit => match unit.strip_suffix("ib") {
            Some(prefix) => (prefix, 1024),
            None => match unit.strip_suffix('b') {
                Some(prefix) => (prefix, 1000),
                None => (unit, 0),
            },
        },
    };
    let power = match prefix {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => return None,
    };
    if base == 0 {
        let prefix = prefix.to_uppercase();
        return Some(Err(format!(
            "'{text}' is ambiguous: write {number}{prefix}B or {number}{prefix}iB"
        )));
    }
    let bytes = i64::checked_pow(base, power).and_then(|unit| number.checked_mul(unit));
    Some(bytes.ok_or_else(|| format!("'{text}' is too large")))
}

/// The rate of `amount` within `time`, rounded to a whole number.
pub(crate) fn per_second(amount: u64, time: std::time::Duration) -> u64 {
    let micros = time.as_micros().max(1);
    u64::try_from((u128::from(amount) * 1_000_000 + micros / 2) / micros).unwrap_or(u64::MAX)
}

/// Converts a number of seconds or milliseconds since 1970, depending on its magnitude.
pub(crate) fn since_1970(number: i64) -> Result<Timestamp, String> {
    let time = match number {
        SECONDS_FROM..MILLISECONDS_FROM => Timestamp::from_second(number),
        MILLISECONDS_FROM..MICROSECONDS_FROM => Timestamp::from_millisecond(number),
        _ => {
            return Err(format!(
                "{number} is not a recent time in seconds or milliseconds since 1970"
            ));
        }
    };
    time.map_err(|error| error.to_string())
}

/// Checks a record's timestamp in milliseconds. Rejects numbers that look like another unit.
pub(crate) fn record_ms(number: i64) -> Result<i64, String> {
    match number {
        SECONDS_FROM..MILLISECONDS_FROM => Err(format!(
            "timestamp {number} would be in 1970 in milliseconds; if it is in seconds, write {}",
            number * 1000
        )),
        MICROSECONDS_FROM.. => Err(format!(
            "timestamp {number} would be after the year 5000 in milliseconds; if it is in a smaller \
             unit, convert it to milliseconds"
        )),
        0.. => Ok(number),
        _ => Err(format!("timestamp {number} is before 1970")),
    }
}

/// Parses a record's timestamp: milliseconds since 1970, or a time with a zone.
pub(crate) fn record_ms_of_text(text: &str) -> Result<i64, String> {
    let text = text.trim();
    if let Ok(number) = text.parse::<i64>() {
        return record_ms(number);
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return record_ms(time.as_millisecond());
    }
    match text.parse::<jiff::civil::DateTime>() {
        Ok(_) => Err(format!(
            "timestamp '{text}' has no time zone; add Z for UTC, or an offset such as +01:00"
        )),
        Err(_) => Err(format!(
            "timestamp '{text}' is not understood; write milliseconds since 1970, or a time such as \
             2026-01-31T12:00:00Z"
        )),
    }
}

/// Translates the names of other systems for log levels. Rejects a word that is no level, which would
/// otherwise name a module and switch off all other messages.
pub(crate) fn log_filter(text: &str) -> Result<String, String> {
    let level = |word: &str| match word.trim().to_lowercase().as_str() {
        level @ ("off" | "error" | "warn" | "info" | "debug" | "trace") => Some(level.to_owned()),
        "warning" => Some("warn".to_owned()),
        "err" | "fatal" | "critical" => Some("error".to_owned()),
        "information" => Some("info".to_owned()),
        level if ("0"..="5").contains(&level) => Some(level.to_owned()),
        _ => None,
    };
    let directive = |part: &str| {
        match part.split_once('=') {
        // A level that is not known here is left to the filter itself.
        Some((target, word)) => {
            let level = level(word).unwrap_or_else(|| word.to_owned());
            Ok(format!("{}={level}", target.trim()))
        }
        // A module, all of whose messages are wanted.
        None if part.contains(['_', ':']) => Ok(part.trim().to_owned()),
        None => level(part).ok_or_else(|| {
            format!(
                "--log-level (or WALSER_LOG): '{part}' is not a level; give error, warn, info, debug, \
                 trace or TARGET=LEVEL with commas between"
            )
        }),
    }
    };
    let parts = text.split(',').filter(|part| !part.trim().is_empty());
    Ok(parts.map(directive).collect::<Result<Vec<_>, _>>()?.join(","))
}

#[cfg(test)]
mod tests;
