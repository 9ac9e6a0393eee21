//! Reads the keywords of one subschema and checks their shapes. Unknown keywords are annotations.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Number, Value};

use super::nodes::{ANY, Checks, Id, Kind, TypeKeywords};
use super::numbers::{BOUNDS, canonical, is_whole};
use super::parse::{Draft, Parser, Scope};
use super::patterns;

use super::shapes::{Object, array, number, object, read, string, text};
use super::types::{ALL_TYPES, ARRAY, NUMBER, OBJECT, TYPE_NAMES, Types};
use crate::outcomes::{Misfit, expected};
use crate::values::integer;

fn count(value: &Value) -> Result<u64, Misfit> {
    let is_huge = value.as_number().is_some_and(is_whole) && value.as_f64() > Some(0.0);
    let count = integer(value).and_then(|it| it.try_into().ok()).or(is_huge.then_some(u64::MAX));
    count.ok_or_else(|| expected("a whole number from 0", value))
}

fn names(value: &Value) -> Result<BTreeSet<String>, Misfit> {
    array(value)?.iter().map(|it| string(it).map(str::to_owned)).collect()
}

fn pattern(text: &str) -> Result<String, Misfit> {
    let checked = patterns::check(text).map(|()| text.to_owned());
    checked.map_err(|it| Misfit::at("", format!("it is no regular expression: {it}")))
}

/// Reads the keyword `type`, a name or a list of names, as a set of types.
fn types(value: &Value) -> Result<Types, Misfit> {
    let one = |value: &Value| {
        let found = TYPE_NAMES.iter().find(|it| value == it.0).map(|it| it.1);
        found.ok_or_else(|| {
            expected("object, array, string, number, integer, boolean or null", value)
        })
    };
    match value {
        Value::Array(all) if !all.is_empty() => {
            all.iter().try_fold(0, |all, it| Ok(all | one(it)?))
        }
        _ => one(value),
    }
}

fn choices(values: &[Value]) -> Kind {
    Kind::Enum(values.iter().map(|it| (canonical(it), it.clone())).collect())
}

/// Reads the keywords that hold no subschema, and checks the shapes of the annotations.
fn checks(map: &Object) -> Result<Checks, Misfit> {
    let positive = |it: &Value| {
        if it.as_f64() > Some(0.0) { number(it) } else { Err(expected("a number above 0", it)) }
    };
    let flag = |it: &Value| it.as_bool().ok_or_else(|| expected("true or false", it));
    let mut checks = Checks {
        refused: read(map, "type", types)?.map_or(0, |it| ALL_TYPES & !it),
        multiple_of: read(map, "multipleOf", positive)?,
        pattern: read(map, "pattern", |it| pattern(string(it)?))?,
        is_unique: read(map, "uniqueItems", flag)?.unwrap_or_default(),
        required: read(map, "required", names)?.unwrap_or_default(),
        ..Checks::default()
    };

    for (index, bound) in BOUNDS.iter().enumerate() {
        checks.bounds[index] = match map.get(bound.keyword) {
            // In draft 4, a flag makes the plain bound exclusive.
            Some(Value::Bool(true)) if bound.is_exclusive() => checks.bounds[index - 2].take(),
            Some(Value::Bool(false)) if bound.is_exclusive() => None,
            _ if bound.types == NUMBER => read(map, bound.keyword, number)?,
            _ => read(map, bound.keyword, count)?.map(Number::from),
        };
    }

    for keyword in ["title", "description", "format"] {
        // Some generators write null for an absent annotation.
        read(map, keyword, |it| if it.is_null() { Ok("") } else { string(it) })?;
    }
    Ok(checks)
}

impl<'a> Parser<'a> {
    /// Parses all keywords of one subschema into a node. Several kinds of keywords become an `All` of their nodes.
    pub(super) fn keywords(&mut self, map: &'a Object, scope: &Scope<'a>) -> Result<Kind, Misfit> {
        self.named(map, "definitions", scope)?;
        self.named(map, "$defs", scope)?;
        let mut plain = self.plain(map, scope)?;
        let mut parts = self.applicators(map, scope)?;
        let mut properties = self.one(map, "unevaluatedProperties", scope)?.unwrap_or(ANY);
        let mut items = self.one(map, "unevaluatedItems", scope)?.unwrap_or(ANY);
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            let Some(reference) = text(map, keyword)? else { continue };
            let link = Kind::Ref(self.refer(reference, scope));
            if keyword == "$ref" && scope.draft < Draft::Later {
                return Ok(link);
            }
            parts.push(link);
        }

        for (types, keyword, last) in [
            (OBJECT, "additionalProperties", ("unevaluatedProperties", properties)),
            (ARRAY, rest_keyword(map), ("unevaluatedItems", items)),
        ] {
            if map.contains_key(keyword) || (map.contains_key(last.0) && last.1 == ANY) {
                plain.evaluates |= types;
            }
        }

        if parts.iter().all(|it| matches!(it, Kind::Enum(_))) && plain.dependents.is_empty() {
            // Nothing else evaluates a property or an item, so these keywords mean the additional ones.
            if !map.contains_key("additionalProperties") {
                plain.additional = properties;
            }
            if !map.contains_key(rest_keyword(map)) {
                plain.items = items;
            }
            properties = ANY;
            items = ANY;
        }

