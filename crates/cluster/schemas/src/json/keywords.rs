//! Reads the keywords of one subschema and checks their shapes. Unknown keywords are annotations.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Number, Value};

use super::nodes::{Constraints, NodeId, NodeKind, TRUE_SCHEMA, TypeKeywords};
use super::numbers::{BOUNDS, canonical_text, is_integer};
use super::parse::{Draft, Parser, Scope};
use super::patterns;

use super::shapes::{
    Object, expect_array, expect_number, expect_object, expect_string, read_keyword,
    read_string_keyword,
};
use super::types::{ALL_TYPES, ARRAY, NUMBER, OBJECT, TYPE_NAMES, TypeSet};
use crate::outcomes::{ValidationError, expected_error};
use crate::values::as_integer;

fn parse_count(value: &Value) -> Result<u64, ValidationError> {
    let is_huge = value.as_number().is_some_and(is_integer) && value.as_f64() > Some(0.0);
    let count = as_integer(value)
        .and_then(|number| number.try_into().ok())
        .or(is_huge.then_some(u64::MAX));
    count.ok_or_else(|| expected_error("a whole number from 0", value))
}

fn parse_names(value: &Value) -> Result<BTreeSet<String>, ValidationError> {
    expect_array(value)?
        .iter()
        .map(|name| expect_string(name).map(str::to_owned))
        .collect()
}

fn parse_pattern(text: &str) -> Result<String, ValidationError> {
    let checked = patterns::check_syntax(text).map(|()| text.to_owned());
    checked.map_err(|error| {
        ValidationError::at_path("", format!("it is no regular expression: {error}"))
    })
}

/// Reads the keyword `type`, a name or a list of names, as a set of types.
fn parse_types(value: &Value) -> Result<TypeSet, ValidationError> {
    let parse_name = |value: &Value| {
        let type_bits = TYPE_NAMES
            .iter()
            .find(|(name, _)| value == name)
            .map(|&(_, bits)| bits);
        type_bits.ok_or_else(|| {
            expected_error(
                "object, array, string, number, integer, boolean or null",
                value,
            )
        })
    };
    match value {
        Value::Array(type_names) if !type_names.is_empty() => type_names
            .iter()
            .try_fold(0, |bits, name| Ok(bits | parse_name(name)?)),
        _ => parse_name(value),
    }
}

fn enum_node(values: &[Value]) -> NodeKind {
    NodeKind::Enum(
        values
            .iter()
            .map(|value| (canonical_text(value), value.clone()))
            .collect(),
    )
}

/// Reads the JSON Schema keywords that hold no subschema, such as `type`, the bounds and
/// `required`. Also checks that annotations such as `title` are strings.
fn parse_constraints(map: &Object) -> Result<Constraints, ValidationError> {
    let positive = |value: &Value| {
        if value.as_f64() > Some(0.0) {
            expect_number(value)
        } else {
            Err(expected_error("a number above 0", value))
        }
    };
    let flag = |value: &Value| {
        value
            .as_bool()
            .ok_or_else(|| expected_error("true or false", value))
    };
    let mut checks = Constraints {
        excluded_types: read_keyword(map, "type", parse_types)?
            .map_or(0, |allowed| ALL_TYPES & !allowed),
        multiple_of: read_keyword(map, "multipleOf", positive)?,
        pattern: read_keyword(map, "pattern", |value| parse_pattern(expect_string(value)?))?,
        unique_items: read_keyword(map, "uniqueItems", flag)?.unwrap_or_default(),
        required: read_keyword(map, "required", parse_names)?.unwrap_or_default(),
        ..Constraints::default()
    };

    for (index, bound) in BOUNDS.iter().enumerate() {
        checks.bounds[index] = match map.get(bound.keyword) {
            // In draft 4, `exclusiveMaximum: true` makes `maximum` exclusive. The inclusive bound
            // is two entries earlier in `BOUNDS`.
            Some(Value::Bool(true)) if bound.is_exclusive() => checks.bounds[index - 2].take(),
            Some(Value::Bool(false)) if bound.is_exclusive() => None,
            _ if bound.types == NUMBER => read_keyword(map, bound.keyword, expect_number)?,
            _ => read_keyword(map, bound.keyword, parse_count)?.map(Number::from),
        };
    }

    for keyword in ["title", "description", "format"] {
        // Some generators write null for an absent annotation.
        read_keyword(map, keyword, |value| {
            if value.is_null() {
                Ok("")
            } else {
                expect_string(value)
            }
        })?;
    }
    Ok(checks)
}

