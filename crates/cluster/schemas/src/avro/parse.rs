//! From text to [`Types`], with the rules of Java's parser.
//!
//! A name becomes known where its definition ends. An earlier use is a [`Kind::Forward`] until the document ends.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::comments;
use super::defaults;
use super::types::{Enum, Field, Id, Kind, Logical, Name, Record, Type, TypeName, Types};
use crate::limits::NAMES_BYTES_MAX;
use crate::outcomes::Budget;
use crate::values::{self, short, shown};

/// The keys that are no properties.
pub(super) const TYPE_KEYS: [&str; 10] =
    ["type", "name", "namespace", "doc", "fields", "symbols", "items", "values", "size", "aliases"];
pub(super) const FIELD_KEYS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];
/// Java's longest array.
const FIXED_BYTES_MAX: usize = (1 << 31) - 9;

type Object = Map<String, Value>;

/// Parses Avro schemas. Each error is a clause in lower case.
#[derive(Default)]
pub(super) struct Parser {
    pub(super) types: Types,
    known: HashMap<String, Id>,
    names_bytes: usize,
    budget: Budget,
}

impl Parser {
    /// Parses one text. Later texts can use its named types.
    pub(super) fn document(&mut self, text: &str) -> Result<Id, String> {
        let first = self.types.len();
        let root = self.schema(&values::parse(&comments::blanked(text))?, "")?;
        let new_ids = (first..self.types.len()).map(Id);
        let mut targets = HashMap::new();
        for id in new_ids.clone() {
            if let Kind::Forward(name) = self.types.kind(id) {
                let unknown = || format!("the type {} is not defined", short(name));
                targets.insert(id, *self.known.get(name).ok_or_else(unknown)?);
            }
        }

        self.types.redirect(first, &targets);
        for id in new_ids {
            match self.types.kind(id) {
                Kind::Union(branches) => self.check_union(branches)?,
                Kind::Record(record) => {
                    for field in &record.fields {
                        defaults::check(&self.types, Some(id), field, &mut self.budget).map_err(
                            |it| in_field(self.types.get(id).short_name(), &field.name, &it),
                        )?;
                    }
                }
                _ => {}
            }
        }
        Ok(targets.get(&root).copied().unwrap_or(root))
    }

    /// Fails if two branches of a union have the same name.
    fn check_union(&self, branches: &[Id]) -> Result<(), String> {
        let mut names = HashSet::new();
        for branch in branches.iter().map(|&it| self.types.get(it)) {
            if !names.insert(branch.full_name()) {
                return Err(format!("a union has {} twice", branch.described()));
            }
        }
        Ok(())
    }

    /// Parses one type. `namespace` is that of the enclosing named type.
    fn schema(&mut self, json: &Value, namespace: &str) -> Result<Id, String> {
        match json {
            Value::String(name) => self.find(name, namespace),
            Value::Object(object) => self.object(object, namespace),
            Value::Array(branches) if branches.iter().any(Value::is_array) => {
                Err("a union has another union as a branch".to_owned())
            }
            Value::Array(branches) => {
                let ids = branches.iter().map(|it| self.schema(it, namespace));
                let union = Kind::Union(ids.collect::<Result<_, _>>()?);
                Ok(self.types.push(Type::plain(union)))
            }
            _ => Err(format!("a type is a name, an object or an array, not {}", shown(json))),
        }
    }

    /// Resolves a type's name: to a primitive, to a type that is defined already, or else to a forward reference.
    fn find(&mut self, word: &str, namespace: &str) -> Result<Id, String> {
        if let Some(kind) = Kind::primitive(word) {
            return Ok(self.types.push(Type::plain(kind)));
        }
        let full = self.qualified(word, namespace)?;
        match self.known.get(&full).or_else(|| self.known.get(word)) {
            Some(&id) => Ok(id),
            None => Ok(self.types.push(Type::plain(Kind::Forward(full)))),
        }
    }

    /// Prefixes `word` with the namespace unless it has one, and counts it towards the limit on names.
    fn qualified(&mut self, word: &str, namespace: &str) -> Result<String, String> {
        self.names_bytes += word.len() + namespace.len();
        if self.names_bytes > NAMES_BYTES_MAX {
            return Err(format!("its full names have more than {NAMES_BYTES_MAX} bytes"));
        }
        let is_full = namespace.is_empty() || word.contains('.');
        Ok(if is_full { word.to_owned() } else { format!("{namespace}.{word}") })
    }

    fn name(&mut self, word: &str, namespace: &str) -> Result<Name, String> {
        let full = self.qualified(word, namespace)?;
        let name = Name(match full.rsplit_once('.') {
            Some(("", bare)) => bare.to_owned(),
            _ => full,
        });
        check_word(name.short()).map(|()| name)
    }

