//! Writes proto3 JSON as a payload. A field goes by its own name or by its JSON name.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, EnumDescriptor, Kind, MessageDescriptor, Syntax};
use serde_json::{Map, Value};

use super::builtin::{WellKnownType, well_known_type};
use super::field_info::{FieldInfo, ValueCounter, prefix_path, real_oneof};
use super::literal::{excerpt, from_base64};
use super::wire::{WireValue, too_deep_error, zigzag};
use crate::digits::{Float, RoundedNumbers, has_same_digits, is_leap_second, parse_nearest_float};
use crate::limits::DEPTH_MAX;
use crate::outcomes::ValidationError;

pub(super) struct Encoder<'r> {
    rounded_numbers: &'r RoundedNumbers<'r>,
    value_counter: ValueCounter,
}

fn expected_error(what: &str, actual: &Value) -> ValidationError {
    let actual = match actual {
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
        other => excerpt(&other.to_string()),
    };
    ValidationError::at_path("", format_args!("expected {what}, but found {actual}"))
}

fn expect_object(value: &Value) -> Result<&Map<String, Value>, ValidationError> {
    value
        .as_object()
        .ok_or_else(|| expected_error("an object", value))
}

impl<'r> Encoder<'r> {
    pub(super) fn new(rounded: &'r RoundedNumbers<'r>) -> Encoder<'r> {
        Encoder {
            rounded_numbers: rounded,
            value_counter: ValueCounter::default(),
        }
    }

    /// Encodes a JSON value as a message. Well-known types such as `Timestamp` have their own JSON
    /// forms.
    pub(super) fn encode_message(
        &mut self,
        message: &MessageDescriptor,
        value: &Value,
        depth: usize,
    ) -> Result<Vec<u8>, ValidationError> {
        if depth >= DEPTH_MAX {
            return Err(too_deep_error());
        }

        let field_number = match (well_known_type(message), value) {
            (None, _) => {
                return self.encode_members(message, &mut expect_object(value)?.iter(), depth);
            }
            (Some(WellKnownType::Any), _) => {
                return self.encode_any(message, expect_object(value)?, depth);
            }
            (Some(WellKnownType::Timestamp | WellKnownType::Text), _) => {
                return encode_string_form(message, value);
            }
            // A wrapper, a `Struct` and a `ListValue` stand for their field 1. In a
            // `google.protobuf.Value`, field 1 is null.
            (Some(WellKnownType::Wrapper | WellKnownType::Collection), _) | (_, Value::Null) => 1,
            // The fields of `google.protobuf.Value`.
            (_, Value::Number(_)) => 2,
            (_, Value::String(_)) => 3,
            (_, Value::Bool(_)) => 4,
            (_, Value::Object(_)) => 5,
            (_, Value::Array(_)) => 6,
        };

        let mut out = Vec::new();
        if let Some(field) = message.get_field(field_number) {
            self.encode_field(&FieldInfo::from(&field), value, depth, &mut out)?;
        }
        Ok(out)
    }

    /// Encodes the members of a JSON object as the fields of `message`, in the order of their
    /// numbers. Checks oneofs and required fields.
    fn encode_members(
        &mut self,
        message: &MessageDescriptor,
        members: &mut dyn Iterator<Item = (&String, &Value)>,
        depth: usize,
    ) -> Result<Vec<u8>, ValidationError> {
        let mut fields = BTreeMap::new();
        let mut set_member_by_oneof = HashMap::new();
        for (name, value) in members {
            let field_error = |problem: &str| ValidationError::at_path(excerpt(name), problem);
            let field = message
                .get_field_by_name(name)
                .or_else(|| message.get_field_by_json_name(name));
            let field_info = field
                .as_ref()
                .map(FieldInfo::from)
                .or_else(|| find_extension(message, name));
            let field_info = field_info.ok_or_else(|| {
                field_error(&format!("{} has no such field", message.full_name()))
            })?;
            if value.is_null() && !accepts_null(&field_info) {
                continue;
            }

            if let Some(oneof) = field.as_ref().and_then(real_oneof)
                && let Some(other) = set_member_by_oneof.insert(oneof.name().to_owned(), name)
            {
                return Err(field_error(&format!(
                    "the oneof {} already has {}",
                    oneof.name(),
                    excerpt(other)
                )));
            }

            let mut out = Vec::new();
            self.encode_field(&field_info, value, depth, &mut out)
                .map_err(|error| prefix_path(&excerpt(name), error))?;
            if fields.insert(field_info.number, out).is_some() {
                return Err(field_error("the field is there under both of its names"));
            }
        }

        // The search for required fields is work, so every eight declared fields count as one value
        // towards the limit on values.
        self.value_counter.add(message.fields().len() / 8)?;
        let mut required = message
            .fields()
            .filter(|field| field.cardinality() == Cardinality::Required);
        if let Some(missing) = required.find(|field| !fields.contains_key(&field.number())) {
            return Err(ValidationError::at_path(
                missing.name(),
                "this required field is missing",
            ));
        }
        Ok(fields.into_values().collect::<Vec<_>>().concat())
    }

    /// Encodes a `google.protobuf.Any` from `@type` and the other members. An unknown type needs
    /// its bytes as `value`, in base64.
    fn encode_any(
        &mut self,
        any: &MessageDescriptor,
        members: &Map<String, Value>,
        depth: usize,
    ) -> Result<Vec<u8>, ValidationError> {
        let mut out = Vec::new();
        if members.is_empty() {
            return Ok(out);
        }

        let url = members.get("@type").and_then(Value::as_str);
        let url = url
            .ok_or_else(|| ValidationError::at_path("@type", "an Any needs the URL of its type"))?;
        let value = members.get("value").filter(|_| members.len() == 2);
        let message = any
            .parent_pool()
            .get_message_by_name(url.rsplit('/').next().unwrap_or_default());
        let body = match (message, value) {
            (Some(message), _) if well_known_type(&message).is_none() => self.encode_members(
                &message,
                &mut members.iter().filter(|&(key, _)| key != "@type"),
                depth + 1,
            )?,
            (Some(message), Some(value)) => self
                .encode_message(&message, value, depth + 1)
                .map_err(|error| prefix_path("value", error))?,
            (Some(_), None) => {
                return Err(ValidationError::at_path(
                    "value",
                    "this type needs only @type and value",
                ));
            }
            (None, value) => value
                .and_then(Value::as_str)
                .and_then(from_base64)
                .ok_or_else(|| {
                    ValidationError::at_path(
                        "@type",
                        "the schema does not know this type: give its bytes as value, in base64",
                    )
                })?,
        };

        // Field 1 of an `Any` is the type's URL, and field 2 its encoded value.
        WireValue::Bytes(url.as_bytes()).put(1, &mut out);
        if !body.is_empty() {
            WireValue::Bytes(&body).put(2, &mut out);
        }
        Ok(out)
    }

    /// Appends a field to `out`: a map, a list, or a single value. A default value without presence
    /// is left out.
    fn encode_field(
        &mut self,
        field_info: &FieldInfo,
        value: &Value,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), ValidationError> {
        let mut buffer = Vec::new();
        if let Some((key_field, value_field)) = &field_info.map_entry {
            let key_slot = FieldInfo::from(key_field);
            let value_slot = FieldInfo::from(value_field);
            let mut keys = HashSet::new();
            for (name, value) in expect_object(value)? {
                let locate = |error| prefix_path(&format!("[{}]", excerpt(name)), error);
                let key = match (&key_slot.kind, name.parse::<bool>()) {
                    (Kind::Bool, Ok(key)) => Value::Bool(key),
                    _ => Value::String(name.clone()),
                };
                let mut entry = Vec::new();
                self.encode_value(&key_slot, &key, depth, &mut buffer)
                    .map_err(locate)?
                    .put(1, &mut entry);

                // An integer key has several spellings in JSON, so two keys can be the same.
                if key_slot.kind != Kind::String && !keys.insert(entry.clone()) {
                    return Err(locate(ValidationError::at_path(
                        "",
                        "the map already has this key",
                    )));
                }

                self.encode_value(&value_slot, value, depth, &mut buffer)
                    .map_err(locate)?
                    .put(2, &mut entry);
                WireValue::Bytes(&entry).put(field_info.number, out);
            }
        } else if field_info.is_list {
            let mut packed = Vec::new();
            for (index, item) in value
                .as_array()
                .ok_or_else(|| expected_error("an array", value))?
                .iter()
                .enumerate()
            {
                let raw = self.encode_value(field_info, item, depth, &mut buffer);
                let raw = raw.map_err(|error| prefix_path(&format!("[{index}]"), error))?;
                if field_info.is_packed {
                    raw.put_untagged(&mut packed);
                } else {
                    raw.put(field_info.number, out);
                }
            }
            if !packed.is_empty() {
                WireValue::Bytes(&packed).put(field_info.number, out);
            }
        } else {
            let raw = self.encode_value(field_info, value, depth, &mut buffer)?;
            if field_info.has_presence || raw != field_info.zero_value() {
                raw.put(field_info.number, out);
            }
        }
        Ok(())
    }

    /// Encodes one value of a field's type, without its tag. The result may borrow `buffer`.
    fn encode_value<'a>(
        &mut self,
        field_info: &FieldInfo,
        value: &'a Value,
        depth: usize,
        buffer: &'a mut Vec<u8>,
    ) -> Result<WireValue<'a>, ValidationError> {
        // The number of values in a payload is limited, to bound the work.
        self.value_counter.add(1)?;
        *buffer = match &field_info.kind {
            Kind::Message(message) => self.encode_message(message, value, depth + 1)?,
            Kind::Bytes => value
                .as_str()
                .and_then(from_base64)
                .ok_or_else(|| expected_error("base64", value))?,
            Kind::Enum(enumeration) => {
                return enum_number(enumeration, value, self.rounded_numbers)
                    .map(|number| WireValue::Varint(i64::from(number).cast_unsigned()));
            }
            kind => {
                return encode_scalar(kind, value, self.rounded_numbers)
                    .ok_or_else(|| expected_error(&format!("a value of type {kind:?}"), value));
            }
        };
        Ok(if field_info.is_group {
            WireValue::Group(buffer)
        } else {
            WireValue::Bytes(buffer)
        })
    }
}

