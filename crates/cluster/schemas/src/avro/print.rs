//! A schema as Java prints it: each type is defined at its first use, and imported types only have their names.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::parse::{FIELD_KEYS, TYPE_KEYS};
use super::types::{Field, Id, Kind, Name, Types};
use crate::limits::DEPTH_MAX;
use crate::values::{is_within, too_deep};

/// Prints the type `root` as JSON. The types before position `first_own` are imported, so only their names appear.
pub(super) fn print(types: &Types, root: Id, first_own: usize) -> Result<Value, String> {
    let printed = Printer { types, first_own, defined: HashSet::new() }.schema(root, "", 0)?;
    if is_within(&printed, DEPTH_MAX) { Ok(printed) } else { Err(too_deep()) }
}

struct Printer<'a> {
    types: &'a Types,
    first_own: usize,
    defined: HashSet<Id>,
}

impl Printer<'_> {
    /// Prints one type inside the namespace `space`. A named type is defined at its first use, and only named afterwards.
    fn schema(&mut self, id: Id, space: &str, depth: usize) -> Result<Value, String> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }

        let ty = self.types.get(id);
        let mut out = Map::new();
        let mut put = |key: &str, value: Value| _ = out.insert(key.to_owned(), value);
        let is_error = matches!(&ty.kind, Kind::Record(record) if record.is_error);
        put("type", if is_error { "error" } else { ty.kind.word() }.into());

        let own_space = ty.named.as_ref().map_or(space, |named| named.name.space());
        if let Some(named) = &ty.named {
            if id.0 < self.first_own || !self.defined.insert(id) {
                return Ok(relative(&named.name, space).into());
            }
            put("name", named.name.short().into());
            if own_space != space {
                put("namespace", own_space.into());
            }
            named.doc.iter().for_each(|doc| put("doc", doc.as_str().into()));
        }

        match &ty.kind {
            Kind::Union(branches) => {
                return branches.iter().map(|&it| self.schema(it, space, depth + 1)).collect();
            }
            Kind::Array(items) => put("items", self.schema(*items, space, depth + 1)?),
            Kind::Map(values) => put("values", self.schema(*values, space, depth + 1)?),
            Kind::Record(record) => {
                let fields = record.fields.iter().map(|it| self.field(it, own_space, depth + 3));
                put("fields", fields.collect::<Result<_, _>>()?);
            }
            Kind::Enum(it) => {
                put("symbols", it.symbols.as_slice().into());
                it.default.iter().for_each(|symbol| put("default", symbol.as_str().into()));
            }
            Kind::Fixed(size) => put("size", (*size).into()),
            _ if ty.properties.is_empty() => return Ok(ty.kind.word().into()),
            _ => {}
        }

        ty.properties.iter().for_each(|(key, value)| put(key, value.clone()));
        if let Some(named) = ty.named.as_ref().filter(|named| !named.aliases.is_empty()) {
            // Java drops the dot of an alias without a namespace, which then parses to another name.
            let alias = |it: &Name| match it.space() {
                "" if !own_space.is_empty() => format!(".{}", it.0),
                _ => relative(it, own_space).to_owned(),
            };
            put("aliases", named.aliases.iter().map(alias).collect());
        }
        Ok(Value::Object(out))
    }

    fn field(&mut self, field: &Field, space: &str, depth: usize) -> Result<Value, String> {
        let known = [
            ("name", Some(field.name.as_str().into())),
            ("type", Some(self.schema(field.id, space, depth)?)),
            ("doc", field.doc.as_deref().map(Value::from)),
            ("default", field.default.clone()),
            ("order", field.order.map(Value::from)),
            ("aliases", (!field.aliases.is_empty()).then(|| field.aliases.as_slice().into())),
        ];
        let known = known.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
        Ok(Value::Object(known.chain(field.properties.clone()).collect()))
    }
}

/// How to write `name` inside the namespace `space`: short if that is unambiguous, and in full otherwise.
fn relative<'a>(name: &'a Name, space: &str) -> &'a str {
    let is_keyword = Kind::primitive(name.short()).is_some()
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&name.short());
    if name.space() == space && !is_keyword { name.short() } else { &name.0 }
}

/// Sorts the properties, the aliases and the keys within defaults of a printed schema.
pub(super) fn normalize(schema: &mut Value) {
    match schema {
        Value::Array(branches) => branches.iter_mut().for_each(normalize),
        _ => normalize_object(schema, &TYPE_KEYS),
    }
}

/// Sorts the keys of a type or a field: the `reserved` ones first in their order, and then the others by name.
fn normalize_object(json: &mut Value, reserved: &[&str]) {
    let Value::Object(object) = json else { return };
    let rank = |key: &str| reserved.iter().position(|it| *it == key).unwrap_or(reserved.len());
    let mut entries = Vec::from_iter(std::mem::take(object));
    entries.sort_by(|a, b| (rank(&a.0), &a.0).cmp(&(rank(&b.0), &b.0)));
    for (key, value) in &mut entries {
        match (key.as_str(), value) {
            (key, value) if !reserved.contains(&key) => value.sort_all_objects(),
            ("type" | "items" | "values", value) => normalize(value),
            ("fields", Value::Array(fields)) => {
                fields.iter_mut().for_each(|it| normalize_object(it, &FIELD_KEYS));
            }
            ("aliases", Value::Array(names)) => names.sort_by(|a, b| a.as_str().cmp(&b.as_str())),
            (_, value) => value.sort_all_objects(),
        }
    }
    object.extend(entries);
}