    /// Parses a type that is written as a JSON object, and defines its name if it has one.
    fn object(&mut self, object: &Object, namespace: &str) -> Result<Id, String> {
        let word = text(object, "type").ok_or("a type needs \"type\" with a string")?;
        let part = |key| object.get(key).ok_or_else(|| format!("the {word} needs \"{key}\""));
        let is_named = matches!(word, "record" | "error" | "enum" | "fixed");
        let named =
            if is_named { Some(Box::new(self.named(object, word, namespace)?)) } else { None };
        let in_type = |problem: String| match &named {
            Some(it) => format!("{word} {}: {problem}", short(&it.name.0)),
            None => problem,
        };
        let kind = match (word, &named) {
            ("array", _) => Kind::Array(self.schema(part("items")?, namespace)?),
            ("map", _) => Kind::Map(self.schema(part("values")?, namespace)?),
            ("enum", _) => symbols(object).map_err(in_type)?,
            ("fixed", _) => size(object).map_err(in_type)?,
            (_, Some(named)) => self.record(object, &named.name, word == "error")?,
            _ => match Kind::primitive(word) {
                Some(kind) => kind,
                None => return self.find(word, namespace),
            },
        };

        let mut properties = others(object, &TYPE_KEYS);
        if word == "enum" {
            properties.shift_remove("default");
        }

        // Java cannot copy such a number, so no Java client could read the schema.
        let too_large = properties.iter().find(|it| it.1.is_u64() && !it.1.is_i64());
        if kind.has_parts()
            && let Some((key, _)) = too_large
        {
            return Err(in_type(format!("the property {} does not fit a long", short(key))));
        }

        let logical = Logical::of(&kind, &properties);
        let id = self.types.push(Type { kind, named, properties, logical });
        if is_named { self.define(id) } else { Ok(id) }
    }

    /// Reads the name, the doc and the aliases of a record, an enum or a fixed type. `word` says which of them it is.
    fn named(&mut self, object: &Object, word: &str, namespace: &str) -> Result<TypeName, String> {
        let given = text(object, "name").ok_or_else(|| format!("the {word} needs a \"name\""))?;
        let name = self.name(given, text(object, "namespace").unwrap_or(namespace))?;
        name.0.split('.').try_for_each(check_word)?;
        if Kind::primitive(&name.0).is_some() {
            return Err(format!("the {word} has the name of the primitive type {}", name.0));
        }
        let names = aliases(object)?.into_iter().map(|it| self.name(it, name.space()));
        let aliases = distinct(names.collect::<Result<_, _>>()?);
        Ok(TypeName { name, doc: text(object, "doc").map(str::to_owned), aliases })
    }

    /// Registers the name of the type `id`, and returns the id of its first definition. A second definition must equal the first.
    fn define(&mut self, id: Id) -> Result<Id, String> {
        let name = self.types.get(id).full_name();
        let first = *self.known.entry(name.to_owned()).or_insert(id);
        if first == id || has_same_body(&self.types, first, id) {
            return Ok(first);
        }
        Err(format!("the type {} has two different definitions", short(name)))
    }

    /// Parses the fields of a record. `is_error` says that it is declared with the type `error`.
    fn record(&mut self, object: &Object, name: &Name, is_error: bool) -> Result<Kind, String> {
        let lacks = |what| format!("the record {} needs {what}", short(&name.0));
        let list = object.get("fields").and_then(Value::as_array);
        let mut fields = Vec::new();
        let first_inner = Id(self.types.len());
        for json in list.ok_or_else(|| lacks("an array \"fields\""))? {
            let found = json.as_object().and_then(|it| Some((it, text(it, "name")?)));
            let (object, word) = found.ok_or_else(|| lacks("a \"name\" for each field"))?;
            let field = self.field(object, word, name.space());
            fields.push(field.map_err(|it| in_field(name.short(), word, &it))?);
        }

        let positions = positions(fields.iter().map(|it| &it.name))
            .map_err(|it| format!("the record {} has the field {it} twice", short(&name.0)))?;
        Ok(Kind::Record(Box::new(Record { is_error, first_inner, fields, positions })))
    }

    /// Parses one field of a record, and checks that its default fits its type.
    fn field(&mut self, object: &Object, name: &str, namespace: &str) -> Result<Field, String> {
        check_word(name)?;
        let id = self.schema(object.get("type").ok_or("it needs a \"type\"")?, namespace)?;
        let order = object.get("order").map(|it| it.as_str().unwrap_or("").to_ascii_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            _ => return Err("\"order\" must be ascending, descending or ignore".to_owned()),
        };

        let field = Field {
            name: name.to_owned(),
            id,
            doc: text(object, "doc").map(str::to_owned),
            default: object.get("default").map(|it| defaults::read(self.types.kind(id), it)),
            order,
            aliases: distinct(aliases(object)?).into_iter().map(str::to_owned).collect(),
            properties: others(object, &FIELD_KEYS),
        };
        defaults::check(&self.types, None, &field, &mut self.budget).map(|()| field)
    }
}

