//! Writes proto3 JSON as a payload. A field goes by its own name or by its JSON name.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, EnumDescriptor, Kind, MessageDescriptor, Syntax};
use serde_json::{Map, Value};

use super::builtin::{WellKnownType, special};
use super::literal::{from_base64, shown};
use super::slot::{Count, FieldInfo, real_oneof, within};
use super::wire::{Raw, too_deep, zigzag};
use crate::digits::{Float, RoundedNumbers, is_leap_second, nearest, shows};
use crate::limits::DEPTH_MAX;
use crate::outcomes::Misfit;

pub(super) struct Encoder<'r> {
    rounded: &'r RoundedNumbers<'r>,
    count: Count,
}

fn expected(what: &str, found: &Value) -> Misfit {
    let found = match found {
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
        other => shown(&other.to_string()),
    };
    Misfit::at("", format_args!("expected {what}, but found {found}"))
}

fn object(value: &Value) -> Result<&Map<String, Value>, Misfit> {
    value.as_object().ok_or_else(|| expected("an object", value))
}

impl<'r> Encoder<'r> {
    pub(super) fn new(rounded: &'r RoundedNumbers<'r>) -> Encoder<'r> {
        Encoder { rounded, count: Count::default() }
    }

    /// Encodes a JSON value as a message. Well-known types such as `Timestamp` have their own JSON forms.
    pub(super) fn message(
        &mut self,
        message: &MessageDescriptor,
        value: &Value,
        depth: usize,
    ) -> Result<Vec<u8>, Misfit> {
        if depth >= DEPTH_MAX {
            return Err(too_deep());
        }

        let number = match (special(message), value) {
            (None, _) => return self.members(message, &mut object(value)?.iter(), depth),
            (Some(WellKnownType::Any), _) => return self.any(message, object(value)?, depth),
            (Some(WellKnownType::Timestamp | WellKnownType::Text), _) => {
                return from_text(message, value);
            }
            (Some(WellKnownType::Wrapper | WellKnownType::Collection), _) | (_, Value::Null) => 1,
            // The fields of `google.protobuf.Value`.
            (_, Value::Number(_)) => 2,
            (_, Value::String(_)) => 3,
            (_, Value::Bool(_)) => 4,
            (_, Value::Object(_)) => 5,
            (_, Value::Array(_)) => 6,
        };

        let mut out = Vec::new();
        if let Some(field) = message.get_field(number) {
            self.field(&FieldInfo::from(&field), value, depth, &mut out)?;
        }
        Ok(out)
    }

    /// Encodes the members of a JSON object as the fields of `message`, in the order of their numbers. Checks oneofs and required
    /// fields.
    fn members(
        &mut self,
        message: &MessageDescriptor,
        members: &mut dyn Iterator<Item = (&String, &Value)>,
        depth: usize,
    ) -> Result<Vec<u8>, Misfit> {
        let mut fields = BTreeMap::new();
        let mut chosen = HashMap::new();
        for (name, value) in members {
            let mistake = |problem: &str| Misfit::at(shown(name), problem);
            let field =
                message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
            let slot = field.as_ref().map(FieldInfo::from).or_else(|| extension(message, name));
            let slot =
                slot.ok_or_else(|| mistake(&format!("{} has no such field", message.full_name())))?;
            if value.is_null() && !takes_null(&slot) {
                continue;
            }

            if let Some(oneof) = field.as_ref().and_then(real_oneof)
                && let Some(other) = chosen.insert(oneof.name().to_owned(), name)
            {
                return Err(mistake(&format!(
                    "the oneof {} already has {}",
                    oneof.name(),
                    shown(other)
                )));
            }

            let mut out = Vec::new();
            self.field(&slot, value, depth, &mut out).map_err(|it| within(&shown(name), it))?;
            if fields.insert(slot.number, out).is_some() {
                return Err(mistake("the field is there under both of its names"));
            }
        }

        self.count.add(message.fields().len() / 8)?;
        let mut required = message.fields().filter(|it| it.cardinality() == Cardinality::Required);
        if let Some(missing) = required.find(|it| !fields.contains_key(&it.number())) {
            return Err(Misfit::at(missing.name(), "this required field is missing"));
        }
        Ok(fields.into_values().collect::<Vec<_>>().concat())
    }

    /// Encodes a `google.protobuf.Any` from `@type` and the other members. An unknown type needs its bytes as `value`, in base64.
    fn any(
        &mut self,
        any: &MessageDescriptor,
        members: &Map<String, Value>,
        depth: usize,
    ) -> Result<Vec<u8>, Misfit> {
        let mut out = Vec::new();
        if members.is_empty() {
            return Ok(out);
        }

        let url = members.get("@type").and_then(Value::as_str);
        let url = url.ok_or_else(|| Misfit::at("@type", "an Any needs the URL of its type"))?;
        let value = members.get("value").filter(|_| members.len() == 2);
        let message =
            any.parent_pool().get_message_by_name(url.rsplit('/').next().unwrap_or_default());
        let body = match (message, value) {
            (Some(message), _) if special(&message).is_none() => {
                self.members(&message, &mut members.iter().filter(|it| it.0 != "@type"), depth + 1)?
            }
            (Some(message), Some(value)) => {
                self.message(&message, value, depth + 1).map_err(|it| within("value", it))?
            }
            (Some(_), None) => {
                return Err(Misfit::at("value", "this type needs only @type and value"));
            }
            (None, value) => {
                value.and_then(Value::as_str).and_then(from_base64).ok_or_else(|| {
                    Misfit::at(
                        "@type",
                        "the schema does not know this type: give its bytes as value, in base64",
                    )
                })?
            }
        };

        Raw::Bytes(url.as_bytes()).put(1, &mut out);
        if !body.is_empty() {
            Raw::Bytes(&body).put(2, &mut out);
        }
        Ok(out)
    }

    /// Appends a field to `out`: a map, a list, or a single value. A default value without presence is left out.
    fn field(
        &mut self,
        slot: &FieldInfo,
        value: &Value,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Misfit> {
        let mut buffer = Vec::new();
        if let Some((key_field, value_field)) = &slot.entry {
            let key_slot = FieldInfo::from(key_field);
            let value_slot = FieldInfo::from(value_field);
            let mut keys = HashSet::new();
            for (name, value) in object(value)? {
                let locate = |it| within(&format!("[{}]", shown(name)), it);
                let key = match (&key_slot.kind, name.parse::<bool>()) {
                    (Kind::Bool, Ok(key)) => Value::Bool(key),
                    _ => Value::String(name.clone()),
                };
                let mut entry = Vec::new();
                self.single(&key_slot, &key, depth, &mut buffer)
                    .map_err(locate)?
                    .put(1, &mut entry);

                // A number has several spellings.
                if key_slot.kind != Kind::String && !keys.insert(entry.clone()) {
                    return Err(locate(Misfit::at("", "the map already has this key")));
                }

                self.single(&value_slot, value, depth, &mut buffer)
                    .map_err(locate)?
                    .put(2, &mut entry);
                Raw::Bytes(&entry).put(slot.number, out);
            }
        } else if slot.is_list {
            let mut packed = Vec::new();
            for (index, item) in
                value.as_array().ok_or_else(|| expected("an array", value))?.iter().enumerate()
            {
                let raw = self.single(slot, item, depth, &mut buffer);
                let raw = raw.map_err(|it| within(&format!("[{index}]"), it))?;
                if slot.is_packed {
                    raw.put_untagged(&mut packed);
                } else {
                    raw.put(slot.number, out);
                }
            }
            if !packed.is_empty() {
                Raw::Bytes(&packed).put(slot.number, out);
            }
        } else {
            let raw = self.single(slot, value, depth, &mut buffer)?;
            if slot.has_presence || raw != slot.zero() {
                raw.put(slot.number, out);
            }
        }
        Ok(())
    }

    /// Encodes one value of a field's type, without its tag. The result may borrow `buffer`.
    fn single<'a>(
        &mut self,
        slot: &FieldInfo,
        value: &'a Value,
        depth: usize,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Raw<'a>, Misfit> {
        self.count.add(1)?;
        *buffer = match &slot.kind {
            Kind::Message(message) => self.message(message, value, depth + 1)?,
            Kind::Bytes => {
                value.as_str().and_then(from_base64).ok_or_else(|| expected("base64", value))?
            }
            Kind::Enum(it) => {
                return enum_number(it, value, self.rounded)
                    .map(|it| Raw::Varint(i64::from(it).cast_unsigned()));
            }
            kind => {
                return scalar(kind, value, self.rounded)
                    .ok_or_else(|| expected(&format!("a value of type {kind:?}"), value));
            }
        };
        Ok(if slot.is_group { Raw::Group(buffer) } else { Raw::Bytes(buffer) })
    }
}

