//! Reads a payload as proto3 JSON, with the fields' own names. Fields without presence show their defaults.
//!
//! Unknown fields are skipped. Defaults take no bytes, so the decoder counts the values that it makes.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::builtin::{WellKnownType, special};
use super::literal::shown;
use super::messages::Messages;
use super::slot::{Count, FieldInfo, declared, has_aliases, symbol, within};
use super::wire::{Raw, Reader, too_deep, unzigzag};
use crate::limits::{BYTES_PER_VALUE, DEPTH_MAX};
use crate::outcomes::Misfit;
use crate::table::Cell;

/// The values of a message's known fields, by number.
pub(super) struct Fields<'a>(BTreeMap<u32, Vec<Raw<'a>>>);

impl<'a> Fields<'a> {
    pub(super) fn get(&self, number: u32) -> &[Raw<'a>] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

pub(super) struct Decoder<'s> {
    messages: &'s Messages,
    count: Count,
}

impl<'s> Decoder<'s> {
    pub(super) fn new(messages: &'s Messages, payload: &[u8]) -> Decoder<'s> {
        Decoder { messages, count: Count::for_payload(payload) }
    }

    /// Collects the raw values of a message's known fields. `parts` are the occurrences of the message, which Protobuf merges. Of a
    /// oneof, only the last member stays.
    pub(super) fn fields<'a>(
        &mut self,
        message: &MessageDescriptor,
        parts: &[&'a [u8]],
    ) -> Result<Fields<'a>, Misfit> {
        let mut fields = BTreeMap::<u32, Vec<Raw<'a>>>::new();
        let mut chosen = HashMap::new();
        for part in parts {
            let mut reader = Reader(part);
            while let Some((number, raw)) = reader.field()? {
                let field = message.get_field(number);
                if field.is_none() && self.messages.extension(message, number).is_none() {
                    continue;
                }

                self.count.add(1)?;
                let oneof = field.and_then(|it| it.field_descriptor_proto().oneof_index);
                if let Some(earlier) =
                    oneof.and_then(|it| chosen.insert(it, number)).filter(|it| *it != number)
                {
                    fields.remove(&earlier);
                }
                fields.entry(number).or_default().push(raw);
            }
        }
        Ok(Fields(fields))
    }

    /// Decodes a message, whose occurrences are `parts`, into JSON. Well-known types get their own forms.
    pub(super) fn message(
        &mut self,
        message: &MessageDescriptor,
        parts: &[&[u8]],
        depth: usize,
    ) -> Result<Value, Misfit> {
        if depth >= DEPTH_MAX {
            return Err(too_deep());
        }
        let fields = self.fields(message, parts)?;
        match special(message) {
            None => self.object(message, &fields, depth).map(Value::Object),
            Some(WellKnownType::Timestamp | WellKnownType::Text) => as_text(message, parts),
            Some(WellKnownType::Any) => self.any(message, &fields, depth),
            Some(form) => {
                let number = if form == WellKnownType::Value {
                    fields.0.keys().next().copied()
                } else {
                    Some(1)
                };
                let Some(field) = number.and_then(|it| message.get_field(it)) else {
                    return Ok(Value::Null);
                };

                let value =
                    self.field(&FieldInfo::from(&field), fields.get(field.number()), depth)?;
                // "NaN" would come back as a string.
                if form == WellKnownType::Value && field.kind() == Kind::Double && value.is_string()
                {
                    return Err(Misfit::at("", "a google.protobuf.Value needs a finite number"));
                }
                Ok(value)
            }
        }
    }

    /// Builds the JSON object of an ordinary message: its fields in declared order, and then its extensions.
    fn object(
        &mut self,
        message: &MessageDescriptor,
        fields: &Fields<'_>,
        depth: usize,
    ) -> Result<Map<String, Value>, Misfit> {
        let mut object = Map::new();
        self.count.add(message.fields().len() / 8)?;
        let messages = self.messages;
        let regular = declared(message)
            .filter(|it| !it.supports_presence() || !fields.get(it.number()).is_empty())
            .map(|it| (it.name().to_owned(), FieldInfo::from(&it)));
        let extensions = fields.0.keys().filter_map(|it| messages.extension(message, *it));

        for (name, slot) in
            regular.chain(extensions.map(|it| (it.json_name().to_owned(), FieldInfo::from(it))))
        {
            let raws = fields.get(slot.number);
            self.count.add(usize::from(raws.is_empty()) + name.len() / BYTES_PER_VALUE)?;
            let value = self.field(&slot, raws, depth).map_err(|it| within(&name, it))?;
            object.insert(name, value);
        }
        Ok(object)
    }

