//! Reads a payload as proto3 JSON, with the fields' own names. Fields without presence show their
//! defaults.
//!
//! Unknown fields are skipped. Defaults take no bytes, so the decoder counts the values that it
//! makes.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::builtin::{WellKnownType, well_known_type};
use super::field_info::{
    FieldInfo, ValueCounter, declared_fields, enum_symbol, has_aliases, prefix_path,
};
use super::literal::excerpt;
use super::messages::MessageIndex;
use super::wire::{Reader, WireValue, too_deep_error, unzigzag};
use crate::limits::{BYTES_PER_VALUE, DEPTH_MAX};
use crate::outcomes::ValidationError;
use crate::table::Cell;

/// The values of a message's known fields, by number.
pub(super) struct Fields<'a>(BTreeMap<u32, Vec<WireValue<'a>>>);

impl<'a> Fields<'a> {
    pub(super) fn get(&self, number: u32) -> &[WireValue<'a>] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

pub(super) struct Decoder<'s> {
    messages: &'s MessageIndex,
    value_counter: ValueCounter,
}

impl<'s> Decoder<'s> {
    pub(super) fn new(messages: &'s MessageIndex, payload: &[u8]) -> Decoder<'s> {
        Decoder {
            messages,
            value_counter: ValueCounter::for_payload(payload),
        }
    }

    /// Collects the raw values of a message's known fields. `parts` are the occurrences of the
    /// message, which Protobuf merges. Of a oneof, only the last member stays.
    pub(super) fn collect_fields<'a>(
        &mut self,
        message: &MessageDescriptor,
        parts: &[&'a [u8]],
    ) -> Result<Fields<'a>, ValidationError> {
        let mut fields = BTreeMap::<u32, Vec<WireValue<'a>>>::new();
        let mut set_member_by_oneof = HashMap::new();
        for part in parts {
            let mut reader = Reader(part);
            while let Some((number, raw)) = reader.read_field()? {
                let field = message.get_field(number);
                if field.is_none() && self.messages.extension(message, number).is_none() {
                    continue;
                }

                // The number of values in a payload is limited, to bound memory.
                self.value_counter.add(1)?;
                let oneof = field.and_then(|field| field.field_descriptor_proto().oneof_index);
                if let Some(earlier) = oneof
                    .and_then(|index| set_member_by_oneof.insert(index, number))
                    .filter(|earlier| *earlier != number)
                {
                    fields.remove(&earlier);
                }
                fields.entry(number).or_default().push(raw);
            }
        }
        Ok(Fields(fields))
    }

    /// Decodes a message, whose occurrences are `parts`, into JSON. Well-known types get their own
    /// forms.
    pub(super) fn decode_message(
        &mut self,
        message: &MessageDescriptor,
        parts: &[&[u8]],
        depth: usize,
    ) -> Result<Value, ValidationError> {
        if depth >= DEPTH_MAX {
            return Err(too_deep_error());
        }
        let fields = self.collect_fields(message, parts)?;
        match well_known_type(message) {
            None => self
                .decode_object(message, &fields, depth)
                .map(Value::Object),
            Some(WellKnownType::Timestamp | WellKnownType::Text) => {
                decode_string_form(message, parts)
            }
            Some(WellKnownType::Any) => self.decode_any(message, &fields, depth),
            Some(well_known) => {
                // A `Value` is a oneof, so at most one field is set. Wrappers, `Struct` and
                // `ListValue` stand for their field 1.
                let field_number = if well_known == WellKnownType::Value {
                    fields.0.keys().next().copied()
                } else {
                    Some(1)
                };
                let Some(field) = field_number.and_then(|number| message.get_field(number)) else {
                    return Ok(Value::Null);
                };

                let value =
                    self.decode_field(&FieldInfo::from(&field), fields.get(field.number()), depth)?;
                // "NaN" would come back as a string.
                if well_known == WellKnownType::Value
                    && field.kind() == Kind::Double
                    && value.is_string()
                {
                    return Err(ValidationError::at_path(
                        "",
                        "a google.protobuf.Value needs a finite number",
                    ));
                }
                Ok(value)
            }
        }
    }

