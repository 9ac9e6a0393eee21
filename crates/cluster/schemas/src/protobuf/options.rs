//! Prints the options of one declaration, in the order of their numbers. Options without a
//! definition are left out.

use prost_reflect::{DynamicMessage, Kind, MapKey, Value};

use super::literal::{escape, format_float, quote};
use crate::outcomes::InvalidSchema;
use crate::size::check_printed_length;

/// Formats each Protobuf option that is set as `name = value`. A repeated option comes once for
/// each value. Fails if the text grows too long.
pub(super) fn format_options(options: &DynamicMessage) -> Result<Vec<String>, InvalidSchema> {
    let mut formatted = Vec::new();
    let mut bytes = 0;
    for member in set_fields(options) {
        let name = if member.is_extension {
            format!("(.{})", member.name)
        } else {
            member.name.clone()
        };
        for item in field_values(&member) {
            let mut out = format!("{name} = ");
            print_value(&member.kind, &item, &mut out)?;
            // Outside braces, the parser takes infinity only as a number that is too large.
            if matches!(member.kind, Kind::Float | Kind::Double) && out.ends_with("inf") {
                out.truncate(out.len() - "inf".len());
                out.push_str("1e999");
            }
            bytes += out.len();
            check_printed_length(bytes)?;
            formatted.push(out);
        }
    }
    Ok(formatted)
}

struct SetField<'a> {
    number: u32,
    name: String,
    is_extension: bool,
    kind: Kind,
    value: &'a Value,
}

enum FieldValue<'a> {
    One(&'a Value),
    Entry(&'a MapKey, &'a Value),
}

/// The fields and extensions that are set in a message, by number.
fn set_fields(message: &DynamicMessage) -> Vec<SetField<'_>> {
    let fields = message.fields().map(|(field, value)| {
        let kind = field.kind();
        // In Protobuf's text format, a group goes by the name of its type.
        let group = kind.as_message().filter(|_| field.is_group());
        let name = group
            .map_or(field.name(), |group_type| group_type.name())
            .to_owned();
        SetField {
            number: field.number(),
            name,
            is_extension: false,
            kind,
            value,
        }
    });

    let extensions = message.extensions().map(|(field, value)| {
        let name = field.full_name().to_owned();
        SetField {
            number: field.number(),
            name,
            is_extension: true,
            kind: field.kind(),
            value,
        }
    });
    let mut all: Vec<_> = fields.chain(extensions).collect();
    all.sort_by_key(|member| member.number);
    all
}

/// The values of a field: the items of a list, the entries of a map sorted by key, or its single
/// value.
fn field_values<'a>(member: &SetField<'a>) -> Vec<FieldValue<'a>> {
    match member.value {
        Value::List(values) => values.iter().map(FieldValue::One).collect(),
        Value::Map(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|&(key, _)| key);
            entries
                .into_iter()
                .map(|(key, value)| FieldValue::Entry(key, value))
                .collect()
        }
        value => vec![FieldValue::One(value)],
    }
}

/// Appends an option's value in Protobuf's text format. `prost` has decoded it, which bounds the
/// recursion at 100 levels.
fn print_value(kind: &Kind, item: &FieldValue<'_>, out: &mut String) -> Result<(), InvalidSchema> {
    match item {
        FieldValue::Entry(key, value) => {
            out.push_str("{ key: ");
            out.push_str(&format_scalar(kind, &Value::from((*key).clone())));
            out.push_str(" value: ");
            // Field 2 of a map entry is its value.
            let value_kind = kind
                .as_message()
                .and_then(|entry| entry.get_field(2))
                .map(|field| field.kind());
            print_value(
                value_kind.as_ref().unwrap_or(kind),
                &FieldValue::One(value),
                out,
            )?;
            out.push_str(" }");
        }
        FieldValue::One(Value::Message(message)) => {
            out.push('{');
            for member in set_fields(message) {
                let (open, close) = if member.is_extension {
                    ("[", "]")
                } else {
                    ("", "")
                };
                for item in field_values(&member) {
                    out.extend([" ", open, &member.name, close, ": "]);
                    print_value(&member.kind, &item, out)?;
                }
            }
            out.push_str(" }");
        }
        FieldValue::One(value) => out.push_str(&format_scalar(kind, value)),
    }
    check_printed_length(out.len())
}

/// Formats the value of an option as a literal in .proto text.
fn format_scalar(kind: &Kind, value: &Value) -> String {
    match value {
        Value::Bool(inner) => inner.to_string(),
        Value::I32(inner) => inner.to_string(),
        Value::I64(inner) => inner.to_string(),
        Value::U32(inner) => inner.to_string(),
        Value::U64(inner) => inner.to_string(),
        Value::F32(inner) => format_float(*inner),
        Value::F64(inner) => format_float(*inner),
        Value::String(inner) => quote(inner),
        Value::Bytes(inner) => format!("\"{}\"", escape(inner)),
        Value::EnumNumber(number) => kind
            .as_enum()
            .and_then(|enumeration| super::field_info::enum_symbol(enumeration, *number))
            .unwrap_or_else(|| number.to_string()),
        // `print_value` prints these itself, and never passes them here.
        Value::Message(_) | Value::List(_) | Value::Map(_) => "{ }".to_owned(),
    }
}
