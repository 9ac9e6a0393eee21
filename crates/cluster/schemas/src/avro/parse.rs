//! From text to [`TypeSet`], with the rules of Java's parser.
//!
//! A name becomes known where its definition ends. An earlier use is a [`TypeKind::ForwardRef`]
//! until the document ends.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::comments;
use super::defaults;
use super::types::{
    Enum, Field, LogicalType, Name, Record, Type, TypeId, TypeKind, TypeName, Types,
};
use crate::limits::NAMES_BYTES_MAX;
use crate::outcomes::WorkBudget;
use crate::values::{self, describe_value, excerpt};

/// The keys of a type that Avro defines. All others are custom properties.
pub(super) const TYPE_KEYS: [&str; 10] = [
    "type",
    "name",
    "namespace",
    "doc",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
    "aliases",
];
pub(super) const FIELD_KEYS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];
/// Java's longest array.
const FIXED_BYTES_MAX: usize = (1 << 31) - 9;

type Object = Map<String, Value>;

/// Why a type is invalid.
enum TypeError {
    /// The clause names no field yet.
    Plain(String),
    /// The clause begins with the innermost field that it is about.
    InField(String),
}

impl TypeError {
    /// Prefixes the clause with the field that it is about. The innermost field says enough.
    fn in_field(self, record: &str, field: &str) -> TypeError {
        let TypeError::Plain(problem) = self else {
            return self;
        };
        TypeError::InField(format!(
            "field {}.{}: {problem}",
            excerpt(record),
            excerpt(field)
        ))
    }
}

impl<T: AsRef<str>> From<T> for TypeError {
    fn from(problem: T) -> TypeError {
        TypeError::Plain(problem.as_ref().to_owned())
    }
}

impl From<TypeError> for String {
    fn from(error: TypeError) -> String {
        let (TypeError::Plain(problem) | TypeError::InField(problem)) = error;
        problem
    }
}

/// Parses Avro schemas. Each error is a clause in lower case.
#[derive(Default)]
pub(super) struct Parser {
    pub(super) types: Types,
    ids_by_name: HashMap<String, TypeId>,
    names_bytes: usize,
    budget: WorkBudget,
}

impl Parser {
    /// Parses one Avro schema text, and returns its root type. It resolves forward references, and
    /// then checks unions and defaults. Later texts can use its named types.
    pub(super) fn parse_document(&mut self, text: &str) -> Result<TypeId, String> {
        let first_new_type = self.types.len();
        let root = self.parse_type(&values::parse(&comments::blank_comments(text))?, "")?;
        let new_ids = (first_new_type..self.types.len()).map(TypeId);
        let mut targets = HashMap::new();
        for id in new_ids.clone() {
            if let TypeKind::ForwardRef(name) = self.types.kind(id) {
                let undefined_error = || format!("the type {} is not defined", excerpt(name));
                targets.insert(id, *self.ids_by_name.get(name).ok_or_else(undefined_error)?);
            }
        }

        self.types.replace_references(first_new_type, &targets);
        for id in new_ids {
            match self.types.kind(id) {
                TypeKind::Union(branches) => self.check_union(branches)?,
                TypeKind::Record(record) => {
                    for field in &record.fields {
                        defaults::check_default(&self.types, Some(id), field, &mut self.budget)
                            .map_err(|problem| {
                                TypeError::Plain(problem)
                                    .in_field(self.types.get(id).short_name(), &field.name)
                            })?;
                    }
                }
                _ => {}
            }
        }
        Ok(targets.get(&root).copied().unwrap_or(root))
    }

    /// Fails if two branches of a union have the same name.
    fn check_union(&self, branches: &[TypeId]) -> Result<(), String> {
        let mut names = HashSet::new();
        for branch in branches.iter().map(|&id| self.types.get(id)) {
            if !names.insert(branch.full_name()) {
                return Err(format!("a union has {} twice", branch.describe()));
            }
        }
        Ok(())
    }

    /// Parses one type. `namespace` is that of the enclosing named type.
    fn parse_type(&mut self, json: &Value, namespace: &str) -> Result<TypeId, TypeError> {
        match json {
            Value::String(name) => Ok(self.resolve_type_name(name, namespace)?),
            Value::Object(object) => self.parse_object_type(object, namespace),
            Value::Array(branches) if branches.iter().any(Value::is_array) => {
                Err("a union has another union as a branch".into())
            }
            Value::Array(branches) => {
                let ids = branches
                    .iter()
                    .map(|branch| self.parse_type(branch, namespace));
                let union = TypeKind::Union(ids.collect::<Result<_, _>>()?);
                Ok(self.types.push(Type::plain(union)))
            }
            _ => Err(format!(
                "a type is a name, an object or an array, not {}",
                describe_value(json)
            )
            .into()),
        }
    }

