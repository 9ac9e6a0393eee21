//! A schema as Java prints it: each type is defined at its first use, and imported types only have
//! their names.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::parse::{FIELD_KEYS, TYPE_KEYS};
use super::types::{Field, Name, TypeId, TypeKind, Types};
use crate::limits::DEPTH_MAX;
use crate::values::{is_within_depth, too_deep_message};

/// Prints the type `root` as JSON. The types before position `first_local_type` are imported, so
/// only their names appear.
pub(super) fn print(types: &Types, root: TypeId, first_local_type: usize) -> Result<Value, String> {
    let printed = Printer {
        types,
        first_local_type,
        defined: HashSet::new(),
    }
    .print_type(root, "", 0)?;
    if is_within_depth(&printed, DEPTH_MAX) {
        Ok(printed)
    } else {
        Err(too_deep_message())
    }
}

struct Printer<'a> {
    types: &'a Types,
    first_local_type: usize,
    defined: HashSet<TypeId>,
}

impl Printer<'_> {
    /// Prints one Avro type as JSON, inside the enclosing `namespace`. A named type is defined at
    /// its first use, and only named afterwards. An imported type is only named.
    fn print_type(&mut self, id: TypeId, namespace: &str, depth: usize) -> Result<Value, String> {
        if depth > DEPTH_MAX {
            return Err(too_deep_message());
        }

        let ty = self.types.get(id);
        let mut out = Map::new();
        let mut put = |key: &str, value: Value| _ = out.insert(key.to_owned(), value);
        let is_error = matches!(&ty.kind, TypeKind::Record(record) if record.is_error);
        put(
            "type",
            if is_error {
                "error"
            } else {
                ty.kind.type_name()
            }
            .into(),
        );

        let type_namespace = ty
            .named
            .as_ref()
            .map_or(namespace, |named| named.name.namespace());
        if let Some(named) = &ty.named {
            if id.0 < self.first_local_type || !self.defined.insert(id) {
                return Ok(relative_name(&named.name, namespace).into());
            }
            put("name", named.name.simple_name().into());
            if type_namespace != namespace {
                put("namespace", type_namespace.into());
            }
            named
                .doc
                .iter()
                .for_each(|doc| put("doc", doc.as_str().into()));
        }

        match &ty.kind {
            TypeKind::Union(branches) => {
                return branches
                    .iter()
                    .map(|&branch| self.print_type(branch, namespace, depth + 1))
                    .collect();
            }
            TypeKind::Array(items) => put("items", self.print_type(*items, namespace, depth + 1)?),
            TypeKind::Map(values) => put("values", self.print_type(*values, namespace, depth + 1)?),
            TypeKind::Record(record) => {
                let fields = record
                    .fields
                    .iter()
                    .map(|field| self.print_field(field, type_namespace, depth + 3));
                put("fields", fields.collect::<Result<_, _>>()?);
            }
            TypeKind::Enum(definition) => {
                put("symbols", definition.symbols.as_slice().into());
                definition
                    .default
                    .iter()
                    .for_each(|symbol| put("default", symbol.as_str().into()));
            }
            TypeKind::Fixed(size) => put("size", (*size).into()),
            _ if ty.properties.is_empty() => return Ok(ty.kind.type_name().into()),
            _ => {}
        }

        ty.properties
            .iter()
            .for_each(|(key, value)| put(key, value.clone()));
        if let Some(named) = ty.named.as_ref().filter(|named| !named.aliases.is_empty()) {
            // Java drops the dot of an alias without a namespace, which then parses to another
            // name.
            let alias = |name: &Name| match name.namespace() {
                "" if !type_namespace.is_empty() => format!(".{}", name.0),
                _ => relative_name(name, type_namespace).to_owned(),
            };
            put("aliases", named.aliases.iter().map(alias).collect());
        }
        Ok(Value::Object(out))
    }

    /// Prints a record's field as JSON: Avro's own attributes in Java's order, and then the custom
    /// properties.
    fn print_field(
        &mut self,
        field: &Field,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, String> {
        let attributes = [
            ("name", Some(field.name.as_str().into())),
            (
                "type",
                Some(self.print_type(field.type_id, namespace, depth)?),
            ),
            ("doc", field.doc.as_deref().map(Value::from)),
            ("default", field.default.clone()),
            ("order", field.order.map(Value::from)),
            (
                "aliases",
                (!field.aliases.is_empty()).then(|| field.aliases.as_slice().into()),
            ),
        ];
        let attributes = attributes
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        Ok(Value::Object(
            attributes.chain(field.properties.clone()).collect(),
        ))
    }
}

/// How to write `name` inside `namespace`: short if that is unambiguous, and in full otherwise.
fn relative_name<'a>(name: &'a Name, namespace: &str) -> &'a str {
    let is_keyword = TypeKind::primitive_from_name(name.simple_name()).is_some()
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&name.simple_name());
    if name.namespace() == namespace && !is_keyword {
        name.simple_name()
    } else {
        &name.0
    }
}

/// Sorts the properties, the aliases and the keys within defaults of a printed schema.
pub(super) fn normalize(schema: &mut Value) {
    match schema {
        Value::Array(branches) => branches.iter_mut().for_each(normalize),
        _ => normalize_object(schema, &TYPE_KEYS),
    }
}

/// Normalizes a printed Avro type or field, recursively. The `reserved` keys come first in their
/// order, and then the custom properties by name.
fn normalize_object(json: &mut Value, reserved: &[&str]) {
    let Value::Object(object) = json else { return };
    let rank = |key: &str| {
        reserved
            .iter()
            .position(|other| *other == key)
            .unwrap_or(reserved.len())
    };
    let mut entries = Vec::from_iter(std::mem::take(object));
    entries.sort_by(|a, b| (rank(&a.0), &a.0).cmp(&(rank(&b.0), &b.0)));
    for (key, value) in &mut entries {
        match (key.as_str(), value) {
            (key, value) if !reserved.contains(&key) => value.sort_all_objects(),
            ("type" | "items" | "values", value) => normalize(value),
            ("fields", Value::Array(fields)) => {
                fields
                    .iter_mut()
                    .for_each(|field| normalize_object(field, &FIELD_KEYS));
            }
            ("aliases", Value::Array(names)) => names.sort_by(|a, b| a.as_str().cmp(&b.as_str())),
            (_, value) => value.sort_all_objects(),
        }
    }
    object.extend(entries);
}
