//! Checks one value against its row.
//!
//! A checked value is text in its normal form (trimmed, numbers without `+` or leading
//! zeros, booleans in lower case, lists without blanks), which is what `DescribeConfigs` shows.

use super::error::{At, ConfigError};
use super::key::{ConfigKey, Valid, ValueType};
use super::listener;
use crate::list::items;
use crate::offset_reset::OffsetReset;

/// The normal form of `value`, or why `key` does not take it.
pub(crate) fn check(key: &'static ConfigKey, value: &str, at: &At) -> Result<String, ConfigError> {
    let value = value.trim();
    let refused = || ConfigError::Value {
        key: key.name,
        value: if key.is_sensitive() { "(hidden)".to_owned() } else { value.to_owned() },
        expected: key.valid_words(),
        at: at.clone(),
    };

    let normal = match key.value_type {
        ValueType::Boolean => match value.to_ascii_lowercase().as_str() {
            "true" => "true".to_owned(),
            "false" => "false".to_owned(),
            _ => return Err(refused()),
        },
        ValueType::Int => value.parse::<i32>().map_err(|_| refused())?.to_string(),
        ValueType::Long => value.parse::<i64>().map_err(|_| refused())?.to_string(),
        ValueType::Double => {
            let number: f64 = value.parse().map_err(|_| refused())?;
            if !number.is_finite() {
                return Err(refused());
            }
            double_text(number)
        }
        ValueType::String if matches!(key.valid, Valid::AnyCaseOf(_)) => value.to_ascii_lowercase(),
        ValueType::String | ValueType::Password => value.to_owned(),
        ValueType::List => items(value).collect::<Vec<_>>().join(","),
    };

    let allowed = match key.valid {
        Valid::Any => true,
        Valid::Range(min, max) => in_range(&normal, min, max),
        Valid::RangeOrDefault(min, max) => normal == "-1" || in_range(&normal, min, max),
        Valid::Share => normal.parse::<f64>().is_ok_and(|share| (0.0..=1.0).contains(&share)),
        Valid::Positive => normal.parse::<f64>().is_ok_and(|number| number > 0.0),
        Valid::TopicOrEmpty => {
            normal.is_empty()
                || (!normal.starts_with("__") && metadata::check_topic_name(&normal).is_ok())
        }
        Valid::OffsetReset => OffsetReset::parse(&normal).is_some(),
        Valid::OneOf(words) | Valid::AnyCaseOf(words) => words.contains(&normal.as_str()),
        Valid::EachOf(words) => items(&normal).all(|item| words.contains(&item)),
        Valid::Listeners => listener::parse_list(&normal).is_some(),
        Valid::Protocols => items(&normal).all(|item| item.split(':').count() == 2),
        Valid::Id => {
            (1..=64).contains(&normal.len())
                && normal.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        }
        Valid::Directory => !normal.is_empty() && items(&normal).count() == 1,
        Valid::Directories => items(&normal).next().is_some(),
    };
    if allowed { Ok(normal) } else { Err(refused()) }
}

/// Formats a number like Kafka: 0.5, 1.0, 1.0E7.
fn double_text(number: f64) -> String {
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    match text.split_once('E') {
        Some((digits, power)) if !digits.contains('.') => format!("{digits}.0E{power}"),
        _ => text,
    }
}

fn in_range(number: &str, min: i64, max: i64) -> bool {
    number.parse::<i64>().is_ok_and(|number| (min..=max).contains(&number))
}
