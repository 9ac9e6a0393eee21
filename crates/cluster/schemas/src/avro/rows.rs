//! Avro payloads as rows. Scalars go straight into cells, and only nested values go through JSON.

use serde_json::Value;

use super::decode::Decoder;
use super::logical::{NANOS_PER_MICRO, NANOS_PER_MILLI, sign_extend, trim_sign_bytes};
use super::schema::Table;
use super::types::{LogicalType, Type, TypeId, TypeKind, Types};
use crate::outcomes::ValidationError;
use crate::table::{Cell, Column, ColumnType};

/// The digits of a decimal that 16 bytes hold.
const PRECISION_MAX: u8 = 38;

impl Table {
    /// The table for a schema: a column for each field of a top-level record, or else the one
    /// column `value`.
    pub(super) fn for_schema(types: &Types, root: TypeId) -> Table {
        let column = |name: &str, id| Column {
            name: name.to_owned(),
            kind: column_type(types, id),
        };
        match &without_null(types, root).kind {
            TypeKind::Record(record) if !record.fields.is_empty() => Table {
                columns: record
                    .fields
                    .iter()
                    .map(|field| column(&field.name, field.type_id))
                    .collect(),
                fields: record.fields.iter().map(|field| field.type_id).collect(),
            },
            _ => Table {
                columns: vec![column("value", root)],
                fields: Vec::new(),
            },
        }
    }

    pub(super) fn has_fields(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Decodes one value into a table row: a cell for each field of a record, or else a cell for
    /// the whole value.
    pub(super) fn decode_row(
        &self,
        root: TypeId,
        decoder: &mut Decoder<'_>,
    ) -> Result<Vec<Cell>, ValidationError> {
        if self.fields.is_empty() {
            return self
                .columns
                .iter()
                .map(|column| decode_cell(decoder, root, column.kind, 0))
                .collect();
        }
        // The schema is a nullable record, and this value is null.
        if let TypeKind::Null = decoder.read_branch(root)?.kind {
            return Ok(vec![Cell::Null; self.columns.len()]);
        }

        // The record itself is at depth 0, so its fields are at depth 1.
        let mut cells = Vec::with_capacity(self.columns.len());
        for (column, &id) in self.columns.iter().zip(&self.fields) {
            cells.push(
                decode_cell(decoder, id, column.kind, 1)
                    .map_err(|error| error.in_field(&column.name))?,
            );
        }
        Ok(cells)
    }
}

/// The X of `[null, X]` or `[X]`. Any other type stays as it is.
fn without_null(types: &Types, id: TypeId) -> &Type {
    let TypeKind::Union(branches) = types.kind(id) else {
        return types.get(id);
    };
    let mut others = branches
        .iter()
        .filter(|&&id| !matches!(types.kind(id), TypeKind::Null));
    match (others.next(), others.next()) {
        (Some(&only), None) => types.get(only),
        _ => types.get(id),
    }
}

/// The type of the table column for an Avro type. A nullable type counts as its other branch, and
/// nested values become JSON.
fn column_type(types: &Types, id: TypeId) -> ColumnType {
    let ty = without_null(types, id);
    match (ty.logical, &ty.kind) {
        (Some(LogicalType::Decimal(decimal)), _) => {
            match (decimal.precision.try_into(), decimal.scale.try_into()) {
                (Ok(precision @ ..=PRECISION_MAX), Ok(scale)) => {
                    ColumnType::Decimal { precision, scale }
                }
                // A decimal column holds at most 38 digits.
                _ => ColumnType::Text,
            }
        }
        (Some(LogicalType::Date), _) => ColumnType::Date,
        (Some(LogicalType::Timestamp(NANOS_PER_MILLI)), _) => ColumnType::TimestampMillis,
        (Some(LogicalType::Timestamp(NANOS_PER_MICRO)), _) => ColumnType::TimestampMicros,
        (Some(_), _) | (_, TypeKind::String | TypeKind::Enum(_)) => ColumnType::Text,
        (_, TypeKind::Boolean) => ColumnType::Boolean,
        (_, TypeKind::Int) => ColumnType::Int,
        (_, TypeKind::Long) => ColumnType::Long,
        (_, TypeKind::Float) => ColumnType::Float,
        (_, TypeKind::Double) => ColumnType::Double,
        (_, TypeKind::Bytes | TypeKind::Fixed(_)) => ColumnType::Bytes,
        _ => ColumnType::Json,
    }
}

/// Decodes the next value, of the type `id`, into a cell for a column of the type `column`.
fn decode_cell(
    decoder: &mut Decoder<'_>,
    id: TypeId,
    column: ColumnType,
    depth: usize,
) -> Result<Cell, ValidationError> {
    let branch = decoder.read_branch(id)?;
    Ok(match (column, &branch.kind) {
        (_, TypeKind::Null) => Cell::Null,
        (ColumnType::Json, _) => Cell::Text(decoder.decode_branch(id, branch, depth)?.to_string()),
        (_, TypeKind::String) => Cell::Text(decoder.read_string()?.to_owned()),
        (ColumnType::Text, _) => Cell::Text(match decoder.decode_non_union(branch, depth)? {
            Value::String(text) => text,
            out_of_range => out_of_range.to_string(),
        }),
        (ColumnType::Decimal { precision, .. }, kind) => {
            let bytes = trim_sign_bytes(decoder.read_bytes(kind)?);
            let unscaled_value = sign_extend(bytes, 16)
                .and_then(|extended| extended.try_into().ok())
                .map(i128::from_be_bytes);
            if unscaled_value
                .is_none_or(|unscaled| unscaled.unsigned_abs() >= 10_u128.pow(precision.into()))
            {
                return Err(ValidationError::at_path(
                    "",
                    format!("the decimal has more than {precision} digits"),
                ));
            }
            Cell::Bytes(bytes.to_vec())
        }
        (_, TypeKind::Boolean) => Cell::Boolean(decoder.read_boolean()?),
        (_, TypeKind::Int) => Cell::Int(decoder.read_int()?),
        (_, TypeKind::Long) => Cell::Long(decoder.read_long()?),
        (_, TypeKind::Float) => Cell::Float(decoder.read_float()?),
        (_, TypeKind::Double) => Cell::Double(decoder.read_double()?),
        (_, kind) => Cell::Bytes(decoder.read_bytes(kind)?.to_vec()),
    })
}
