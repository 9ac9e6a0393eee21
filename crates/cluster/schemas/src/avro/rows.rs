//! Avro payloads as rows. Scalars go straight into cells, and only nested values go through JSON.

use serde_json::Value;

use super::decode::Decoder;
use super::logical::{MICRO, MILLI, trimmed, widened};
use super::schema::Table;
use super::types::{Id, Kind, Logical, Type, Types};
use crate::outcomes::Misfit;
use crate::table::{Cell, Column, ColumnType};

/// The digits of a decimal that 16 bytes hold.
const PRECISION_MAX: u8 = 38;

impl Table {
    /// The table for a schema: a column for each field of a top-level record, or else the one column `value`.
    pub(super) fn of(types: &Types, root: Id) -> Table {
        let column = |name: &str, id| Column { name: name.to_owned(), kind: kind_of(types, id) };
        match &without_null(types, root).kind {
            Kind::Record(record) if !record.fields.is_empty() => Table {
                columns: record.fields.iter().map(|it| column(&it.name, it.id)).collect(),
                fields: record.fields.iter().map(|it| it.id).collect(),
            },
            _ => Table { columns: vec![column("value", root)], fields: Vec::new() },
        }
    }

    pub(super) fn has_fields(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Decodes one value into a table row: a cell for each field of a record, or else a cell for the whole value.
    pub(super) fn row(&self, root: Id, decoder: &mut Decoder<'_>) -> Result<Vec<Cell>, Misfit> {
        if self.fields.is_empty() {
            return self.columns.iter().map(|it| cell(decoder, root, it.kind, 0)).collect();
        }
        if let Kind::Null = decoder.branch(root)?.kind {
            return Ok(vec![Cell::Null; self.columns.len()]);
        }

        let mut cells = Vec::with_capacity(self.columns.len());
        for (column, &id) in self.columns.iter().zip(&self.fields) {
            cells.push(cell(decoder, id, column.kind, 1).map_err(|it| it.in_field(&column.name))?);
        }
        Ok(cells)
    }
}

/// The X of `[null, X]` or `[X]`. Any other type stays as it is.
fn without_null(types: &Types, id: Id) -> &Type {
    let Kind::Union(branches) = types.kind(id) else { return types.get(id) };
    let mut others = branches.iter().filter(|&&it| !matches!(types.kind(it), Kind::Null));
    match (others.next(), others.next()) {
        (Some(&only), None) => types.get(only),
        _ => types.get(id),
    }
}

/// The type of the table column for an Avro type. A nullable type counts as its other branch, and nested values become JSON.
fn kind_of(types: &Types, id: Id) -> ColumnType {
    let it = without_null(types, id);
    match (it.logical, &it.kind) {
        (Some(Logical::Decimal(it)), _) => match (it.precision.try_into(), it.scale.try_into()) {
            (Ok(precision @ ..=PRECISION_MAX), Ok(scale)) => {
                ColumnType::Decimal { precision, scale }
            }
            _ => ColumnType::Text,
        },
        (Some(Logical::Date), _) => ColumnType::Date,
        (Some(Logical::Timestamp(MILLI)), _) => ColumnType::TimestampMillis,
        (Some(Logical::Timestamp(MICRO)), _) => ColumnType::TimestampMicros,
        (Some(_), _) | (_, Kind::String | Kind::Enum(_)) => ColumnType::Text,
        (_, Kind::Boolean) => ColumnType::Boolean,
        (_, Kind::Int) => ColumnType::Int,
        (_, Kind::Long) => ColumnType::Long,
        (_, Kind::Float) => ColumnType::Float,
        (_, Kind::Double) => ColumnType::Double,
        (_, Kind::Bytes | Kind::Fixed(_)) => ColumnType::Bytes,
        _ => ColumnType::Json,
    }
}

/// Decodes the next value, of the type `id`, into a cell for a column of the type `column`.
fn cell(
    decoder: &mut Decoder<'_>,
    id: Id,
    column: ColumnType,
    depth: usize,
) -> Result<Cell, Misfit> {
    let branch = decoder.branch(id)?;
    Ok(match (column, &branch.kind) {
        (_, Kind::Null) => Cell::Null,
        (ColumnType::Json, _) => Cell::Text(decoder.of_branch(id, branch, depth)?.to_string()),
        (_, Kind::String) => Cell::Text(decoder.string()?.to_owned()),
        (ColumnType::Text, _) => Cell::Text(match decoder.of_type(branch, depth)? {
            Value::String(text) => text,
            out_of_range => out_of_range.to_string(),
        }),
        (ColumnType::Decimal { precision, .. }, kind) => {
            let bytes = trimmed(decoder.bytes(kind)?);
            let wide =
                widened(bytes, 16).and_then(|it| it.try_into().ok()).map(i128::from_be_bytes);
            if wide.is_none_or(|it| it.unsigned_abs() >= 10_u128.pow(precision.into())) {
                return Err(Misfit::at(
                    "",
                    format!("the decimal has more than {precision} digits"),
                ));
            }
            Cell::Bytes(bytes.to_vec())
        }
        (_, Kind::Boolean) => Cell::Boolean(decoder.boolean()?),
        (_, Kind::Int) => Cell::Int(decoder.int()?),
        (_, Kind::Long) => Cell::Long(decoder.long()?),
        (_, Kind::Float) => Cell::Float(decoder.float()?),
        (_, Kind::Double) => Cell::Double(decoder.double()?),
        (_, kind) => Cell::Bytes(decoder.bytes(kind)?.to_vec()),
    })
}
