//! The type of a column whose field has changed its type, and the conversion of cells to it.
//!
//! A number stays a number, and a time a time, so that a query orders and sums old and new files
//! alike.

use schemas::{Cell, ColumnType};

use crate::cells::{decode_unscaled, format_cell};

/// Parquet's readers take decimals of at most so many digits.
const PRECISION_MAX: u8 = 38;
/// A double holds every decimal of so many digits, and every integer up to 2^53.
const DOUBLE_DIGITS: u32 = 15;
const MILLIS_PER_DAY: i64 = 86_400_000;

/// Returns the narrowest type for a `column` that, after a schema change, also gets values of the
/// type `field`.
pub(crate) fn common_type(column: ColumnType, field: ColumnType) -> ColumnType {
    use ColumnType::{
        Bytes, Date, Double, Float, Int, Long, Text, TimestampMicros, TimestampMillis,
    };
    let is_number = |kind| matches!(kind, Float | Double) || decimal_digits(kind).is_some();
    match (column, field) {
        _ if column == field => column,
        // A logical type was added or removed. The column keeps its meaning, because no reader
        // combines numbers with times.
        (Int, Date) | (Date, Int) | (TimestampMillis | TimestampMicros, Int | Long) => column,
        (Int | Long, Int | Long | Date | TimestampMillis | TimestampMicros) => Long,
        (Date, TimestampMillis) | (TimestampMillis, Date) => TimestampMillis,
        (Date | TimestampMillis | TimestampMicros, Date | TimestampMillis | TimestampMicros) => {
            TimestampMicros
        }
        _ if is_number(column) && is_number(field) => {
            common_decimal(column, field).unwrap_or(Double)
        }
        (Bytes, _) | (_, Bytes) => Bytes,
        _ => Text,
    }
}

/// The digits of an exact type.
struct Digits {
    integer: u8,
    fraction: u8,
}

/// The digits that an integer or decimal type has before and after the point. `None` for other
/// types.
fn decimal_digits(kind: ColumnType) -> Option<Digits> {
    let (precision, scale) = match kind {
        ColumnType::Int => (10, 0),
        ColumnType::Long | ColumnType::UnsignedLong => (20, 0),
        ColumnType::Decimal { precision, scale } => (precision, scale),
        _ => return None,
    };
    Some(Digits {
        integer: precision - scale,
        fraction: scale,
    })
}

fn common_decimal(one: ColumnType, other: ColumnType) -> Option<ColumnType> {
    let (one, other) = decimal_digits(one).zip(decimal_digits(other))?;
    let scale = one.fraction.max(other.fraction);
    let precision = one.integer.max(other.integer) + scale;
    (precision <= PRECISION_MAX).then_some(ColumnType::Decimal { precision, scale })
}

/// A cell in the type of its column.
#[derive(Debug, PartialEq)]
pub(crate) struct Widened {
    pub(crate) cell: Cell,
    /// False if the column holds only an approximation, as a double does of a long above 2^53.
    pub(crate) is_exact: bool,
}

/// Converts a cell of the type `from` to the type `to`, which [`common_type`] has chosen.
pub(crate) fn widen(cell: &Cell, from: ColumnType, to: ColumnType) -> Widened {
    let exact = |cell| Widened {
        cell,
        is_exact: true,
    };
    let scale = decimal_digits(from).map_or(0, |digits| digits.fraction);
    match (cell, to_integer(cell, from), to) {
        (Cell::Null, ..) => exact(Cell::Null),
        (Cell::Float(value), _, ColumnType::Double) => exact(Cell::Double((*value).into())),
        (_, Some(unscaled_value), ColumnType::Double) => Widened {
            // Parsing the text rounds only once, unlike a division by a power of ten.
            cell: format!("{unscaled_value}e-{scale}")
                .parse()
                .map_or(Cell::Null, Cell::Double),
            // A double holds every integer up to 2^53, and every decimal of 15 digits.
            is_exact: unscaled_value.unsigned_abs()
                <= if scale == 0 {
                    1 << 53
                } else {
                    10_u128.pow(DOUBLE_DIGITS)
                },
        },
        (
            _,
            Some(unscaled_value),
            ColumnType::Decimal {
                scale: wider_scale, ..
            },
        ) => {
            let unscaled_value = unscaled_value * 10_i128.pow((wider_scale - scale).into());
            exact(Cell::Bytes(unscaled_value.to_be_bytes().into()))
        }
        (Cell::Int(value), _, ColumnType::Int | ColumnType::Date) => exact(Cell::Int(*value)),
        (
            _,
            Some(unscaled_value),
            ColumnType::Long | ColumnType::TimestampMillis | ColumnType::TimestampMicros,
        ) => {
            let unscaled_value =
                i64::try_from(unscaled_value * i128::from(time_unit_factor(from, to)));
            Widened {
                is_exact: unscaled_value.is_ok(),
                cell: unscaled_value.map_or(Cell::Null, Cell::Long),
            }
        }
        (.., ColumnType::Bytes) => exact(Cell::Bytes(format_cell(cell, from).into_bytes())),
        _ => exact(Cell::Text(format_cell(cell, from))),
    }
}