impl<'a> Parser<'a> {
    /// Parses all keywords of one JSON subschema into a node. Several kinds of keywords become an
    /// `allOf` of their nodes.
    pub(super) fn parse_keywords(
        &mut self,
        map: &'a Object,
        scope: &Scope<'a>,
    ) -> Result<NodeKind, ValidationError> {
        // Definitions constrain nothing. They are parsed so that references can find them.
        self.parse_subschema_map(map, "definitions", scope)?;
        self.parse_subschema_map(map, "$defs", scope)?;
        let mut type_keywords = self.parse_type_keywords(map, scope)?;
        let mut parts = self.parse_applicators(map, scope)?;
        let mut properties = self
            .parse_subschema(map, "unevaluatedProperties", scope)?
            .unwrap_or(TRUE_SCHEMA);
        let mut items = self
            .parse_subschema(map, "unevaluatedItems", scope)?
            .unwrap_or(TRUE_SCHEMA);
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            let Some(reference) = read_string_keyword(map, keyword)? else {
                continue;
            };
            let ref_node = NodeKind::Ref(self.add_reference(reference, scope));
            // Up to draft 7, `$ref` hides the keywords beside it.
            if keyword == "$ref" && scope.draft < Draft::Later {
                return Ok(ref_node);
            }
            parts.push(ref_node);
        }

        // Record for which JSON types this subschema evaluates all properties or items.
        for (types, keyword, (unevaluated_keyword, unevaluated_schema)) in [
            (
                OBJECT,
                "additionalProperties",
                ("unevaluatedProperties", properties),
            ),
            (
                ARRAY,
                additional_items_keyword(map),
                ("unevaluatedItems", items),
            ),
        ] {
            if map.contains_key(keyword)
                || (map.contains_key(unevaluated_keyword) && unevaluated_schema == TRUE_SCHEMA)
            {
                type_keywords.fully_evaluated_types |= types;
            }
        }

        if parts.iter().all(|part| matches!(part, NodeKind::Enum(_)))
            && type_keywords.dependent_schemas.is_empty()
        {
            // Nothing else evaluates a property or an item, so these keywords mean the additional
            // ones.
            if !map.contains_key("additionalProperties") {
                type_keywords.additional_properties = properties;
            }
            if !map.contains_key(additional_items_keyword(map)) {
                type_keywords.items = items;
            }
            properties = TRUE_SCHEMA;
            items = TRUE_SCHEMA;
        }

        if !type_keywords.is_empty() {
            parts.insert(0, NodeKind::TypeKeywords(type_keywords));
        }