    /// Resolves a type's name: to a primitive, to a type that is defined already, or else to a
    /// forward reference.
    fn resolve_type_name(&mut self, name: &str, namespace: &str) -> Result<TypeId, String> {
        if let Some(kind) = TypeKind::primitive_from_name(name) {
            return Ok(self.types.push(Type::plain(kind)));
        }
        let full_name = self.qualify_name(name, namespace)?;
        match self
            .ids_by_name
            .get(&full_name)
            .or_else(|| self.ids_by_name.get(name))
        {
            Some(&id) => Ok(id),
            None => Ok(self
                .types
                .push(Type::plain(TypeKind::ForwardRef(full_name)))),
        }
    }

    /// Prefixes `name` with the namespace unless it has one, and counts it towards the limit on
    /// names.
    fn qualify_name(&mut self, name: &str, namespace: &str) -> Result<String, String> {
        self.names_bytes += name.len() + namespace.len();
        if self.names_bytes > NAMES_BYTES_MAX {
            return Err(format!(
                "its full names have more than {NAMES_BYTES_MAX} bytes"
            ));
        }
        let is_full = namespace.is_empty() || name.contains('.');
        Ok(if is_full {
            name.to_owned()
        } else {
            format!("{namespace}.{name}")
        })
    }

    /// Parses the name or an alias of an Avro type into a full name. `namespace` applies unless the
    /// name has a dot.
    fn parse_name(&mut self, declared_name: &str, namespace: &str) -> Result<Name, String> {
        let full_name = self.qualify_name(declared_name, namespace)?;
        let name = Name(match full_name.rsplit_once('.') {
            // A leading dot means that the name has no namespace.
            Some(("", bare)) => bare.to_owned(),
            _ => full_name,
        });
        check_identifier(name.simple_name()).map(|()| name)
    }

    /// Parses a type that is written as a JSON object, and defines its name if it has one.
    fn parse_object_type(&mut self, object: &Object, namespace: &str) -> Result<TypeId, TypeError> {
        let type_name =
            string_property(object, "type").ok_or("a type needs \"type\" with a string")?;
        let required = |key| {
            object
                .get(key)
                .ok_or_else(|| format!("the {type_name} needs \"{key}\""))
        };
        let is_named = matches!(type_name, "record" | "error" | "enum" | "fixed");
        let named = if is_named {
            Some(Box::new(
                self.parse_type_name(object, type_name, namespace)?,
            ))
        } else {
            None
        };
        let with_type_context = |problem: String| match &named {
            Some(definition) => format!("{type_name} {}: {problem}", excerpt(&definition.name.0)),
            None => problem,
        };
        let kind = match (type_name, &named) {
            ("array", _) => TypeKind::Array(self.parse_type(required("items")?, namespace)?),
            ("map", _) => TypeKind::Map(self.parse_type(required("values")?, namespace)?),
            ("enum", _) => parse_enum(object).map_err(with_type_context)?,
            ("fixed", _) => parse_fixed(object).map_err(with_type_context)?,
            (_, Some(named)) => self.parse_record(object, &named.name)?,
            _ => match TypeKind::primitive_from_name(type_name) {
                Some(kind) => kind,
                None => return Ok(self.resolve_type_name(type_name, namespace)?),
            },
        };

        let mut properties = custom_properties(object, &TYPE_KEYS);
        // An enum's default is part of its definition, and no custom property.
        if type_name == "enum" {
            properties.shift_remove("default");
        }

        // Java cannot copy such a number, so no Java client could read the schema.
        let too_large = properties
            .iter()
            .find(|(_, value)| value.is_u64() && !value.is_i64());
        if kind.is_composite()
            && let Some((key, _)) = too_large
        {
            return Err(with_type_context(format!(
                "the property {} does not fit a long",
                excerpt(key)
            ))
            .into());
        }

        let logical = LogicalType::from_properties(&kind, &properties);
        let id = self.types.push(Type {
            kind,
            named,
            properties,
            logical,
        });
        Ok(if is_named { self.define(id)? } else { id })
    }