    /// Builds the JSON object of a message that is no well-known type: its fields in declared
    /// order, and then its extensions. An absent field without presence shows its default.
    fn decode_object(
        &mut self,
        message: &MessageDescriptor,
        fields: &Fields<'_>,
        depth: usize,
    ) -> Result<Map<String, Value>, ValidationError> {
        let mut object = Map::new();
        // Going through the declared fields is work even if none is set. So every eight count as
        // one value towards the limit on decoded values.
        self.value_counter.add(message.fields().len() / 8)?;
        let messages = self.messages;
        let regular = declared_fields(message)
            .filter(|field| !field.supports_presence() || !fields.get(field.number()).is_empty())
            .map(|field| (field.name().to_owned(), FieldInfo::from(&field)));
        let extensions = fields
            .0
            .keys()
            .filter_map(|number| messages.extension(message, *number));

        for (name, field_info) in regular.chain(
            extensions
                .map(|extension| (extension.json_name().to_owned(), FieldInfo::from(extension))),
        ) {
            let wire_values = fields.get(field_info.number);
            // Defaults and names take no bytes in the payload, so they count towards the limit on
            // decoded values.
            self.value_counter
                .add(usize::from(wire_values.is_empty()) + name.len() / BYTES_PER_VALUE)?;
            let value = self
                .decode_field(&field_info, wire_values, depth)
                .map_err(|error| prefix_path(&name, error))?;
            object.insert(name, value);
        }
        Ok(object)
    }

    /// Decodes a `google.protobuf.Any`. A type that the schema does not know keeps its bytes, in
    /// base64.
    fn decode_any(
        &mut self,
        any: &MessageDescriptor,
        fields: &Fields<'_>,
        depth: usize,
    ) -> Result<Value, ValidationError> {
        // Field 1 of an `Any` is the type's URL, and field 2 its encoded value. Of a field that
        // occurs twice, the last counts.
        let last = |number| {
            fields
                .get(number)
                .last()
                .map_or(Ok(&[][..]), |raw| expect_bytes(*raw))
        };
        let url = utf8(last(1)?)?;
        let body = last(2)?;
        if url.is_empty() && body.is_empty() {
            return Ok(Value::Object(Map::new()));
        }

        let message = any
            .parent_pool()
            .get_message_by_name(url.rsplit('/').next().unwrap_or_default());
        let value = match &message {
            Some(message) => self.decode_message(message, &[body], depth + 1)?,
            None => STANDARD.encode(body).into(),
        };

        let mut object = Map::from_iter([("@type".to_owned(), url.into())]);
        // In Protobuf's JSON, an ordinary message has its fields beside `@type`. Anything else goes
        // under `value`.
        match value {
            Value::Object(members) if message.as_ref().and_then(well_known_type).is_none() => {
                object.extend(members);
            }
            value => _ = object.insert("value".to_owned(), value),
        }
        Ok(Value::Object(object))
    }

