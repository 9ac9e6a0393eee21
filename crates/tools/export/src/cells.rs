//! Converts cells to text.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use schemas::{Cell, ColumnType};

/// Formats a cell as text. Dates and times are in ISO 8601, or plain numbers if they are beyond the
/// year 9999.
pub(crate) fn format_cell(cell: &Cell, column_type: ColumnType) -> String {
    // `jiff::Timestamp` ends before the last day of 9999, so this uses a civil date and time.
    let since_epoch = |duration| {
        DateTime::constant(1970, 1, 1, 0, 0, 0, 0)
            .checked_add(duration)
            .ok()
    };
    let format_timestamp = |duration: SignedDuration, raw_value: i64| {
        since_epoch(duration).map_or_else(
            || raw_value.to_string(),
            |date_time| format!("{date_time}Z"),
        )
    };
    match (cell, column_type) {
        (Cell::Int(days), ColumnType::Date) => {
            since_epoch(SignedDuration::from_hours(i64::from(*days) * 24)).map_or_else(
                || days.to_string(),
                |date_time| date_time.date().to_string(),
            )
        }
        (Cell::Long(value), ColumnType::TimestampMillis) => {
            format_timestamp(SignedDuration::from_millis(*value), *value)
        }
        (Cell::Long(value), ColumnType::TimestampMicros) => {
            format_timestamp(SignedDuration::from_micros(*value), *value)
        }
        (Cell::Long(value), ColumnType::UnsignedLong) => value.cast_unsigned().to_string(),
        (Cell::Bytes(value), ColumnType::Decimal { scale, .. }) => {
            format_decimal(value, scale.into())
        }
        (Cell::Null, _) => String::new(),
        (Cell::Boolean(value), _) => value.to_string(),
        (Cell::Int(value), _) => value.to_string(),
        (Cell::Long(value), _) => value.to_string(),
        (Cell::Float(value), _) => value.to_string(),
        (Cell::Double(value), _) => value.to_string(),
        (Cell::Text(value), _) => value.clone(),
        (Cell::Bytes(value), _) => String::from_utf8_lossy(value).into_owned(),
    }
}

/// Reads the unscaled value of a decimal, which is big-endian two's complement.
pub(crate) fn decode_unscaled(bytes: &[u8]) -> i128 {
    let sign = -i128::from(bytes.first().is_some_and(|byte| *byte >= 0x80));
    bytes
        .iter()
        .fold(sign, |sum, byte| sum << 8 | i128::from(*byte))
}

/// Formats an unscaled decimal with `scale` digits after the point.
fn format_decimal(bytes: &[u8], scale: usize) -> String {
    let value = decode_unscaled(bytes);
    let mut text = format!("{:01$}", value.unsigned_abs(), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if value < 0 {
        text.insert(0, '-');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_day_of_9999_is_text_like_any_other() {
        let day = 2_932_896;
        let end = 253_402_300_800;
        for (cell, kind, expected) in [
            (Cell::Int(day), ColumnType::Date, "9999-12-31"),
            (Cell::Int(day + 1), ColumnType::Date, "2932897"),
            (
                Cell::Long(end * 1_000 - 1),
                ColumnType::TimestampMillis,
                "9999-12-31T23:59:59.999Z",
            ),
            (
                Cell::Long(-1),
                ColumnType::TimestampMicros,
                "1969-12-31T23:59:59.999999Z",
            ),
        ] {
            assert_eq!(format_cell(&cell, kind), expected);
        }
    }
}