    /// Reads the name, the doc and the aliases of a record, an enum or a fixed type. `type_name`
    /// says which of them it is.
    fn parse_type_name(
        &mut self,
        object: &Object,
        type_name: &str,
        namespace: &str,
    ) -> Result<TypeName, String> {
        let declared_name = string_property(object, "name")
            .ok_or_else(|| format!("the {type_name} needs a \"name\""))?;
        let name = self.parse_name(
            declared_name,
            string_property(object, "namespace").unwrap_or(namespace),
        )?;
        name.0.split('.').try_for_each(check_identifier)?;
        if TypeKind::primitive_from_name(&name.0).is_some() {
            return Err(format!(
                "the {type_name} has the name of the primitive type {}",
                name.0
            ));
        }
        let names = parse_aliases(object)?
            .into_iter()
            .map(|alias| self.parse_name(alias, name.namespace()));
        let aliases = distinct(names.collect::<Result<_, _>>()?);
        Ok(TypeName {
            name,
            doc: string_property(object, "doc").map(str::to_owned),
            aliases,
        })
    }

    /// Registers the name of the type `id`, and returns the id of its first definition. A second
    /// definition must equal the first.
    fn define(&mut self, id: TypeId) -> Result<TypeId, String> {
        let name = self.types.get(id).full_name();
        let first = *self.ids_by_name.entry(name.to_owned()).or_insert(id);
        if first == id || has_same_body(&self.types, first, id) {
            return Ok(first);
        }
        Err(format!(
            "the type {} has two different definitions",
            excerpt(name)
        ))
    }

    /// Parses the fields of the record `name`.
    fn parse_record(&mut self, object: &Object, name: &Name) -> Result<TypeKind, TypeError> {
        let is_error = string_property(object, "type") == Some("error");
        let missing_error = |what| format!("the record {} needs {what}", excerpt(&name.0));
        let list = object.get("fields").and_then(Value::as_array);
        let mut fields = Vec::new();
        // Types are numbered in the order of parsing, so those defined inside this record start
        // here.
        let first_nested_type = TypeId(self.types.len());
        for json in list.ok_or_else(|| missing_error("an array \"fields\""))? {
            let named_field = json
                .as_object()
                .and_then(|object| Some((object, string_property(object, "name")?)));
            let (object, field_name) =
                named_field.ok_or_else(|| missing_error("a \"name\" for each field"))?;
            let field = self.parse_field(object, field_name, name.namespace());
            fields.push(field.map_err(|error| error.in_field(name.simple_name(), field_name))?);
        }

        let positions =
            index_by_name(fields.iter().map(|field| &field.name)).map_err(|duplicate| {
                format!(
                    "the record {} has the field {duplicate} twice",
                    excerpt(&name.0)
                )
            })?;
        Ok(TypeKind::Record(Box::new(Record {
            is_error,
            first_nested_type,
            fields,
            positions,
        })))
    }

    /// Parses one field of an Avro record, and checks that its default fits its type. `namespace`
    /// is the record's.
    fn parse_field(
        &mut self,
        object: &Object,
        name: &str,
        namespace: &str,
    ) -> Result<Field, TypeError> {
        check_identifier(name)?;
        let id = self.parse_type(object.get("type").ok_or("it needs a \"type\"")?, namespace)?;
        let order = object
            .get("order")
            .map(|order| order.as_str().unwrap_or("").to_ascii_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            _ => return Err("\"order\" must be ascending, descending or ignore".into()),
        };

        let field = Field {
            name: name.to_owned(),
            type_id: id,
            doc: string_property(object, "doc").map(str::to_owned),
            default: object
                .get("default")
                .map(|default| defaults::parse_default(self.types.kind(id), default)),
            order,
            aliases: distinct(parse_aliases(object)?)
                .into_iter()
                .map(str::to_owned)
                .collect(),
            properties: custom_properties(object, &FIELD_KEYS),
        };
        // `None`: the enclosing record is still being parsed, and has no id yet.
        defaults::check_default(&self.types, None, &field, &mut self.budget)?;
        Ok(field)
    }
}

/// Parses the symbols and the default of an enum.
fn parse_enum(object: &Object) -> Result<TypeKind, String> {
    let list = object.get("symbols").and_then(Value::as_array);
    let mut symbols = Vec::new();
    for json in list.ok_or("it needs an array \"symbols\"")? {
        let symbol = json.as_str().ok_or("each symbol must be a string")?;
        check_identifier(symbol)?;
        symbols.push(symbol.to_owned());
    }

    let positions = index_by_name(symbols.iter())
        .map_err(|duplicate| format!("it has the symbol {duplicate} twice"))?;
    let default = string_property(object, "default");
    if let Some(unknown) = default.filter(|symbol| !positions.contains_key(*symbol)) {
        return Err(format!(
            "the default {} is none of its symbols",
            excerpt(unknown)
        ));
    }
    Ok(TypeKind::Enum(Box::new(Enum {
        symbols,
        positions,
        default: default.map(str::to_owned),
    })))
}