/// The number in a cell of an exact type or of a time. For a decimal, it is the unscaled number.
fn to_integer(cell: &Cell, kind: ColumnType) -> Option<i128> {
    match (cell, kind) {
        (Cell::Int(value), _) => Some((*value).into()),
        (Cell::Long(value), ColumnType::UnsignedLong) => Some(value.cast_unsigned().into()),
        (Cell::Long(value), _) => Some((*value).into()),
        (Cell::Bytes(value), ColumnType::Decimal { .. }) => Some(decode_unscaled(value)),
        _ => None,
    }
}

/// How many units of the time `to` make one unit of the time `from`. 1 if either is a plain number.
fn time_unit_factor(from: ColumnType, to: ColumnType) -> i64 {
    match (from, to) {
        (ColumnType::Date, ColumnType::TimestampMillis) => MILLIS_PER_DAY,
        (ColumnType::Date, ColumnType::TimestampMicros) => MILLIS_PER_DAY * 1_000,
        (ColumnType::TimestampMillis, ColumnType::TimestampMicros) => 1_000,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use ColumnType::*;

    use super::*;

    fn decimal(precision: u8, scale: u8) -> ColumnType {
        Decimal { precision, scale }
    }

    #[test]
    fn a_number_stays_a_number_and_a_time_a_time() {
        let price = Cell::Bytes(vec![0xfc, 0x4a]);
        for (column, field, cell, expected_type, expected) in [
            (
                decimal(14, 2),
                decimal(10, 2),
                &price,
                decimal(14, 2),
                "-9.50",
            ),
            (
                decimal(6, 4),
                decimal(10, 2),
                &price,
                decimal(12, 4),
                "-9.5000",
            ),
            (decimal(38, 30), decimal(38, 2), &price, Double, "-9.5"),
            (Float, decimal(10, 2), &price, Double, "-9.5"),
            (decimal(10, 2), Int, &Cell::Int(7), decimal(12, 2), "7.00"),
            (
                Long,
                UnsignedLong,
                &Cell::Long(-1),
                decimal(20, 0),
                "18446744073709551615",
            ),
            (
                TimestampMicros,
                TimestampMillis,
                &Cell::Long(1),
                TimestampMicros,
                "1970-01-01T00:00:00.001Z",
            ),
            (
                TimestampMillis,
                Date,
                &Cell::Int(1),
                TimestampMillis,
                "1970-01-02T00:00:00Z",
            ),
            (
                TimestampMillis,
                Long,
                &Cell::Long(1),
                TimestampMillis,
                "1970-01-01T00:00:00.001Z",
            ),
            (Long, TimestampMicros, &Cell::Long(1), Long, "1"),
            (Int, Date, &Cell::Int(1), Int, "1"),
            (Text, decimal(10, 2), &price, Text, "-9.50"),
        ] {
            assert_eq!(
                common_type(column, field),
                expected_type,
                "{column:?} and {field:?}"
            );
            let widened = widen(cell, field, expected_type);
            assert_eq!(
                (
                    &*format_cell(&widened.cell, expected_type),
                    widened.is_exact
                ),
                (expected, true)
            );
        }
    }

    #[test]
    fn a_value_that_its_column_cannot_hold_is_not_exact() {
        assert!(!widen(&Cell::Long((1 << 53) + 1), Long, Double).is_exact);
        assert!(!widen(&Cell::Bytes(vec![0x7f; 9]), decimal(38, 2), Double).is_exact);
        assert!(!widen(&Cell::Long(i64::MAX), TimestampMillis, TimestampMicros).is_exact);
    }

    #[test]
    fn every_earlier_type_still_fits_after_further_changes() {
        let cells = [
            (Boolean, Cell::Boolean(true)),
            (Int, Cell::Int(i32::MIN)),
            (Long, Cell::Long(i64::MIN)),
            (UnsignedLong, Cell::Long(-1)),
            (Float, Cell::Float(0.5)),
            (Double, Cell::Double(0.5)),
            (Text, Cell::Text("a".to_owned())),
            (Bytes, Cell::Bytes(vec![1])),
            (Date, Cell::Int(1)),
            (TimestampMillis, Cell::Long(1)),
            (TimestampMicros, Cell::Long(1)),
            (decimal(4, 2), Cell::Bytes(vec![9])),
            (decimal(38, 38), Cell::Bytes(vec![9; 15])),
        ];
        let variant_for = |kind| {
            let kind = if matches!(kind, Decimal { .. }) {
                Bytes
            } else {
                kind
            };
            std::mem::discriminant(&cells.iter().find(|entry| entry.0 == kind).unwrap().1)
        };
        for index in 0..cells.len().pow(3) {
            let history = [1, cells.len(), cells.len().pow(2)]
                .map(|stride| &cells[index / stride % cells.len()]);
            let column = history
                .iter()
                .map(|entry| entry.0)
                .reduce(common_type)
                .unwrap();
            for (kind, cell) in history.into_iter().filter(|entry| entry.0 != column) {
                let widened = widen(cell, *kind, column);
                let fits = !widened.is_exact
                    || std::mem::discriminant(&widened.cell) == variant_for(column);
                assert!(fits, "{history:?} gives {widened:?} for {column:?}");
            }
        }
    }
}
