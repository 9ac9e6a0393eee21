//! Parses durations, sizes and log levels as people write them: `7d`, `168 hours`, `1GiB`.
//!
//! Rejects ambiguous text with a message that names both readings.

use jiff::{SignedDuration, Span, SpanRelativeTo};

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

/// Parses a size such as `100 MB` (millions), `1GiB` (1024³) or `512 bytes`. `None` if the text is not a size, and an error if it is
/// ambiguous or too large.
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
