//! Parses durations, sizes and log levels as people write them: `7d`, `168 hours`, `1GiB`.
//!
//! Rejects ambiguous text with a message that names both readings.

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Parses a duration such as `90s`, `1h 30m`, `168 hours`, `7d`, `2 weeks` or `PT1H`.
pub(crate) fn parse_duration(text: &str) -> Option<SignedDuration> {
    let text = text.trim();
    // A number alone has no unit.
    if !text.chars().any(char::is_alphabetic) {
        return None;
    }

    // Retries in lower case, except with a capital M, which may mean months.
    let span = text.parse::<Span>().ok().or_else(|| {
        let lower = (!text.contains('M')).then(|| text.to_lowercase());
        lower?.parse::<Span>().ok()
    })?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Parses a size such as `100 MB` (millions), `1GiB` (1024³) or `512 bytes`. `None` if the text is
/// not a size, and an error if it is ambiguous or too large.
pub(crate) fn parse_bytes(text: &str) -> Option<Result<i64, String>> {
    let text = text.trim();
    let unit_start = text.find(|c: char| c.is_ascii_alphabetic())?;
    let (number, unit) = text.split_at(unit_start);
    let number: i64 = number.trim().parse().ok()?;
    let unit = unit.to_ascii_lowercase();
    // A bare prefix such as `10M` has no base, because it may mean 1000 or 1024.
    let (prefix, base) = if matches!(unit.as_str(), "b" | "byte" | "bytes") {
        ("", Some(1))
    } else if let Some(prefix) = unit.strip_suffix("ib") {
        (prefix, Some(1024))
    } else if let Some(prefix) = unit.strip_suffix('b') {
        (prefix, Some(1000))
    } else {
        (unit.as_str(), None)
    };

    let power = match prefix {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => return None,
    };

    let Some(base) = base else {
        let prefix = prefix.to_uppercase();
        return Some(Err(format!(
            "'{text}' is ambiguous: write {number}{prefix}B or {number}{prefix}iB"
        )));
    };

    let bytes = i64::checked_pow(base, power).and_then(|unit| number.checked_mul(unit));
    Some(bytes.ok_or_else(|| format!("'{text}' is too large")))
}

/// The rate of `amount` within `elapsed`, rounded to a whole number.
pub(crate) fn per_second(amount: u64, elapsed: std::time::Duration) -> u64 {
    let micros = elapsed.as_micros().max(1);
    u64::try_from((u128::from(amount) * 1_000_000 + micros / 2) / micros).unwrap_or(u64::MAX)
}

/// Normalizes a log filter: translates other systems' names for log levels, such as `warning` or
/// `fatal`. Rejects a word that is no level, which would otherwise name a module and switch off all
/// other messages.
pub(crate) fn normalize_log_filter(text: &str) -> Result<String, String> {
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
        // A bare module name enables all of its messages.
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
    Ok(parts
        .map(directive)
        .collect::<Result<Vec<_>, _>>()?
        .join(","))
}

#[cfg(test)]
mod tests;