/// Finds the extension of `message` that a JSON key such as `[package.name]` names.
fn extension(message: &MessageDescriptor, name: &str) -> Option<FieldInfo> {
    let extension =
        message.parent_pool().get_extension_by_name(name.strip_prefix('[')?.strip_suffix(']')?)?;
    (extension.containing_message() == *message).then(|| FieldInfo::from(&extension))
}

/// Whether JSON's null is a value of this field. For all other fields, null means absent.
fn takes_null(slot: &FieldInfo) -> bool {
    match &slot.kind {
        _ if slot.is_list => false,
        Kind::Message(message) => special(message) == Some(WellKnownType::Value),
        Kind::Enum(it) => it.full_name() == "google.protobuf.NullValue",
        _ => false,
    }
}

/// Encodes a `Timestamp`, `Duration` or `FieldMask` from its JSON string.
fn from_text(message: &MessageDescriptor, value: &Value) -> Result<Vec<u8>, Misfit> {
    // The library cuts these strings at byte positions.
    let parsed = value
        .as_str()
        .filter(|it| it.is_ascii() && (message.name() == "FieldMask" || fits_nanoseconds(it)))
        .and_then(|_| DynamicMessage::deserialize(message.clone(), value).ok());
    parsed.map(|it| it.encode_to_vec()).ok_or_else(|| {
        let example = match message.name() {
            "Timestamp" => "a time such as \"2030-01-31T12:00:00Z\"",
            "Duration" => "a duration such as \"1.5s\"",
            _ => "paths such as \"user.firstName,photo\"",
        };
        expected(example, value)
    })
}

