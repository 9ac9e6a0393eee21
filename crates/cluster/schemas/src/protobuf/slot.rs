//! What reading and writing a payload need to know about a field or an extension.

use prost_reflect::{
    EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
};

use super::wire::Raw;
use crate::limits::{VALUES_MAX, values_max};
use crate::outcomes::Misfit;

pub(super) struct FieldInfo {
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) is_list: bool,
    pub(super) is_packed: bool,
    pub(super) is_group: bool,
    pub(super) has_presence: bool,
    /// The key and the value of a map.
    pub(super) entry: Option<(FieldDescriptor, FieldDescriptor)>,
}

macro_rules! slot_from {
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
                    entry: entry.and_then(|it| it.get_field(1).zip(it.get_field(2))),
                    kind,
                }
            }
        }
    };
}

slot_from!(FieldDescriptor);
slot_from!(ExtensionDescriptor);

impl FieldInfo {
    /// The value that an absent field stands for. It also gives the wire type.
    pub(super) fn zero(&self) -> Raw<'static> {
        match &self.kind {
            Kind::Message(_) if self.is_group => Raw::Group(&[]),
            Kind::Message(_) | Kind::String | Kind::Bytes => Raw::Bytes(&[]),
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => Raw::Fixed64(0),
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => Raw::Fixed32(0),
            _ => Raw::Varint(0),
        }
    }
}

/// The fields in the order of the text.
pub(super) fn declared(message: &MessageDescriptor) -> impl Iterator<Item = FieldDescriptor> {
    message.descriptor_proto().field.iter().filter_map(|it| message.get_field_by_name(it.name()))
}

/// The oneof that a field is declared in. The one that the compiler makes for an `optional` field does not count.
pub(super) fn real_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    if field.field_descriptor_proto().proto3_optional() { None } else { field.containing_oneof() }
}

/// The name of an enum's value. Of several aliases, it returns the first in the text, where the library would pick any.
pub(super) fn symbol(enumeration: &EnumDescriptor, number: i32) -> Option<String> {
    if has_aliases(enumeration) {
        let values = &enumeration.enum_descriptor_proto().value;
        return values.iter().find(|it| it.number() == number).map(|it| it.name().to_owned());
    }
    enumeration.get_value(number).map(|it| it.name().to_owned())
}

pub(super) fn has_aliases(enumeration: &EnumDescriptor) -> bool {
    enumeration.enum_descriptor_proto().options.as_ref().is_some_and(|it| it.allow_alias())
}

/// Puts a field's name or an `[index]` in front of a mistake's path.
pub(super) fn within(step: &str, mut misfit: Misfit) -> Misfit {
    let dot = if misfit.path.is_empty() || misfit.path.starts_with('[') { "" } else { "." };
    misfit.path = format!("{step}{dot}{}", misfit.path);
    misfit
}

/// Counts the values of one payload against their limit.
pub(super) struct Count {
    values: usize,
    max: usize,
}

impl Default for Count {
    fn default() -> Count {
        Count { values: 0, max: VALUES_MAX }
    }
}

impl Count {
    pub(super) fn for_payload(payload: &[u8]) -> Count {
        Count { values: 0, max: values_max(payload.len()) }
    }

    pub(super) fn add(&mut self, values: usize) -> Result<(), Misfit> {
        self.values += values;
        if self.values > self.max {
            return Err(Misfit::at(
                "",
                format_args!("it decodes to more than {} values", self.max),
            ));
        }
        Ok(())
    }
}