/// Finds the extension of `message` that a JSON key such as `[package.name]` names.
fn find_extension(message: &MessageDescriptor, name: &str) -> Option<FieldInfo> {
    let extension = message
        .parent_pool()
        .get_extension_by_name(name.strip_prefix('[')?.strip_suffix(']')?)?;
    (extension.containing_message() == *message).then(|| FieldInfo::from(&extension))
}

/// Whether JSON's null is a value of this field. For all other fields, null means absent.
fn accepts_null(field_info: &FieldInfo) -> bool {
    match &field_info.kind {
        _ if field_info.is_list => false,
        Kind::Message(message) => well_known_type(message) == Some(WellKnownType::Value),
        Kind::Enum(enumeration) => enumeration.full_name() == "google.protobuf.NullValue",
        _ => false,
    }
}

/// Encodes a `Timestamp`, `Duration` or `FieldMask` from its JSON string.
fn encode_string_form(
    message: &MessageDescriptor,
    value: &Value,
) -> Result<Vec<u8>, ValidationError> {
    // `prost-reflect` slices these strings at byte positions, so they must be ASCII.
    let parsed = value
        .as_str()
        .filter(|text| text.is_ascii() && (message.name() == "FieldMask" || fits_nanoseconds(text)))
        .and_then(|_| DynamicMessage::deserialize(message.clone(), value).ok());
    parsed
        .map(|decoded| decoded.encode_to_vec())
        .ok_or_else(|| {
            let example = match message.name() {
                "Timestamp" => "a time such as \"2030-01-31T12:00:00Z\"",
                "Duration" => "a duration such as \"1.5s\"",
                _ => "paths such as \"user.firstName,photo\"",
            };
            expected_error(example, value)
        })
}