/// Whether a time or duration can be encoded exactly. The library drops the digits after the ninth, and leap seconds.
fn fits_nanoseconds(time: &str) -> bool {
    let fraction = time.split_once('.').unwrap_or_default().1;
    let mut beyond = fraction.bytes().take_while(u8::is_ascii_digit).skip(9);
    // A duration has no clock.
    beyond.all(|it| it == b'0') && (time.ends_with('s') || !is_leap_second(time))
}

/// The number for an enum's symbol or number. Only the open enums of proto3 accept a number without a symbol.
fn enum_number(
    enumeration: &EnumDescriptor,
    value: &Value,
    rounded: &RoundedNumbers<'_>,
) -> Result<i32, Misfit> {
    if value.is_null() && enumeration.full_name() == "google.protobuf.NullValue" {
        return Ok(0);
    }

    let is_open = enumeration.parent_file().syntax() == Syntax::Proto3;
    let named =
        value.as_str().and_then(|it| enumeration.get_value_by_name(it)).map(|it| it.number());
    let number = named.or_else(|| {
        integer(value, rounded).filter(|it| is_open || enumeration.get_value(*it).is_some())
    });
    number.ok_or_else(|| {
        let names: Vec<_> = enumeration.values().take(10).map(|it| it.name().to_owned()).collect();
        expected(&format!("a symbol of {} ({})", enumeration.full_name(), names.join(", ")), value)
    })
}

/// Converts JSON to the wire value of a number, boolean or string. `None` if it does not fit, and for all other kinds.
fn scalar<'a>(kind: &Kind, value: &'a Value, rounded: &RoundedNumbers<'_>) -> Option<Raw<'a>> {
    Some(match kind {
        Kind::Bool => Raw::Varint(value.as_bool()?.into()),
        Kind::String => Raw::Bytes(value.as_str()?.as_bytes()),
        Kind::Int32 => Raw::Varint(i64::from(integer::<i32>(value, rounded)?).cast_unsigned()),
        Kind::Int64 => Raw::Varint(integer::<i64>(value, rounded)?.cast_unsigned()),
        Kind::Uint32 => Raw::Varint(integer::<u32>(value, rounded)?.into()),
        Kind::Uint64 => Raw::Varint(integer(value, rounded)?),
        Kind::Sint32 => Raw::Varint(zigzag(integer::<i32>(value, rounded)?.into())),
        Kind::Sint64 => Raw::Varint(zigzag(integer(value, rounded)?)),
        Kind::Fixed32 => Raw::Fixed32(integer(value, rounded)?),
        Kind::Fixed64 => Raw::Fixed64(integer(value, rounded)?),
        Kind::Sfixed32 => Raw::Fixed32(integer::<i32>(value, rounded)?.cast_unsigned()),
        Kind::Sfixed64 => Raw::Fixed64(integer::<i64>(value, rounded)?.cast_unsigned()),
        Kind::Double => Raw::Fixed64(float::<f64>(value, rounded)?.to_bits()),
        Kind::Float => Raw::Fixed32(float::<f32>(value, rounded)?.to_bits()),
        Kind::Bytes | Kind::Enum(_) | Kind::Message(_) => return None,
    })
}

/// Takes `5`, `"5"` and `5.0`, but no float that may have lost digits.
fn integer<T: TryFrom<i128>>(value: &Value, rounded: &RoundedNumbers<'_>) -> Option<T> {
    let (exact, float) = match value {
        Value::Number(it) => (it.as_i128(), it.as_f64().filter(|_| !rounded.has(it))),
        Value::String(text) => match text.parse() {
            Ok(exact) => (Some(exact), None),
            Err(_) => (None, text.parse().ok().filter(|it: &f64| shows(*it, text))),
        },
        _ => return None,
    };
    let whole = float.filter(|it| it.fract() == 0.0 && it.abs() < 9e15).map(|it| it as i128);
    exact.or(whole)?.try_into().ok()
}

fn float<T: Float>(value: &Value, rounded: &RoundedNumbers<'_>) -> Option<T> {
    match value.as_str() {
        Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
        Some(text) => nearest(text),
        None => rounded.nearest(value.as_number()?),
    }
}
