//! Prints the options of one declaration, in the order of their numbers. Options without a definition are left out.

use prost_reflect::{DynamicMessage, Kind, MapKey, Value};

use super::literal::{escape, float, quote};
use crate::outcomes::Invalid;
use crate::size::check_length;

/// Each option as `name = value`. A repeated option comes once for each value.
pub(super) fn list(options: &DynamicMessage) -> Result<Vec<String>, Invalid> {
    let mut all = Vec::new();
    let mut bytes = 0;
    for member in members(options) {
        let name =
            if member.is_extension { format!("(.{})", member.name) } else { member.name.clone() };
        for item in items(&member) {
            let mut out = format!("{name} = ");
            print(&member.kind, &item, &mut out)?;
            // Outside braces, the parser takes infinity only as a number that is too large.
            if matches!(member.kind, Kind::Float | Kind::Double) && out.ends_with("inf") {
                out.truncate(out.len() - "inf".len());
                out.push_str("1e999");
            }
            bytes += out.len();
            check_length(bytes)?;
            all.push(out);
        }
    }
    Ok(all)
}

struct Member<'a> {
    number: u32,
    name: String,
    is_extension: bool,
    kind: Kind,
    value: &'a Value,
}

enum Item<'a> {
    One(&'a Value),
    Entry(&'a MapKey, &'a Value),
}

/// The fields and extensions that are set in a message, by number.
fn members(message: &DynamicMessage) -> Vec<Member<'_>> {
    let fields = message.fields().map(|(field, value)| {
        let kind = field.kind();
        let group = kind.as_message().filter(|_| field.is_group());
        let name = group.map_or(field.name(), |it| it.name()).to_owned();
        Member { number: field.number(), name, is_extension: false, kind, value }
    });

    let extensions = message.extensions().map(|(field, value)| {
        let name = field.full_name().to_owned();
        Member { number: field.number(), name, is_extension: true, kind: field.kind(), value }
    });
    let mut all: Vec<_> = fields.chain(extensions).collect();
    all.sort_by_key(|it| it.number);
    all
}

fn items<'a>(member: &Member<'a>) -> Vec<Item<'a>> {
    match member.value {
        Value::List(values) => values.iter().map(Item::One).collect(),
        Value::Map(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|it| it.0);
            entries.into_iter().map(|(key, value)| Item::Entry(key, value)).collect()
        }
        value => vec![Item::One(value)],
    }
}

/// Appends an option's value in Protobuf's text format. `prost` has decoded it, which bounds the recursion at 100 levels.
fn print(kind: &Kind, item: &Item<'_>, out: &mut String) -> Result<(), Invalid> {
    match item {
        Item::Entry(key, value) => {
            out.push_str("{ key: ");
            out.push_str(&scalar(kind, &Value::from((*key).clone())));
            out.push_str(" value: ");
            let value_kind = kind.as_message().and_then(|it| it.get_field(2)).map(|it| it.kind());
            print(value_kind.as_ref().unwrap_or(kind), &Item::One(value), out)?;
            out.push_str(" }");
        }
        Item::One(Value::Message(message)) => {
            out.push('{');
            for member in members(message) {
                let (open, close) = if member.is_extension { ("[", "]") } else { ("", "") };
                for item in items(&member) {
                    out.extend([" ", open, &member.name, close, ": "]);
                    print(&member.kind, &item, out)?;
                }
            }
            out.push_str(" }");
        }
        Item::One(value) => out.push_str(&scalar(kind, value)),
    }
    check_length(out.len())
}

/// Formats the value of an option as a literal in .proto text.
fn scalar(kind: &Kind, value: &Value) -> String {
    match value {
        Value::Bool(it) => it.to_string(),
        Value::I32(it) => it.to_string(),
        Value::I64(it) => it.to_string(),
        Value::U32(it) => it.to_string(),
        Value::U64(it) => it.to_string(),
        Value::F32(it) => float(*it),
        Value::F64(it) => float(*it),
        Value::String(it) => quote(it),
        Value::Bytes(it) => format!("\"{}\"", escape(it)),
        Value::EnumNumber(number) => kind
            .as_enum()
            .and_then(|it| super::slot::symbol(it, *number))
            .unwrap_or_else(|| number.to_string()),
        Value::Message(_) | Value::List(_) | Value::Map(_) => "{ }".to_owned(),
    }
}
