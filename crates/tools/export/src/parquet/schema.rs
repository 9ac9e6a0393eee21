//! The columns of a file in Parquet's types. The order of the leaves is that of
//! [`super::RowGroup`].

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor, Type, TypePtr};
use schemas::{Column, ColumnType};

use crate::columns::ColumnLayout;
use crate::limits::FIXED_LEAVES;

/// Builds the Parquet schema of a file: the fixed columns, followed by those of `layout`.
pub(super) fn build_schema(layout: &ColumnLayout) -> Result<SchemaDescPtr> {
    let optional = |name, kind| primitive_type(name, kind, Repetition::OPTIONAL);
    let group = |name, repetition, logical, fields| {
        let group = Type::group_type_builder(name).with_repetition(repetition);
        group
            .with_logical_type(logical)
            .with_fields(fields)
            .build()
            .map(Arc::new)
    };
    let name = primitive_type("name", ColumnType::Text, Repetition::REQUIRED)?;
    let header = vec![name, optional("value", ColumnType::Bytes)?];
    let header = group("element", Repetition::REQUIRED, None, header)?;
    let list = group("list", Repetition::REPEATED, None, vec![header])?;
    let mut fields = vec![
        primitive_type("record_offset", ColumnType::Long, Repetition::REQUIRED)?,
        optional("timestamp", ColumnType::TimestampMillis)?,
        optional("key", ColumnType::Bytes)?,
        optional("value", ColumnType::Bytes)?,
        group(
            "headers",
            Repetition::REQUIRED,
            Some(LogicalType::List),
            vec![list],
        )?,
        optional("decode_error", ColumnType::Text)?,
    ];

    for column in &layout.columns {
        fields.push(optional(&column.name, column.kind)?);
    }

    let root = Type::group_type_builder("record")
        .with_fields(fields)
        .build()?;
    Ok(Arc::new(SchemaDescriptor::new(Arc::new(root))))
}

/// Recovers the columns of decoded fields, which follow the fixed columns, from the Parquet schema
/// of an exported file. Skips a column whose type no export writes.
pub(super) fn schema_columns(schema: &SchemaDescriptor) -> Vec<Column> {
    use ColumnType::{
        Boolean, Bytes, Date, Decimal, Double, Float, Int, Long, Text, TimestampMicros,
        TimestampMillis, UnsignedLong,
    };
    let columns = schema
        .columns()
        .iter()
        .skip(FIXED_LEAVES)
        .filter_map(|column| {
            let name = column.name().to_owned();
            // Older files have every decimal as BYTE_ARRAY, so the physical type does not count.
            if let (Ok(precision), Ok(scale)) = (
                column.type_precision().try_into(),
                column.type_scale().try_into(),
            ) {
                return Some(Column {
                    name,
                    kind: Decimal { precision, scale },
                });
            }

            let candidates = [
                Boolean,
                Int,
                Long,
                UnsignedLong,
                Float,
                Double,
                Text,
                Bytes,
                Date,
                TimestampMillis,
                TimestampMicros,
            ];

            let is_same = |candidate: TypePtr| {
                candidate.get_physical_type() == column.physical_type()
                    && candidate.get_basic_info().logical_type_ref() == column.logical_type_ref()
            };
            let kind = candidates.into_iter().find(|kind| {
                primitive_type(column.name(), *kind, Repetition::OPTIONAL).is_ok_and(is_same)
            })?;
            Some(Column { name, kind })
        });
    columns.collect()
}

/// The physical type of a decimal. Spark reads BYTE_ARRAY only if a long is too small.
pub(super) fn decimal_storage(precision: u8) -> Physical {
    match precision {
        ..=9 => Physical::INT32,
        10..=18 => Physical::INT64,
        19.. => Physical::BYTE_ARRAY,
    }
}

/// Builds the Parquet type of a primitive column, with the physical and the logical type for
/// `kind`.
fn primitive_type(name: &str, kind: ColumnType, repetition: Repetition) -> Result<TypePtr> {
    let mut decimal_precision = -1;
    let mut decimal_scale = -1;
    let timestamp_types = |unit| {
        (
            Physical::INT64,
            Some(LogicalType::timestamp(
                /* is_adjusted_to_utc */ true, unit,
            )),
        )
    };
    let (physical, logical) = match kind {
        ColumnType::Boolean => (Physical::BOOLEAN, None),
        ColumnType::Int => (Physical::INT32, None),
        ColumnType::Long => (Physical::INT64, None),
        ColumnType::UnsignedLong => (Physical::INT64, Some(LogicalType::integer(64, false))),
        ColumnType::Float => (Physical::FLOAT, None),
        ColumnType::Double => (Physical::DOUBLE, None),
        // DuckDB fails on a column that is JSON in one file and text in another.
        ColumnType::Text | ColumnType::Json => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        ColumnType::Bytes => (Physical::BYTE_ARRAY, None),
        ColumnType::Date => (Physical::INT32, Some(LogicalType::Date)),
        ColumnType::TimestampMillis => timestamp_types(TimeUnit::MILLIS),
        ColumnType::TimestampMicros => timestamp_types(TimeUnit::MICROS),
        ColumnType::Decimal { precision, scale } => {
            decimal_precision = precision.into();
            decimal_scale = scale.into();
            (
                decimal_storage(precision),
                Some(LogicalType::decimal(decimal_scale, decimal_precision)),
            )
        }
    };

    let leaf = Type::primitive_type_builder(name, physical).with_repetition(repetition);
    leaf.with_logical_type(logical)
        .with_precision(decimal_precision)
        .with_scale(decimal_scale)
        .build()
        .map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_finds_the_types_of_a_file() {
        use ColumnType::*;
        let kinds = [
            Boolean,
            Int,
            Long,
            UnsignedLong,
            Float,
            Double,
            Text,
            Bytes,
            Date,
            TimestampMillis,
            TimestampMicros,
        ];

        let kinds = kinds
            .into_iter()
            .chain([9, 18, 38].map(|precision| Decimal {
                precision,
                scale: 2,
            }));
        let columns = Vec::from_iter(kinds.map(|kind| Column {
            name: format!("{kind:?}"),
            kind,
        }));
        let schema = build_schema(&ColumnLayout {
            generation: 1,
            columns: columns.clone(),
        })
        .unwrap();
        assert_eq!(schema_columns(&schema), columns);
    }
}
