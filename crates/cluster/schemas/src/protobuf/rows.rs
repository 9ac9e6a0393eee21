//! A message as a table, with one column for each field in the order of the text.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::builtin::{WellKnownType, well_known_type};
use super::decode::{Decoder, message_bodies};
use super::field_info::{FieldInfo, declared_fields, prefix_path};
use super::wire::{self, WireValue};
use crate::outcomes::ValidationError;
use crate::table::{Cell, Column, ColumnType};

pub(super) fn columns(message: &MessageDescriptor) -> Vec<Column> {
    if message.fields().len() == 0 {
        return vec![Column {
            name: "value".to_owned(),
            kind: ColumnType::Json,
        }];
    }
    declared_fields(message)
        .map(|field| Column {
            name: field.name().to_owned(),
            kind: column_type(&FieldInfo::from(&field)),
        })
        .collect()
}

/// The type of the table column for a field. A wrapper counts as its scalar. Lists and messages
/// other than timestamps become JSON.
fn column_type(field_info: &FieldInfo) -> ColumnType {
    match &field_info.kind {
        _ if field_info.is_list => ColumnType::Json,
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
        Kind::Message(message) => match (well_known_type(message), message.get_field(1)) {
            (Some(WellKnownType::Timestamp), _) => ColumnType::TimestampMicros,
            (Some(WellKnownType::Wrapper), Some(inner)) => column_type(&FieldInfo::from(&inner)),
            _ => ColumnType::Json,
        },
    }
}

/// Whether a timestamp field of the message has nanoseconds, which its cell of microseconds lacks.
pub(super) fn has_nanoseconds(message: &MessageDescriptor, body: &[u8]) -> bool {
    let is_timestamp = |field: FieldDescriptor| {
        field.kind().as_message().and_then(well_known_type) == Some(WellKnownType::Timestamp)
    };
    // Field 2 of a `Timestamp` is `nanos`.
    let has_sub_micros = |part: (u32, WireValue<'_>)| matches!(part, (2, WireValue::Varint(nanos)) if nanos % 1_000 != 0);
    wire::fields(body).any(|(number, raw)| {
        let WireValue::Bytes(inner) = raw else {
            return false;
        };
        message.get_field(number).is_some_and(is_timestamp)
            && wire::fields(inner).any(has_sub_micros)
    })
}

/// Whether the encoded message `body` has a field that its schema does not name, at any depth. A
/// message that nests too deep to check counts as having one.
pub(super) fn has_unknown_fields(message: &MessageDescriptor, body: &[u8], depth: usize) -> bool {
    wire::fields(body).any(|(number, raw)| {
        let Some(field) = message.get_field(number) else {
            return true;
        };
        let (WireValue::Bytes(inner) | WireValue::Group(inner)) = raw else {
            return false;
        };
        field.kind().as_message().is_some_and(|nested| {
            depth >= crate::limits::DEPTH_MAX || has_unknown_fields(nested, inner, depth + 1)
        })
    })
}

/// Decodes a message into a table row, with a cell for each field. A message without fields becomes
/// one cell of JSON.
pub(super) fn decode_row(
    decoder: &mut Decoder<'_>,
    message: &MessageDescriptor,
    body: &[u8],
) -> Result<Vec<Cell>, ValidationError> {
    if message.fields().len() == 0 {
        return Ok(vec![Cell::Text(
            decoder.decode_message(message, &[body], 0)?.to_string(),
        )]);
    }
    let fields = decoder.collect_fields(message, &[body])?;
    declared_fields(message)
        .map(|field| {
            decode_cell(
                decoder,
                &FieldInfo::from(&field),
                fields.get(field.number()),
            )
            .map_err(|error| prefix_path(field.name(), error))
        })
        .collect()
}

/// Decodes the values of one field into a cell. Timestamps become microseconds, and wrappers their
/// scalars.
fn decode_cell(
    decoder: &mut Decoder<'_>,
    field_info: &FieldInfo,
    wire_values: &[WireValue<'_>],
) -> Result<Cell, ValidationError> {
    if wire_values.is_empty() && field_info.has_presence {
        return Ok(Cell::Null);
    }
    if column_type(field_info) == ColumnType::Json {
        return Ok(Cell::Text(
            decoder
                .decode_field(field_info, wire_values, 0)?
                .to_string(),
        ));
    }

    let Kind::Message(message) = &field_info.kind else {
        return Ok(
            match (
                decoder.decode_scalar(field_info, wire_values)?,
                &field_info.kind,
            ) {
                (Cell::Int(number), Kind::Enum(_)) => Cell::Text(number.to_string()),
                (cell, _) => cell,
            },
        );
    };

    let fields = decoder.collect_fields(message, &message_bodies(field_info, wire_values)?)?;
    let inner = message
        .fields()
        .map(|field| decoder.decode_scalar(&FieldInfo::from(&field), fields.get(field.number())));
    let mut inner = inner.collect::<Result<Vec<_>, _>>()?;

    // A timestamp has two fields, and a wrapper has one.
    if let [Cell::Long(seconds), Cell::Int(nanos)] = *inner {
        let micros = seconds
            .checked_mul(1_000_000)
            .and_then(|micros| micros.checked_add(i64::from(nanos / 1000)));
        let micros = micros.filter(|_| (0..1_000_000_000).contains(&nanos));
        return micros.map(Cell::Long).ok_or_else(|| {
            ValidationError::at_path("", "it is no valid google.protobuf.Timestamp")
        });
    }
    Ok(inner.pop().unwrap_or(Cell::Null))
}