    /// Decodes a `google.protobuf.Any`. A type that the schema does not know keeps its bytes, in base64.
    fn any(
        &mut self,
        any: &MessageDescriptor,
        fields: &Fields<'_>,
        depth: usize,
    ) -> Result<Value, Misfit> {
        let last = |number| fields.get(number).last().map_or(Ok(&[][..]), |it| bytes(*it));
        let url = utf8(last(1)?)?;
        let body = last(2)?;
        if url.is_empty() && body.is_empty() {
            return Ok(Value::Object(Map::new()));
        }

        let message =
            any.parent_pool().get_message_by_name(url.rsplit('/').next().unwrap_or_default());
        let value = match &message {
            Some(message) => self.message(message, &[body], depth + 1)?,
            None => STANDARD.encode(body).into(),
        };

        let mut object = Map::from_iter([("@type".to_owned(), url.into())]);
        match value {
            Value::Object(members) if message.as_ref().and_then(special).is_none() => {
                object.extend(members);
            }
            value => _ = object.insert("value".to_owned(), value),
        }
        Ok(Value::Object(object))
    }

    /// Decodes one field to JSON. `wire_values` has each occurrence of the field in the message.
    pub(super) fn field(
        &mut self,
        field: &FieldInfo,
        wire_values: &[Raw<'_>],
        depth: usize,
    ) -> Result<Value, Misfit> {
        if field.entry.is_some() {
            self.map(field, wire_values, depth)
        } else if field.is_list {
            self.list(field, wire_values, depth)
        } else {
            self.single(field, wire_values, depth)
        }
    }

    /// Decodes a map field to a JSON object. Each wire value is an entry with the key as field 1 and the value as field 2.
    fn map(
        &mut self,
        field: &FieldInfo,
        wire_values: &[Raw<'_>],
        depth: usize,
    ) -> Result<Value, Misfit> {
        let mut object = Map::new();
        if let (Some((key, value)), Kind::Message(entry)) = (&field.entry, &field.kind) {
            let key = FieldInfo::from(key);
            let value = FieldInfo::from(value);
            for raw in wire_values {
                let fields = self.fields(entry, &[bytes(*raw)?])?;
                let name = match self.single(&key, fields.get(1), depth)? {
                    Value::String(text) => text,
                    other => other.to_string(),
                };
                let value = self.single(&value, fields.get(2), depth);
                object.insert(
                    name.clone(),
                    value.map_err(|it| within(&format!("[{}]", shown(&name)), it))?,
                );
            }
        }
        Ok(Value::Object(object))
    }

    /// Decodes a repeated field to a JSON array. A wire value is one item, or several packed numbers.
    fn list(
        &mut self,
        field: &FieldInfo,
        wire_values: &[Raw<'_>],
        depth: usize,
    ) -> Result<Value, Misfit> {
        let mut items = Vec::new();
        let zero = field.zero();
        let mut push = |decoder: &mut Self, raw| {
            let item = decoder.single(field, &[raw], depth);
            items.push(item.map_err(|it| within(&format!("[{}]", items.len()), it))?);
            Ok::<_, Misfit>(())
        };

        for raw in wire_values {
            match (*raw, zero) {
                // A reader takes numbers packed or not, whatever the schema says.
                (Raw::Bytes(packed), Raw::Varint(_) | Raw::Fixed32(_) | Raw::Fixed64(_)) => {
                    let mut reader = Reader(packed);
                    while !reader.0.is_empty() {
                        self.count.add(1)?;
                        push(self, reader.value(zero.wire_type())?)?;
                    }
                }
                _ => push(self, *raw)?,
            }
        }
        Ok(Value::Array(items))
    }

    /// Decodes a field that is not repeated to JSON. If it occurs several times in `wire_values`, the parts of a message are merged, and
    /// the last value of a scalar counts.
    fn single(
        &mut self,
        field: &FieldInfo,
        wire_values: &[Raw<'_>],
        depth: usize,
    ) -> Result<Value, Misfit> {
        match &field.kind {
            Kind::Message(message) => self.message(message, &parts(field, wire_values)?, depth + 1),
            Kind::Enum(it) if it.full_name() == "google.protobuf.NullValue" => Ok(Value::Null),
            kind => Ok(json(kind, self.scalar(field, wire_values)?)),
        }
    }

    /// Decodes a scalar field from the last of its values, or its default. An enum's number without a symbol is a `Cell::Int`.
    pub(super) fn scalar(&mut self, slot: &FieldInfo, raws: &[Raw<'_>]) -> Result<Cell, Misfit> {
        let raw = raws.last().copied().unwrap_or_else(|| slot.zero());
        // Protobuf cuts a number that is too wide for its field.
        let low = |value: u64| u32::try_from(value & u64::from(u32::MAX)).unwrap_or_default();
        Ok(match (&slot.kind, raw) {
            (Kind::Bool, Raw::Varint(it)) => Cell::Boolean(it != 0),
            (Kind::Int32, Raw::Varint(it)) => Cell::Int(low(it).cast_signed()),
            (Kind::Sint32, Raw::Varint(it)) => {
                Cell::Int(low(unzigzag(low(it).into()).cast_unsigned()).cast_signed())
            }
            (Kind::Sfixed32, Raw::Fixed32(it)) => Cell::Int(it.cast_signed()),
            (Kind::Uint32, Raw::Varint(it)) => Cell::Long(low(it).into()),
            (Kind::Fixed32, Raw::Fixed32(it)) => Cell::Long(it.into()),
            (Kind::Int64 | Kind::Uint64, Raw::Varint(it))
            | (Kind::Fixed64 | Kind::Sfixed64, Raw::Fixed64(it)) => Cell::Long(it.cast_signed()),
            (Kind::Sint64, Raw::Varint(it)) => Cell::Long(unzigzag(it)),
            (Kind::Float, Raw::Fixed32(it)) => Cell::Float(f32::from_bits(it)),
            (Kind::Double, Raw::Fixed64(it)) => Cell::Double(f64::from_bits(it)),
            (Kind::String, Raw::Bytes(it)) => Cell::Text(utf8(it)?.to_owned()),
            (Kind::Bytes, Raw::Bytes(it)) => Cell::Bytes(it.to_vec()),
            (Kind::Enum(enumeration), Raw::Varint(it)) => {
                let number = low(it).cast_signed();
                let name = symbol(enumeration, number);
                let searched =
                    if has_aliases(enumeration) { enumeration.values().len() } else { 0 };
                self.count
                    .add(searched / 256 + name.as_ref().map_or(0, String::len) / BYTES_PER_VALUE)?;
                name.map_or(Cell::Int(number), Cell::Text)
            }
            _ => return Err(wrong_wire_type(raw)),
        })
    }
}

fn wrong_wire_type(raw: Raw<'_>) -> Misfit {
    Misfit::at("", format_args!("wire type {} does not fit the field's type", raw.wire_type()))
}

fn bytes(raw: Raw<'_>) -> Result<&[u8], Misfit> {
    if let Raw::Bytes(bytes) = raw { Ok(bytes) } else { Err(wrong_wire_type(raw)) }
}

fn utf8(bytes: &[u8]) -> Result<&str, Misfit> {
    str::from_utf8(bytes).map_err(|_| Misfit::at("", "the string is not UTF-8"))
}

/// The bodies of a field that is a message.
pub(super) fn parts<'a>(slot: &FieldInfo, raws: &[Raw<'a>]) -> Result<Vec<&'a [u8]>, Misfit> {
    let body = |raw: &Raw<'a>| match (*raw, slot.is_group) {
        (Raw::Bytes(body), false) | (Raw::Group(body), true) => Ok(body),
        _ => Err(wrong_wire_type(*raw)),
    };
    raws.iter().map(body).collect()
}

/// Decodes a `Timestamp`, `Duration` or `FieldMask`, which are strings in JSON, with the library. None of them nests.
fn as_text(message: &MessageDescriptor, parts: &[&[u8]]) -> Result<Value, Misfit> {
    let invalid = || Misfit::at("", format_args!("it is no valid {}", message.full_name()));
    let mut known = Vec::new();
    for (number, raw) in parts.iter().flat_map(|it| super::wire::fields(it)) {
        if message.get_field(number).is_some() {
            raw.put(number, &mut known);
        }
    }

    let decoded = DynamicMessage::decode(message.clone(), &*known).map_err(|_| invalid())?;
    let nanos = decoded.get_field_by_name("nanos").and_then(|it| it.as_i32()).unwrap_or(0);
    let seconds = decoded.get_field_by_name("seconds").and_then(|it| it.as_i64()).unwrap_or(0);

    // The library's own check of the range overflows at the smallest numbers.
    if nanos.unsigned_abs() >= 1_000_000_000 || seconds == i64::MIN {
        return Err(invalid());
    }

    let text = serde_json::to_value(&decoded).map_err(|_| invalid())?;
    // A path can be empty, or have the comma that separates paths.
    let round_trips = || {
        DynamicMessage::deserialize(message.clone(), &text)
            .is_ok_and(|it| it.encode_to_vec() == known)
    };
    if message.name() == "FieldMask" && !round_trips() { Err(invalid()) } else { Ok(text) }
}

/// Converts a decoded scalar to Protobuf's JSON form, in which 64-bit integers are strings and bytes are Base64.
fn json(kind: &Kind, cell: Cell) -> Value {
    match (cell, kind) {
        (Cell::Null, _) => Value::Null,
        (Cell::Boolean(it), _) => it.into(),
        (Cell::Int(it), _) => it.into(),
        (Cell::Long(it), Kind::Uint32 | Kind::Fixed32) => it.into(),
        (Cell::Long(it), Kind::Uint64 | Kind::Fixed64) => it.cast_unsigned().to_string().into(),
        (Cell::Long(it), _) => it.to_string().into(),
        // Converting through text keeps 0.1 from gaining digits as a double.
        (Cell::Float(it), _) => number(it.to_string().parse().unwrap_or(it.into())),
        (Cell::Double(it), _) => number(it),
        (Cell::Text(it), _) => it.into(),
        (Cell::Bytes(it), _) => STANDARD.encode(it).into(),
    }
}

fn number(value: f64) -> Value {
    match value {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if value.is_nan() => "NaN".into(),
        _ => value.into(),
    }
}
