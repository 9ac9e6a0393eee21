//! Checks one value against its row.
//!
//! A checked value is text in its normal form (trimmed, numbers without `+` or leading
//! zeros, booleans in lower case, lists without blanks), which is what `DescribeConfigs` shows.

use super::error::{At, ConfigError};
use super::key::{ConfigKey, Valid, ValueType};
use super::listener;
use crate::list::items;
use crate::offset_reset::OffsetReset;

/// Validates `value` for the setting `key`, and returns it in the normal form that DescribeConfigs reports. The error names `location`, and hides a secret value.
pub(crate) fn validate(
    key: &'static ConfigKey,
    value: &str,
    location: &At,
) -> Result<String, ConfigError> {
    let value = value.trim();
    let invalid = || ConfigError::Value {
        key: key.name,
        value: if key.is_sensitive() { "(hidden)".to_owned() } else { value.to_owned() },
        expected: key.valid_words(),
        at: location.clone(),
    };

    let normalized = match key.value_type {
        ValueType::Boolean => match value.to_ascii_lowercase().as_str() {
            "true" => "true".to_owned(),
            "false" => "false".to_owned(),
            _ => return Err(invalid()),
        },
        ValueType::Int => value.parse::<i32>().map_err(|_| invalid())?.to_string(),
        ValueType::Long => value.parse::<i64>().map_err(|_| invalid())?.to_string(),
        ValueType::Double => {
            let number: f64 = value.parse().map_err(|_| invalid())?;
            if !number.is_finite() {
                return Err(invalid());
            }
            format_double(number)
        }
        ValueType::String if matches!(key.valid, Valid::AnyCaseOf(_)) => value.to_ascii_lowercase(),
        ValueType::String | ValueType::Password => value.to_owned(),
        ValueType::List => items(value).collect::<Vec<_>>().join(","),
    };

    let is_valid = match key.valid {
        Valid::Any => true,
        Valid::Range(min, max) => in_range(&normalized, min, max),
        Valid::RangeOrDefault(min, max) => normalized == "-1" || in_range(&normalized, min, max),
        Valid::Share => {
            normalized.parse::<f64>().is_ok_and(|fraction| (0.0..=1.0).contains(&fraction))
        }
        Valid::Positive => normalized.parse::<f64>().is_ok_and(|number| number > 0.0),
        Valid::TopicOrEmpty => {
            normalized.is_empty()
                || (!normalized.starts_with("__")
                    && metadata::check_topic_name(&normalized).is_ok())
        }
        Valid::OffsetReset => OffsetReset::parse(&normalized).is_some(),
        Valid::OneOf(words) | Valid::AnyCaseOf(words) => words.contains(&normalized.as_str()),
        Valid::EachOf(words) => items(&normalized).all(|item| words.contains(&item)),
        Valid::Listeners => listener::parse_list(&normalized).is_some(),
        Valid::Protocols => items(&normalized).all(|item| item.split(':').count() == 2),
        Valid::Id => {
            (1..=64).contains(&normalized.len())
                && normalized.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        }
        Valid::Directory => !normalized.is_empty() && items(&normalized).count() == 1,
        Valid::Directories => items(&normalized).next().is_some(),
    };
    if is_valid { Ok(normalized) } else { Err(invalid()) }
}

/// Formats a number like Kafka: 0.5, 1.0, 1.0E7.
fn format_double(number: f64) -> String {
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