/// Whether a time or duration can be encoded exactly. The library drops the digits after the ninth,
/// and leap seconds.
fn fits_nanoseconds(time: &str) -> bool {
    let fraction = time.split_once('.').unwrap_or_default().1;
    let mut beyond = fraction.bytes().take_while(u8::is_ascii_digit).skip(9);
    // A duration has no clock.
    beyond.all(|digit| digit == b'0') && (time.ends_with('s') || !is_leap_second(time))
}

/// The number for an enum's symbol or number. Only the open enums of proto3 accept a number without
/// a symbol.
fn enum_number(
    enumeration: &EnumDescriptor,
    value: &Value,
    rounded: &RoundedNumbers<'_>,
) -> Result<i32, ValidationError> {
    if value.is_null() && enumeration.full_name() == "google.protobuf.NullValue" {
        return Ok(0);
    }

    let is_open = enumeration.parent_file().syntax() == Syntax::Proto3;
    let by_name = value
        .as_str()
        .and_then(|name| enumeration.get_value_by_name(name))
        .map(|symbol| symbol.number());
    let number = by_name.or_else(|| {
        to_integer(value, rounded)
            .filter(|number| is_open || enumeration.get_value(*number).is_some())
    });
    number.ok_or_else(|| {
        let names: Vec<_> = enumeration
            .values()
            .take(10)
            .map(|symbol| symbol.name().to_owned())
            .collect();
        expected_error(
            &format!(
                "a symbol of {} ({})",
                enumeration.full_name(),
                names.join(", ")
            ),
            value,
        )
    })
}