        let kind = match parts.len() {
            0 | 1 => parts.pop().unwrap_or(NodeKind::Any),
            _ => NodeKind::AllOf(parts.into_iter().map(|part| self.add(part)).collect()),
        };
        Ok(match (properties, items) {
            (TRUE_SCHEMA, TRUE_SCHEMA) => kind,
            _ => NodeKind::Unevaluated {
                inner: self.add(kind),
                properties,
                items,
            },
        })
    }

    /// Parses the keywords that apply to one JSON type each, such as `properties` and `items`.
    fn parse_type_keywords(
        &mut self,
        map: &'a Object,
        scope: &Scope<'a>,
    ) -> Result<Box<TypeKeywords>, ValidationError> {
        let mut type_keywords = Box::new(TypeKeywords {
            constraints: parse_constraints(map)?,
            ..TypeKeywords::default()
        });
        type_keywords.properties = self.parse_subschema_map(map, "properties", scope)?;
        type_keywords.property_order.extend(
            read_keyword(map, "properties", expect_object)?
                .into_iter()
                .flat_map(Map::keys)
                .cloned(),
        );
        type_keywords.pattern_properties =
            self.parse_subschema_map(map, "patternProperties", scope)?;
        for text in type_keywords.pattern_properties.keys() {
            parse_pattern(text)
                .map_err(|error| error.in_field(text).in_field("patternProperties"))?;
        }

        type_keywords.additional_properties = self
            .parse_subschema(map, "additionalProperties", scope)?
            .unwrap_or(TRUE_SCHEMA);
        let rest_items_keyword = additional_items_keyword(map);
        let tuple_keyword = if rest_items_keyword == "items" {
            "prefixItems"
        } else {
            "items"
        };
        type_keywords.prefix_items = self
            .parse_subschema_list(map, tuple_keyword, scope)?
            .unwrap_or_default();
        type_keywords.items = self
            .parse_subschema(map, rest_items_keyword, scope)?
            .unwrap_or(TRUE_SCHEMA);
        type_keywords.dependent_schemas =
            self.parse_subschema_map(map, "dependentSchemas", scope)?;

        for keyword in ["dependencies", "dependentRequired"] {
            for (name, value) in read_keyword(map, keyword, expect_object)?
                .into_iter()
                .flatten()
            {
                let locate = |error: ValidationError| error.in_field(name).in_field(keyword);
                if value.is_array() || keyword == "dependentRequired" {
                    type_keywords
                        .constraints
                        .dependent_required
                        .entry(name.clone())
                        .or_default()
                        .extend(parse_names(value).map_err(locate)?);
                    continue;
                }

                let id = self.parse_schema(value, scope).map_err(locate)?;
                // `dependentSchemas` and `dependencies` can name the same property, and then both
                // schemas apply.
                let combined = type_keywords
                    .dependent_schemas
                    .get(name)
                    .map(|&first| self.add(NodeKind::AllOf(vec![first, id])));
                type_keywords
                    .dependent_schemas
                    .insert(name.clone(), combined.unwrap_or(id));
            }
        }
        Ok(type_keywords)
    }

    /// Parses the JSON Schema keywords that become separate nodes of the schema graph: `enum`,
    /// `const`, `allOf`, `anyOf`, `oneOf`, `not`, `if`, `contains` and `propertyNames`. `scope` has
    /// the base URI and the draft.
    fn parse_applicators(
        &mut self,
        map: &'a Object,
        scope: &Scope<'a>,
    ) -> Result<Vec<NodeKind>, ValidationError> {
        let mut parts = Vec::new();
        parts.extend(read_keyword(map, "enum", expect_array)?.map(|values| enum_node(values)));
        parts.extend(
            map.get("const")
                .map(|value| enum_node(std::slice::from_ref(value))),
        );
        parts.extend(
            self.parse_subschema_list(map, "allOf", scope)?
                .map(NodeKind::AllOf),
        );
        for (keyword, is_exclusive) in [("anyOf", false), ("oneOf", true)] {
            let branches = self.parse_subschema_list(map, keyword, scope)?;
            parts.extend(branches.map(|branches| NodeKind::Union {
                branches,
                is_exclusive,
            }));
        }

        parts.extend(self.parse_subschema(map, "not", scope)?.map(NodeKind::Not));
        // An absent `then` or `else` allows any value.
        let then = self
            .parse_subschema(map, "then", scope)?
            .unwrap_or(TRUE_SCHEMA);
        let otherwise = self
            .parse_subschema(map, "else", scope)?
            .unwrap_or(TRUE_SCHEMA);
        parts.extend(
            self.parse_subschema(map, "if", scope)?
                .map(|condition| NodeKind::If([condition, then, otherwise])),
        );

        let min = read_keyword(map, "minContains", parse_count)?.unwrap_or(1);
        let max = read_keyword(map, "maxContains", parse_count)?.unwrap_or(u64::MAX);
        parts.extend(
            self.parse_subschema(map, "contains", scope)?
                .map(|id| NodeKind::Contains { id, min, max }),
        );
        parts.extend(
            self.parse_subschema(map, "propertyNames", scope)?
                .map(NodeKind::PropertyNames),
        );
        Ok(parts)
    }

    /// Parses a keyword whose value is one subschema.
    fn parse_subschema(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<Option<NodeId>, ValidationError> {
        read_keyword(map, keyword, |value| self.parse_schema(value, scope))
    }

    /// Parses a keyword whose value is an array of subschemas.
    fn parse_subschema_list(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<Option<Vec<NodeId>>, ValidationError> {
        read_keyword(map, keyword, |value| {
            let mut ids = Vec::new();
            for (index, item) in expect_array(value)?.iter().enumerate() {
                ids.push(
                    self.parse_schema(item, scope)
                        .map_err(|error| error.in_item(index))?,
                );
            }
            Ok(ids)
        })
    }

    /// Parses a keyword whose value maps names to subschemas.
    fn parse_subschema_map(
        &mut self,
        map: &'a Object,
        keyword: &str,
        scope: &Scope<'a>,
    ) -> Result<BTreeMap<String, NodeId>, ValidationError> {
        let mut ids = BTreeMap::new();
        for (name, value) in read_keyword(map, keyword, expect_object)?
            .into_iter()
            .flatten()
        {
            let id = self
                .parse_schema(value, scope)
                .map_err(|error| error.in_field(name).in_field(keyword))?;
            ids.insert(name.clone(), id);
        }
        Ok(ids)
    }
}

/// The keyword for the items after a tuple. Before draft 2020-12, `items` holds the tuple itself.
fn additional_items_keyword(map: &Object) -> &'static str {
    if map.get("items").is_some_and(Value::is_array) {
        "additionalItems"
    } else {
        "items"
    }
}
