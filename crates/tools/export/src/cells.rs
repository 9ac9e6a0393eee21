//! Converts cells to text.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use schemas::{Cell, ColumnType};

/// Formats a cell as text. Dates and times are in ISO 8601, or plain numbers if they are beyond the year 9999.
pub(crate) fn text(cell: &Cell, kind: ColumnType) -> String {
    // The library's timestamps end before the last day of 9999.
    let after = |since| DateTime::constant(1970, 1, 1, 0, 0, 0, 0).checked_add(since).ok();
    let time = |since: SignedDuration, number: i64| {
        after(since).map_or_else(|| number.to_string(), |it| format!("{it}Z"))
    };
    match (cell, kind) {
        (Cell::Int(days), ColumnType::Date) => {
            after(SignedDuration::from_hours(i64::from(*days) * 24))
                .map_or_else(|| days.to_string(), |it| it.date().to_string())
        }
        (Cell::Long(it), ColumnType::TimestampMillis) => {
            time(SignedDuration::from_millis(*it), *it)
        }
        (Cell::Long(it), ColumnType::TimestampMicros) => {
            time(SignedDuration::from_micros(*it), *it)
        }
        (Cell::Long(it), ColumnType::UnsignedLong) => it.cast_unsigned().to_string(),
        (Cell::Bytes(it), ColumnType::Decimal { scale, .. }) => decimal(it, scale.into()),
        (Cell::Null, _) => String::new(),
        (Cell::Boolean(it), _) => it.to_string(),
        (Cell::Int(it), _) => it.to_string(),
        (Cell::Long(it), _) => it.to_string(),
        (Cell::Float(it), _) => it.to_string(),
        (Cell::Double(it), _) => it.to_string(),
        (Cell::Text(it), _) => it.clone(),
        (Cell::Bytes(it), _) => String::from_utf8_lossy(it).into_owned(),
    }
}

/// Reads the unscaled value of a decimal, which is big-endian two's complement.
pub(crate) fn unscaled(bytes: &[u8]) -> i128 {
    let sign = -i128::from(bytes.first().is_some_and(|it| *it >= 0x80));
    bytes.iter().fold(sign, |sum, byte| sum << 8 | i128::from(*byte))
}

/// Formats an unscaled decimal with `scale` digits after the point.
fn decimal(bytes: &[u8], scale: usize) -> String {
    let number = unscaled(bytes);
    let mut text = format!("{:01$}", number.unsigned_abs(), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if number < 0 {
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
            (Cell::Long(end * 1_000 - 1), ColumnType::TimestampMillis, "9999-12-31T23:59:59.999Z"),
            (Cell::Long(-1), ColumnType::TimestampMicros, "1969-12-31T23:59:59.999999Z"),
        ] {
            assert_eq!(text(&cell, kind), expected);
        }
    }
}