fn parse_fixed(object: &Object) -> Result<TypeKind, String> {
    let size = object
        .get("size")
        .and_then(Value::as_u64)
        .and_then(|size| usize::try_from(size).ok());
    let size = size.filter(|size| *size <= FIXED_BYTES_MAX);
    size.map(TypeKind::Fixed)
        .ok_or_else(|| format!("it needs a \"size\" from 0 to {FIXED_BYTES_MAX}"))
}

/// Whether two definitions of one Avro type are equal as Java compares them, which leaves out docs
/// and aliases. Nested named types must be the very same type.
fn has_same_body(types: &Types, one: TypeId, other: TypeId) -> bool {
    let is_same_type = |a: TypeId, b: TypeId| {
        a == b || (types.get(a).named.is_none() && has_same_body(types, a, b))
    };
    let is_same_field = |a: &Field, b: &Field| {
        (&a.name, &a.default, a.order, &a.properties)
            == (&b.name, &b.default, b.order, &b.properties)
            && is_same_type(a.type_id, b.type_id)
    };
    let one = types.get(one);
    let other = types.get(other);
    one.properties == other.properties
        && match (&one.kind, &other.kind) {
            (TypeKind::Array(a), TypeKind::Array(b)) | (TypeKind::Map(a), TypeKind::Map(b)) => {
                is_same_type(*a, *b)
            }
            (TypeKind::Union(a), TypeKind::Union(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same_type(*a, *b))
            }
            (TypeKind::Record(a), TypeKind::Record(b)) => {
                a.fields.len() == b.fields.len()
                    && a.fields
                        .iter()
                        .zip(&b.fields)
                        .all(|(a, b)| is_same_field(a, b))
            }
            (TypeKind::Enum(a), TypeKind::Enum(b)) => a.symbols == b.symbols,
            (TypeKind::Fixed(a), TypeKind::Fixed(b)) => a == b,
            (TypeKind::ForwardRef(_), _) | (_, TypeKind::ForwardRef(_)) => false,
            (a, b) => a.type_name() == b.type_name(),
        }
}

/// Fails unless `word` is a valid Avro name. Like Java, it allows the letters of all scripts in
/// Unicode's basic plane.
fn check_identifier(word: &str) -> Result<(), String> {
    let is_allowed = |c: char| c == '_' || (c.is_alphanumeric() && c.len_utf16() == 1);
    if word.starts_with(|first: char| !first.is_numeric()) && word.chars().all(is_allowed) {
        return Ok(());
    }
    let rule = "a name has only letters, digits and _, and starts with no digit";
    Err(format!("\"{}\" is no valid name: {rule}", excerpt(word)))
}

fn string_property<'a>(object: &'a Object, key: &str) -> Option<&'a str> {
    object.get(key)?.as_str()
}

fn parse_aliases(object: &Object) -> Result<Vec<&str>, String> {
    let Some(json) = object.get("aliases") else {
        return Ok(Vec::new());
    };
    let list = json
        .as_array()
        .and_then(|aliases| aliases.iter().map(Value::as_str).collect());
    list.ok_or_else(|| "\"aliases\" must be an array of strings".to_owned())
}

/// The entries of `object` whose keys are not `reserved`, which are its custom properties.
fn custom_properties(object: &Object, reserved: &[&str]) -> Object {
    let custom = object
        .iter()
        .filter(|(key, _)| !reserved.contains(&key.as_str()));
    custom
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn distinct<T: Clone + Eq + std::hash::Hash>(mut list: Vec<T>) -> Vec<T> {
    let mut seen = HashSet::new();
    list.retain(|item| seen.insert(item.clone()));
    list
}

/// Maps each name to its index. The error is a name that occurs twice.
fn index_by_name<'a>(
    names: impl Iterator<Item = &'a String>,
) -> Result<HashMap<String, usize>, String> {
    let mut positions = HashMap::new();
    for (position, name) in names.enumerate() {
        if positions.insert(name.clone(), position).is_some() {
            return Err(excerpt(name));
        }
    }
    Ok(positions)
}