        if !plain.is_empty() {
            parts.insert(0, Kind::TypeKeywords(plain));
        }

        let kind = match parts.len() {
            0 | 1 => parts.pop().unwrap_or(Kind::Any),
            _ => Kind::All(parts.into_iter().map(|it| self.add(it)).collect()),
        };
        Ok(match (properties, items) {
            (ANY, ANY) => kind,
            _ => Kind::Unevaluated { inner: self.add(kind), properties, items },
        })
    }

    /// Parses the keywords that apply to one JSON type each, such as `properties` and `items`.
    fn plain(&mut self, map: &'a Object, scope: &Scope<'a>) -> Result<Box<TypeKeywords>, Misfit> {
        let mut plain = Box::new(TypeKeywords { checks: checks(map)?, ..TypeKeywords::default() });
        plain.properties = self.named(map, "properties", scope)?;
        plain
            .order
            .extend(read(map, "properties", object)?.into_iter().flat_map(Map::keys).cloned());
        plain.patterns = self.named(map, "patternProperties", scope)?;
        for text in plain.patterns.keys() {
            pattern(text).map_err(|it| it.in_field(text).in_field("patternProperties"))?;
        }

        plain.additional = self.one(map, "additionalProperties", scope)?.unwrap_or(ANY);
        let rest = rest_keyword(map);
        let prefix = if rest == "items" { "prefixItems" } else { "items" };
        plain.prefix = self.list(map, prefix, scope)?.unwrap_or_default();
        plain.items = self.one(map, rest, scope)?.unwrap_or(ANY);
        plain.dependents = self.named(map, "dependentSchemas", scope)?;

        for keyword in ["dependencies", "dependentRequired"] {
            for (name, value) in read(map, keyword, object)?.into_iter().flatten() {
                let locate = |misfit: Misfit| misfit.in_field(name).in_field(keyword);
                if value.is_array() || keyword == "dependentRequired" {
                    plain
                        .checks
                        .needs
                        .entry(name.clone())
                        .or_default()
                        .extend(names(value).map_err(locate)?);
                    continue;
                }

                let id = self.schema(value, scope).map_err(locate)?;
                let both =
                    plain.dependents.get(name).map(|&first| self.add(Kind::All(vec![first, id])));
                plain.dependents.insert(name.clone(), both.unwrap_or(id));
            }
        }
        Ok(plain)
    }

    /// Parses the keywords that get a node of their own: `enum`, `const`, the combinators, `if`, `contains` and `propertyNames`.
    fn applicators(&mut self, map: &'a Object, scope: &Scope<'a>) -> Result<Vec<Kind>, Misfit> {
        let mut parts = Vec::new();
        parts.extend(read(map, "enum", array)?.map(|it| choices(it)));
        parts.extend(map.get("const").map(|it| choices(std::slice::from_ref(it))));
        parts.extend(self.list(map, "allOf", scope)?.map(Kind::All));
        for (keyword, is_exclusive) in [("anyOf", false), ("oneOf", true)] {
            let branches = self.list(map, keyword, scope)?;
            parts.extend(branches.map(|branches| Kind::Union { branches, is_exclusive }));
        }

        parts.extend(self.one(map, "not", scope)?.map(Kind::Not));
        let then = self.one(map, "then", scope)?.unwrap_or(ANY);
        let otherwise = self.one(map, "else", scope)?.unwrap_or(ANY);
        parts.extend(self.one(map, "if", scope)?.map(|it| Kind::If([it, then, otherwise])));

        let min = read(map, "minContains", count)?.unwrap_or(1);
        let max = read(map, "maxContains", count)?.unwrap_or(u64::MAX);
        parts.extend(self.one(map, "contains", scope)?.map(|id| Kind::Contains { id, min, max }));
        parts.extend(self.one(map, "propertyNames", scope)?.map(Kind::PropertyNames));
        Ok(parts)
    }

    /// Parses a keyword whose value is one subschema.
    fn one(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<Option<Id>, Misfit> {
        read(map, keyword, |it| self.schema(it, scope))
    }

    /// Parses a keyword whose value is an array of subschemas.
    fn list(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<Option<Vec<Id>>, Misfit> {
        read(map, keyword, |value| {
            let mut ids = Vec::new();
            for (index, item) in array(value)?.iter().enumerate() {
                ids.push(self.schema(item, scope).map_err(|it| it.in_item(index))?);
            }
            Ok(ids)
        })
    }

    /// Parses a keyword whose value maps names to subschemas.
    fn named(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<BTreeMap<String, Id>, Misfit> {
        let mut ids = BTreeMap::new();
        for (name, value) in read(map, keyword, object)?.into_iter().flatten() {
            let id = self.schema(value, scope).map_err(|it| it.in_field(name).in_field(keyword))?;
            ids.insert(name.clone(), id);
        }
        Ok(ids)
    }
}

/// The keyword for the items after a tuple. Before draft 2020-12, `items` holds the tuple itself.
fn rest_keyword(map: &Object) -> &'static str {
    if map.get("items").is_some_and(Value::is_array) { "additionalItems" } else { "items" }
}