    /// Decodes one field to JSON. `wire_values` has each occurrence of the field in the message.
    pub(super) fn decode_field(
        &mut self,
        field: &FieldInfo,
        wire_values: &[WireValue<'_>],
        depth: usize,
    ) -> Result<Value, ValidationError> {
        if field.map_entry.is_some() {
            self.decode_map(field, wire_values, depth)
        } else if field.is_list {
            self.decode_list(field, wire_values, depth)
        } else {
            self.decode_singular(field, wire_values, depth)
        }
    }

    /// Decodes a map field to a JSON object. Each wire value is an entry with the key as field 1
    /// and the value as field 2.
    fn decode_map(
        &mut self,
        field: &FieldInfo,
        wire_values: &[WireValue<'_>],
        depth: usize,
    ) -> Result<Value, ValidationError> {
        let mut object = Map::new();
        if let (Some((key, value)), Kind::Message(entry)) = (&field.map_entry, &field.kind) {
            let key = FieldInfo::from(key);
            let value = FieldInfo::from(value);
            for raw in wire_values {
                let fields = self.collect_fields(entry, &[expect_bytes(*raw)?])?;
                let name = match self.decode_singular(&key, fields.get(1), depth)? {
                    Value::String(text) => text,
                    other => other.to_string(),
                };
                let value = self.decode_singular(&value, fields.get(2), depth);
                object.insert(
                    name.clone(),
                    value.map_err(|error| prefix_path(&format!("[{}]", excerpt(&name)), error))?,
                );
            }
        }
        Ok(Value::Object(object))
    }

    /// Decodes a repeated field to a JSON array. A wire value is one item, or several packed
    /// numbers.
    fn decode_list(
        &mut self,
        field: &FieldInfo,
        wire_values: &[WireValue<'_>],
        depth: usize,
    ) -> Result<Value, ValidationError> {
        let mut items = Vec::new();
        let zero_value = field.zero_value();
        let mut push = |decoder: &mut Self, raw| {
            let item = decoder.decode_singular(field, &[raw], depth);
            items.push(item.map_err(|error| prefix_path(&format!("[{}]", items.len()), error))?);
            Ok::<_, ValidationError>(())
        };

        for raw in wire_values {
            match (*raw, zero_value) {
                // A reader takes numbers packed or not, whatever the schema says.
                (
                    WireValue::Bytes(packed),
                    WireValue::Varint(_) | WireValue::Fixed32(_) | WireValue::Fixed64(_),
                ) => {
                    let mut reader = Reader(packed);
                    while !reader.0.is_empty() {
                        self.value_counter.add(1)?;
                        push(self, reader.read_value(zero_value.wire_type())?)?;
                    }
                }
                _ => push(self, *raw)?,
            }
        }
        Ok(Value::Array(items))
    }

    /// Decodes a field that is not repeated to JSON. If it occurs several times in `wire_values`,
    /// the parts of a message are merged, and the last value of a scalar counts.
    fn decode_singular(
        &mut self,
        field: &FieldInfo,
        wire_values: &[WireValue<'_>],
        depth: usize,
    ) -> Result<Value, ValidationError> {
        match &field.kind {
            Kind::Message(message) => {
                self.decode_message(message, &message_bodies(field, wire_values)?, depth + 1)
            }
            Kind::Enum(enumeration) if enumeration.full_name() == "google.protobuf.NullValue" => {
                Ok(Value::Null)
            }
            kind => Ok(cell_to_json(kind, self.decode_scalar(field, wire_values)?)),
        }
    }

    /// Decodes a scalar field from the last of its values, or its default. An enum's number without
    /// a symbol is a `Cell::Int`.
    pub(super) fn decode_scalar(
        &mut self,
        field_info: &FieldInfo,
        wire_values: &[WireValue<'_>],
    ) -> Result<Cell, ValidationError> {
        let raw = wire_values
            .last()
            .copied()
            .unwrap_or_else(|| field_info.zero_value());
        // Protobuf truncates a number that is too wide for its field.
        let low_32_bits =
            |value: u64| u32::try_from(value & u64::from(u32::MAX)).unwrap_or_default();
        Ok(match (&field_info.kind, raw) {
            (Kind::Bool, WireValue::Varint(bits)) => Cell::Boolean(bits != 0),
            (Kind::Int32, WireValue::Varint(bits)) => Cell::Int(low_32_bits(bits).cast_signed()),
            (Kind::Sint32, WireValue::Varint(bits)) => Cell::Int(
                low_32_bits(unzigzag(low_32_bits(bits).into()).cast_unsigned()).cast_signed(),
            ),
            (Kind::Sfixed32, WireValue::Fixed32(bits)) => Cell::Int(bits.cast_signed()),
            (Kind::Uint32, WireValue::Varint(bits)) => Cell::Long(low_32_bits(bits).into()),
            (Kind::Fixed32, WireValue::Fixed32(bits)) => Cell::Long(bits.into()),
            (Kind::Int64 | Kind::Uint64, WireValue::Varint(bits))
            | (Kind::Fixed64 | Kind::Sfixed64, WireValue::Fixed64(bits)) => {
                Cell::Long(bits.cast_signed())
            }
            (Kind::Sint64, WireValue::Varint(bits)) => Cell::Long(unzigzag(bits)),
            (Kind::Float, WireValue::Fixed32(bits)) => Cell::Float(f32::from_bits(bits)),
            (Kind::Double, WireValue::Fixed64(bits)) => Cell::Double(f64::from_bits(bits)),
            (Kind::String, WireValue::Bytes(data)) => Cell::Text(utf8(data)?.to_owned()),
            (Kind::Bytes, WireValue::Bytes(data)) => Cell::Bytes(data.to_vec()),
            (Kind::Enum(enumeration), WireValue::Varint(bits)) => {
                let number = low_32_bits(bits).cast_signed();
                let name = enum_symbol(enumeration, number);
                let searched_values = if has_aliases(enumeration) {
                    enumeration.values().len()
                } else {
                    0
                };
                // A linear search among aliases, and a long symbol, count towards the limit on
                // decoded values.
                self.value_counter.add(
                    searched_values / 256 + name.as_ref().map_or(0, String::len) / BYTES_PER_VALUE,
                )?;
                name.map_or(Cell::Int(number), Cell::Text)
            }
            _ => return Err(wrong_wire_type(raw)),
        })
    }
}

fn wrong_wire_type(raw: WireValue<'_>) -> ValidationError {
    ValidationError::at_path(
        "",
        format_args!(
            "wire type {} does not fit the field's type",
            raw.wire_type()
        ),
    )
}

fn expect_bytes(raw: WireValue<'_>) -> Result<&[u8], ValidationError> {
    if let WireValue::Bytes(bytes) = raw {
        Ok(bytes)
    } else {
        Err(wrong_wire_type(raw))
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, ValidationError> {
    str::from_utf8(bytes).map_err(|_| ValidationError::at_path("", "the string is not UTF-8"))
}

/// The bodies of a field that is a message.
pub(super) fn message_bodies<'a>(
    field_info: &FieldInfo,
    wire_values: &[WireValue<'a>],
) -> Result<Vec<&'a [u8]>, ValidationError> {
    let body = |raw: &WireValue<'a>| match (*raw, field_info.is_group) {
        (WireValue::Bytes(body), false) | (WireValue::Group(body), true) => Ok(body),
        _ => Err(wrong_wire_type(*raw)),
    };
    wire_values.iter().map(body).collect()
}

/// Decodes a `Timestamp`, `Duration` or `FieldMask`, which are strings in JSON, with the library.
/// None of them nests.
fn decode_string_form(
    message: &MessageDescriptor,
    parts: &[&[u8]],
) -> Result<Value, ValidationError> {
    let invalid =
        || ValidationError::at_path("", format_args!("it is no valid {}", message.full_name()));
    let mut known_fields = Vec::new();
    for (number, raw) in parts.iter().flat_map(|part| super::wire::fields(part)) {
        if message.get_field(number).is_some() {
            raw.put(number, &mut known_fields);
        }
    }

    let decoded = DynamicMessage::decode(message.clone(), &*known_fields).map_err(|_| invalid())?;
    let nanos = decoded
        .get_field_by_name("nanos")
        .and_then(|value| value.as_i32())
        .unwrap_or(0);
    let seconds = decoded
        .get_field_by_name("seconds")
        .and_then(|value| value.as_i64())
        .unwrap_or(0);

    // The library's own check of the range overflows at the smallest numbers.
    if nanos.unsigned_abs() >= 1_000_000_000 || seconds == i64::MIN {
        return Err(invalid());
    }

    let text = serde_json::to_value(&decoded).map_err(|_| invalid())?;
    // A path can be empty, or have the comma that separates paths.
    let round_trips = || {
        DynamicMessage::deserialize(message.clone(), &text)
            .is_ok_and(|reparsed| reparsed.encode_to_vec() == known_fields)
    };
    if message.name() == "FieldMask" && !round_trips() {
        Err(invalid())
    } else {
        Ok(text)
    }
}

/// Converts a decoded scalar to Protobuf's JSON form, in which 64-bit integers are strings and
/// bytes are Base64.
fn cell_to_json(kind: &Kind, cell: Cell) -> Value {
    match (cell, kind) {
        (Cell::Null, _) => Value::Null,
        (Cell::Boolean(value), _) => value.into(),
        (Cell::Int(value), _) => value.into(),
        (Cell::Long(value), Kind::Uint32 | Kind::Fixed32) => value.into(),
        (Cell::Long(value), Kind::Uint64 | Kind::Fixed64) => {
            value.cast_unsigned().to_string().into()
        }
        (Cell::Long(value), _) => value.to_string().into(),
        // Converting through text keeps 0.1 from gaining digits as a double.
        (Cell::Float(value), _) => float_to_json(value.to_string().parse().unwrap_or(value.into())),
        (Cell::Double(value), _) => float_to_json(value),
        (Cell::Text(value), _) => value.into(),
        (Cell::Bytes(value), _) => STANDARD.encode(value).into(),
    }
}

fn float_to_json(value: f64) -> Value {
    match value {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if value.is_nan() => "NaN".into(),
        _ => value.into(),
    }
}
