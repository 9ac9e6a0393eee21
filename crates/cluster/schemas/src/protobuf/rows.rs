//! A message as a table, with one column for each field in the order of the text.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::builtin::{WellKnownType, special};
use super::decode::{Decoder, parts};
use super::slot::{FieldInfo, declared, within};
use super::wire::{self, Raw};
use crate::outcomes::Misfit;
use crate::table::{Cell, Column, ColumnType};

pub(super) fn columns(message: &MessageDescriptor) -> Vec<Column> {
    if message.fields().len() == 0 {
        return vec![Column { name: "value".to_owned(), kind: ColumnType::Json }];
    }
    declared(message)
        .map(|it| Column { name: it.name().to_owned(), kind: column_type(&FieldInfo::from(&it)) })
        .collect()
}

/// The type of the table column for a field. A wrapper counts as its scalar. Lists and messages other than timestamps become JSON.
fn column_type(slot: &FieldInfo) -> ColumnType {
    match &slot.kind {
        _ if slot.is_list => ColumnType::Json,
        Kind::Bool => ColumnType::Boolean,
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ColumnType::Int,
        Kind::Uint32 | Kind::Fixed32 | Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
            ColumnType::Long
        }
        Kind::Uint64 | Kind::Fixed64 => ColumnType::UnsignedLong,
        Kind::Float => ColumnType::Float,
        Kind::Double => ColumnType::Double,
        Kind::String | Kind::Enum(_) => ColumnType::Text,
        Kind::Bytes => ColumnType::Bytes,
        Kind::Message(message) => match (special(message), message.get_field(1)) {
            (Some(WellKnownType::Timestamp), _) => ColumnType::TimestampMicros,
            (Some(WellKnownType::Wrapper), Some(inner)) => column_type(&FieldInfo::from(&inner)),
            _ => ColumnType::Json,
        },
    }
}

/// Whether a timestamp field of the message has nanoseconds, which its cell of microseconds lacks.
pub(super) fn has_nanoseconds(message: &MessageDescriptor, body: &[u8]) -> bool {
    let is_timestamp = |field: FieldDescriptor| {
        field.kind().as_message().and_then(special) == Some(WellKnownType::Timestamp)
    };
    let is_fine = |part: (u32, Raw<'_>)| matches!(part, (2, Raw::Varint(it)) if it % 1_000 != 0);
    wire::fields(body).any(|(number, raw)| {
        let Raw::Bytes(inner) = raw else { return false };
        message.get_field(number).is_some_and(is_timestamp) && wire::fields(inner).any(is_fine)
    })
}

/// Whether a message has a field that its schema does not name, at any depth.
pub(super) fn has_unknown_fields(message: &MessageDescriptor, body: &[u8], depth: usize) -> bool {
    wire::fields(body).any(|(number, raw)| {
        let Some(field) = message.get_field(number) else { return true };
        let (Raw::Bytes(inner) | Raw::Group(inner)) = raw else { return false };
        field.kind().as_message().is_some_and(|nested| {
            depth >= crate::limits::DEPTH_MAX || has_unknown_fields(nested, inner, depth + 1)
        })
    })
}

/// Decodes a message into a table row, with a cell for each field. A message without fields becomes one cell of JSON.
pub(super) fn row(
    decoder: &mut Decoder<'_>,
    message: &MessageDescriptor,
    body: &[u8],
) -> Result<Vec<Cell>, Misfit> {
    if message.fields().len() == 0 {
        return Ok(vec![Cell::Text(decoder.message(message, &[body], 0)?.to_string())]);
    }
    let fields = decoder.fields(message, &[body])?;
    declared(message)
        .map(|it| {
            cell(decoder, &FieldInfo::from(&it), fields.get(it.number()))
                .map_err(|why| within(it.name(), why))
        })
        .collect()
}

/// Decodes the values of one field into a cell. Timestamps become microseconds, and wrappers their scalars.
fn cell(decoder: &mut Decoder<'_>, slot: &FieldInfo, raws: &[Raw<'_>]) -> Result<Cell, Misfit> {
    if raws.is_empty() && slot.has_presence {
        return Ok(Cell::Null);
    }
    if column_type(slot) == ColumnType::Json {
        return Ok(Cell::Text(decoder.field(slot, raws, 0)?.to_string()));
    }

    let Kind::Message(message) = &slot.kind else {
        return Ok(match (decoder.scalar(slot, raws)?, &slot.kind) {
            (Cell::Int(number), Kind::Enum(_)) => Cell::Text(number.to_string()),
            (cell, _) => cell,
        });
    };

    let fields = decoder.fields(message, &parts(slot, raws)?)?;
    let inner =
        message.fields().map(|it| decoder.scalar(&FieldInfo::from(&it), fields.get(it.number())));
    let mut inner = inner.collect::<Result<Vec<_>, _>>()?;

    // A timestamp has two fields, and a wrapper has one.
    if let [Cell::Long(seconds), Cell::Int(nanos)] = *inner {
        let micros =
            seconds.checked_mul(1_000_000).and_then(|it| it.checked_add(i64::from(nanos / 1000)));
        let micros = micros.filter(|_| (0..1_000_000_000).contains(&nanos));
        return micros
            .map(Cell::Long)
            .ok_or_else(|| Misfit::at("", "it is no valid google.protobuf.Timestamp"));
    }
    Ok(inner.pop().unwrap_or(Cell::Null))
}
