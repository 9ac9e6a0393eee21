//! Checks one value against its row.
//!
//! A checked value is text in its normal form (trimmed, numbers without `+` or leading
//! zeros, booleans in lower case, lists without blanks), which is what `DescribeConfigs` shows.

use super::error::{ConfigError, ErrorLocation};
use super::key::{ConfigKey, ValidValues, ValueType};
use super::listener;
use crate::list::items;
use crate::offset_reset::OffsetReset;

/// Validates `value` for the setting `key`, and returns it in the normal form that DescribeConfigs
/// reports. The error names `location`, and hides a secret value.
pub(crate) fn validate(
    key: &'static ConfigKey,
    value: &str,
    location: &ErrorLocation,
) -> Result<String, ConfigError> {
    let value = value.trim();
    let invalid = || ConfigError::Value {
        key: key.name,
        value: if key.is_sensitive() {
            "(hidden)".to_owned()
        } else {
            value.to_owned()
        },
        expected: key.describe_valid_values(),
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
        ValueType::String if matches!(key.valid, ValidValues::AnyCaseOf(_)) => {
            value.to_ascii_lowercase()
        }
        ValueType::String | ValueType::Password => value.to_owned(),
        ValueType::List => items(value).collect::<Vec<_>>().join(","),
    };

    let is_valid = match key.valid {
        ValidValues::Any => true,
        ValidValues::Range(min, max) => in_range(&normalized, min, max),
        ValidValues::RangeOrDefault(min, max) => {
            normalized == "-1" || in_range(&normalized, min, max)
        }
        ValidValues::Fraction => normalized
            .parse::<f64>()
            .is_ok_and(|fraction| (0.0..=1.0).contains(&fraction)),
        ValidValues::Positive => normalized.parse::<f64>().is_ok_and(|number| number > 0.0),
        ValidValues::TopicOrEmpty => {
            normalized.is_empty()
                || (!normalized.starts_with("__")
                    && metadata::check_topic_name(&normalized).is_ok())
        }
        ValidValues::OffsetReset => OffsetReset::parse(&normalized).is_some(),
        ValidValues::OneOf(words) | ValidValues::AnyCaseOf(words) => {
            words.contains(&normalized.as_str())
        }
        ValidValues::EachOf(words) => items(&normalized).all(|item| words.contains(&item)),
        ValidValues::Listeners => listener::parse_list(&normalized).is_some(),
        ValidValues::Protocols => items(&normalized).all(|item| item.split(':').count() == 2),
        ValidValues::Id => {
            (1..=64).contains(&normalized.len())
                && normalized
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        }
        ValidValues::Directory => !normalized.is_empty() && items(&normalized).count() == 1,
        ValidValues::Directories => items(&normalized).next().is_some(),
    };
    if is_valid {
        Ok(normalized)
    } else {
        Err(invalid())
    }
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
    number
        .parse::<i64>()
        .is_ok_and(|number| (min..=max).contains(&number))
}