/// Converts JSON to the wire value of a number, boolean or string. `None` if it does not fit, and
/// for all other kinds.
fn encode_scalar<'a>(
    kind: &Kind,
    value: &'a Value,
    rounded: &RoundedNumbers<'_>,
) -> Option<WireValue<'a>> {
    Some(match kind {
        Kind::Bool => WireValue::Varint(value.as_bool()?.into()),
        Kind::String => WireValue::Bytes(value.as_str()?.as_bytes()),
        Kind::Int32 => {
            WireValue::Varint(i64::from(to_integer::<i32>(value, rounded)?).cast_unsigned())
        }
        Kind::Int64 => WireValue::Varint(to_integer::<i64>(value, rounded)?.cast_unsigned()),
        Kind::Uint32 => WireValue::Varint(to_integer::<u32>(value, rounded)?.into()),
        Kind::Uint64 => WireValue::Varint(to_integer(value, rounded)?),
        Kind::Sint32 => WireValue::Varint(zigzag(to_integer::<i32>(value, rounded)?.into())),
        Kind::Sint64 => WireValue::Varint(zigzag(to_integer(value, rounded)?)),
        Kind::Fixed32 => WireValue::Fixed32(to_integer(value, rounded)?),
        Kind::Fixed64 => WireValue::Fixed64(to_integer(value, rounded)?),
        Kind::Sfixed32 => WireValue::Fixed32(to_integer::<i32>(value, rounded)?.cast_unsigned()),
        Kind::Sfixed64 => WireValue::Fixed64(to_integer::<i64>(value, rounded)?.cast_unsigned()),
        Kind::Double => WireValue::Fixed64(to_float::<f64>(value, rounded)?.to_bits()),
        Kind::Float => WireValue::Fixed32(to_float::<f32>(value, rounded)?.to_bits()),
        Kind::Bytes | Kind::Enum(_) | Kind::Message(_) => return None,
    })
}

/// Converts JSON to an integer. It accepts `5`, `"5"` and `5.0`, but no float that may have lost
/// digits. `rounded` lists the numbers that lost digits when the JSON was parsed.
fn to_integer<T: TryFrom<i128>>(value: &Value, rounded: &RoundedNumbers<'_>) -> Option<T> {
    let (exact, float) = match value {
        Value::Number(number) => (
            number.as_i128(),
            number.as_f64().filter(|_| !rounded.was_rounded(number)),
        ),
        Value::String(text) => match text.parse() {
            Ok(exact) => (Some(exact), None),
            Err(_) => (
                None,
                text.parse()
                    .ok()
                    .filter(|double: &f64| has_same_digits(*double, text)),
            ),
        },
        _ => return None,
    };
    // From 2^53, just above 9e15, a double may be the rounded form of another integer.
    let from_float = float
        .filter(|double| double.fract() == 0.0 && double.abs() < 9e15)
        .map(|double| double as i128);
    exact.or(from_float)?.try_into().ok()
}

fn to_float<T: Float>(value: &Value, rounded: &RoundedNumbers<'_>) -> Option<T> {
    match value.as_str() {
        Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
        Some(text) => parse_nearest_float(text),
        None => rounded.to_nearest_float(value.as_number()?),
    }
}