/// Prefixes an error with the field that it is about, unless it names one already.
fn in_field(record: &str, field: &str, problem: &str) -> String {
    // The innermost field says enough.
    if problem.starts_with("field ") {
        return problem.to_owned();
    }
    format!("field {}.{}: {problem}", short(record), short(field))
}

/// Parses the symbols and the default of an enum.
fn symbols(object: &Object) -> Result<Kind, String> {
    let list = object.get("symbols").and_then(Value::as_array);
    let mut symbols = Vec::new();
    for json in list.ok_or("it needs an array \"symbols\"")? {
        let symbol = json.as_str().ok_or("each symbol must be a string")?;
        check_word(symbol)?;
        symbols.push(symbol.to_owned());
    }

    let positions =
        positions(symbols.iter()).map_err(|it| format!("it has the symbol {it} twice"))?;
    let default = text(object, "default");
    if let Some(unknown) = default.filter(|it| !positions.contains_key(*it)) {
        return Err(format!("the default {} is none of its symbols", short(unknown)));
    }
    Ok(Kind::Enum(Box::new(Enum { symbols, positions, default: default.map(str::to_owned) })))
}

fn size(object: &Object) -> Result<Kind, String> {
    let size = object.get("size").and_then(Value::as_u64).and_then(|it| usize::try_from(it).ok());
    let size = size.filter(|it| *it <= FIXED_BYTES_MAX);
    size.map(Kind::Fixed).ok_or_else(|| format!("it needs a \"size\" from 0 to {FIXED_BYTES_MAX}"))
}

/// Java's equality of types, which leaves out docs and aliases.
fn has_same_body(types: &Types, one: Id, other: Id) -> bool {
    let same =
        |a: Id, b: Id| a == b || (types.get(a).named.is_none() && has_same_body(types, a, b));
    let same_field = |a: &Field, b: &Field| {
        (&a.name, &a.default, a.order, &a.properties)
            == (&b.name, &b.default, b.order, &b.properties)
            && same(a.id, b.id)
    };
    let one = types.get(one);
    let other = types.get(other);
    one.properties == other.properties
        && match (&one.kind, &other.kind) {
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same(*a, *b),
            (Kind::Union(a), Kind::Union(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(*a, *b))
            }
            (Kind::Record(a), Kind::Record(b)) => {
                a.fields.len() == b.fields.len()
                    && a.fields.iter().zip(&b.fields).all(|(a, b)| same_field(a, b))
            }
            (Kind::Enum(a), Kind::Enum(b)) => a.symbols == b.symbols,
            (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
            (Kind::Forward(_), _) | (_, Kind::Forward(_)) => false,
            (a, b) => a.word() == b.word(),
        }
}

/// Fails unless `word` is a valid name. Like Java, it allows the letters of all scripts in the basic plane.
fn check_word(word: &str) -> Result<(), String> {
    let is_allowed = |it: char| it == '_' || (it.is_alphanumeric() && it.len_utf16() == 1);
    if word.starts_with(|it: char| !it.is_numeric()) && word.chars().all(is_allowed) {
        return Ok(());
    }
    let rule = "a name has only letters, digits and _, and starts with no digit";
    Err(format!("\"{}\" is no valid name: {rule}", short(word)))
}

fn text<'a>(object: &'a Object, key: &str) -> Option<&'a str> {
    object.get(key)?.as_str()
}

fn aliases(object: &Object) -> Result<Vec<&str>, String> {
    let Some(json) = object.get("aliases") else { return Ok(Vec::new()) };
    let list = json.as_array().and_then(|it| it.iter().map(Value::as_str).collect());
    list.ok_or_else(|| "\"aliases\" must be an array of strings".to_owned())
}

/// The entries of `object` whose keys are not `reserved`, which are its custom properties.
fn others(object: &Object, reserved: &[&str]) -> Object {
    let kept = object.iter().filter(|it| !reserved.contains(&it.0.as_str()));
    kept.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn distinct<T: Clone + Eq + std::hash::Hash>(mut list: Vec<T>) -> Vec<T> {
    let mut seen = HashSet::new();
    list.retain(|it| seen.insert(it.clone()));
    list
}

/// Maps each name to its index. The error is a name that occurs twice.
fn positions<'a>(
    names: impl Iterator<Item = &'a String>,
) -> Result<HashMap<String, usize>, String> {
    let mut positions = HashMap::new();
    for (position, name) in names.enumerate() {
        if positions.insert(name.clone(), position).is_some() {
            return Err(short(name));
        }
    }
    Ok(positions)
}
