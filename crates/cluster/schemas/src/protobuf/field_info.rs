//! What reading and writing a payload need to know about a field or an extension.

use prost_reflect::{
    EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
};

use super::wire::WireValue;
use crate::limits::{VALUES_MAX, values_max};
use crate::outcomes::ValidationError;

pub(super) struct FieldInfo {
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) is_list: bool,
    pub(super) is_packed: bool,
    pub(super) is_group: bool,
    pub(super) has_presence: bool,
    /// The key and the value of a map.
    pub(super) map_entry: Option<(FieldDescriptor, FieldDescriptor)>,
}

macro_rules! impl_from_descriptor {
    ($descriptor:ty) => {
        impl From<&$descriptor> for FieldInfo {
            fn from(field: &$descriptor) -> FieldInfo {
                let kind = field.kind();
                let entry = kind.as_message().filter(|_| field.is_map());
                FieldInfo {
                    number: field.number(),
                    is_list: field.is_list(),
                    is_packed: field.is_packed(),
                    is_group: field.is_group(),
                    has_presence: field.supports_presence(),
                    map_entry: entry.and_then(|entry| entry.get_field(1).zip(entry.get_field(2))),
                    kind,
                }
            }
        }
    };
}

impl_from_descriptor!(FieldDescriptor);
impl_from_descriptor!(ExtensionDescriptor);

impl FieldInfo {
    /// The value that an absent field stands for. It also gives the wire type.
    pub(super) fn zero_value(&self) -> WireValue<'static> {
        match &self.kind {
            Kind::Message(_) if self.is_group => WireValue::Group(&[]),
            Kind::Message(_) | Kind::String | Kind::Bytes => WireValue::Bytes(&[]),
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => WireValue::Fixed64(0),
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => WireValue::Fixed32(0),
            _ => WireValue::Varint(0),
        }
    }
}

/// The fields in the order of the text.
pub(super) fn declared_fields(
    message: &MessageDescriptor,
) -> impl Iterator<Item = FieldDescriptor> {
    message
        .descriptor_proto()
        .field
        .iter()
        .filter_map(|field| message.get_field_by_name(field.name()))
}

/// The oneof that a field is declared in. The one that the compiler makes for an `optional` field
/// does not count.
pub(super) fn real_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    if field.field_descriptor_proto().proto3_optional() {
        None
    } else {
        field.containing_oneof()
    }
}

/// The name of an enum's value. Of several aliases, it returns the first in the text, where the
/// library would pick any.
pub(super) fn enum_symbol(enumeration: &EnumDescriptor, number: i32) -> Option<String> {
    if has_aliases(enumeration) {
        let values = &enumeration.enum_descriptor_proto().value;
        return values
            .iter()
            .find(|value| value.number() == number)
            .map(|value| value.name().to_owned());
    }
    enumeration
        .get_value(number)
        .map(|value| value.name().to_owned())
}

pub(super) fn has_aliases(enumeration: &EnumDescriptor) -> bool {
    enumeration
        .enum_descriptor_proto()
        .options
        .as_ref()
        .is_some_and(|options| options.allow_alias())
}

/// Puts a field's name or an `[index]` in front of an error's path.
pub(super) fn prefix_path(segment: &str, mut error: ValidationError) -> ValidationError {
    let dot = if error.path.is_empty() || error.path.starts_with('[') {
        ""
    } else {
        "."
    };
    error.path = format!("{segment}{dot}{}", error.path);
    error
}

/// Counts the values of one payload against their limit.
pub(super) struct ValueCounter {
    values: usize,
    max: usize,
}

impl Default for ValueCounter {
    fn default() -> ValueCounter {
        ValueCounter {
            values: 0,
            max: VALUES_MAX,
        }
    }
}

impl ValueCounter {
    pub(super) fn for_payload(payload: &[u8]) -> ValueCounter {
        ValueCounter {
            values: 0,
            max: values_max(payload.len()),
        }
    }

    /// Counts `values` more values of the payload, and fails above the limit.
    pub(super) fn add(&mut self, values: usize) -> Result<(), ValidationError> {
        self.values += values;
        if self.values > self.max {
            return Err(ValidationError::at_path(
                "",
                format_args!("it decodes to more than {} values", self.max),
            ));
        }
        Ok(())
    }
}
