//! JSON payloads as rows. A payload must fit the columns' types, and nothing else of the schema.
//!
//! A column of doubles has the nearest one. All other cells have every digit, for which they may
//! need the payload's text.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};

use serde_json::Value;
use serde_json::value::RawValue;

use super::nodes::{FALSE_SCHEMA, NodeKind, NodeRef};
use super::types::{ALL_TYPES, BOOLEAN, FRACTION, INTEGER, NULL, NUMBER, OBJECT, STRING, TypeSet};
use crate::digits::{has_same_digits, reformats_a_number};
use crate::outcomes::{ValidationError, expected_error};
use crate::table::{Cell, Column, ColumnType};
use crate::values::{as_integer, excerpt};

#[derive(Debug)]
pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    /// The columns of the declared properties. Empty if the whole value is the one column.
    column_indexes: HashMap<String, usize>,
}

impl Table {
    /// The table for a schema: a column for each declared property, and one for all others if the
    /// object is open. Any other schema has the one column `value`.
    pub(super) fn for_schema(root: NodeRef<'_>) -> Table {
        let column = |name: &str, types| Column {
            name: name.to_owned(),
            kind: column_type(types),
        };
        let (properties, is_open) = declared_properties(root);
        if properties.is_empty() || root.types() & OBJECT == 0 {
            return Table {
                columns: vec![column("value", root.types())],
                column_indexes: HashMap::new(),
            };
        }

        let mut columns =
            Vec::from_iter(properties.iter().map(|&(name, types)| column(name, types)));
        let column_indexes: HashMap<_, _> = columns
            .iter()
            .map(|column| column.name.clone())
            .zip(0..)
            .collect();
        if is_open {
            // The last column collects the undeclared properties. Its name must differ from all
            // declared ones.
            let mut name = "other_properties".to_owned();
            while column_indexes.contains_key(&name) {
                name.push('_');
            }
            columns.push(column(&name, OBJECT));
        }
        Table {
            columns,
            column_indexes,
        }
    }

    /// Converts a JSON payload into one cell for each column. Undeclared properties go into the
    /// last column as a JSON object, or are an error if the schema is closed. `text` is the JSON
    /// that `value` was parsed from, which has all digits of its numbers.
    pub(super) fn to_row(&self, value: Value, text: &str) -> Result<Vec<Cell>, ValidationError> {
        if let (true, [only]) = (self.column_indexes.is_empty(), self.columns.as_slice()) {
            return Ok(vec![to_cell(only.kind, value, || text)?]);
        }

        let mut cells = vec![Cell::Null; self.columns.len()];
        let map = match value {
            Value::Object(map) => map,
            Value::Null => return Ok(cells),
            _ => return Err(expected_error("an object", &value)),
        };
        let raw_values: LazyCell<HashMap<String, &RawValue>, _> =
            LazyCell::new(|| serde_json::from_str(text).unwrap_or_default());

        let mut undeclared = Vec::new();
        let mut first_undeclared = None;
        for (name, value) in map {
            let text = || raw_values.get(&name).map_or("", |raw| raw.get());
            match self.column_indexes.get(&name) {
                Some(&index) => {
                    cells[index] = to_cell(self.columns[index].kind, value, text)
                        .map_err(|error| error.in_field(&name))?;
                }
                None => {
                    undeclared.push(format!(
                        "{}:{}",
                        Value::from(&*name),
                        to_json_text(&value, text)
                    ));
                    first_undeclared.get_or_insert(name);
                }
            }
        }

        // The column for undeclared properties comes after the declared ones. A closed schema has
        // none.
        match (&first_undeclared, cells.get_mut(self.column_indexes.len())) {
            (None, _) => {}
            (Some(_), Some(last)) => *last = Cell::Text(format!("{{{}}}", undeclared.join(","))),
            (Some(name), None) => {
                return Err(
                    ValidationError::at_path("", "the schema has no such property").in_field(name),
                );
            }
        }
        Ok(cells)
    }
}

/// The properties that every object of the schema declares, each with its bit set of JSON types,
/// and whether an object can have other properties.
fn declared_properties(root: NodeRef<'_>) -> (Vec<(&str, TypeSet)>, bool) {
    let mut declared = Vec::new();
    let mut indexes = HashMap::new();
    let mut is_open = true;
    let mut pending = vec![root];
    let mut seen = HashSet::new();
    while let Some(node) = pending.pop() {
        match node.kind() {
            _ if !seen.insert(node.identity()) => {}
            NodeKind::AllOf(parts) => {
                pending.extend(parts.iter().rev().map(|&id| node.node_at(id)));
            }
            NodeKind::Unevaluated { inner, .. } => pending.push(node.node_at(*inner)),
            NodeKind::Union { branches, .. } => {
                let mut non_null = branches
                    .iter()
                    .map(|&id| node.node_at(id))
                    .filter(|branch| branch.types() != NULL);
                // Only a union with a single branch beside null has certain properties.
                if let Some(only) = non_null.next()
                    && non_null.next().is_none()
                {
                    pending.push(only);
                }
            }
            NodeKind::TypeKeywords(keywords) => {
                is_open &= keywords.additional_properties != FALSE_SCHEMA
                    || !keywords.pattern_properties.is_empty();
                for (name, &id) in keywords
                    .property_order
                    .iter()
                    .filter_map(|name| keywords.properties.get_key_value(name))
                {
                    let index = *indexes.entry(name).or_insert(declared.len());
                    if index == declared.len() {
                        declared.push((name.as_str(), ALL_TYPES));
                    }
                    declared[index].1 &= node.node_at(id).types();
                }
            }
            _ => {}
        }
    }
    (declared, is_open)
}

fn column_type(types: TypeSet) -> ColumnType {
    match types & !NULL {
        BOOLEAN => ColumnType::Boolean,
        INTEGER => ColumnType::Long,
        FRACTION | NUMBER => ColumnType::Double,
        STRING => ColumnType::Text,
        _ => ColumnType::Json,
    }
}

/// Converts a value into a cell of the type `kind`. `text` returns the value's original JSON, which
/// has all its digits.
fn to_cell<'a>(
    kind: ColumnType,
    value: Value,
    text: impl Fn() -> &'a str,
) -> Result<Cell, ValidationError> {
    match (kind, value) {
        (_, Value::Null) => Ok(Cell::Null),
        (ColumnType::Boolean, Value::Bool(flag)) => Ok(Cell::Boolean(flag)),
        (ColumnType::Boolean, other) => Err(expected_error("true or false", &other)),
        (ColumnType::Text, Value::String(string)) => Ok(Cell::Text(string)),
        (ColumnType::Text, other) => Err(expected_error("a string", &other)),
        // Parsing as a double has lost digits of this number.
        (ColumnType::Long, json)
            if json.is_f64()
                && !json
                    .as_f64()
                    .is_some_and(|double| has_same_digits(double, text().trim())) =>
        {
            Err(ValidationError::at_path(
                "",
                format!("expected an integer of 64 bits, found {}", excerpt(text())),
            ))
        }
        (ColumnType::Long, json) => {
            let long = as_integer(&json).and_then(|number| number.try_into().ok());
            long.map(Cell::Long)
                .ok_or_else(|| expected_error("an integer of 64 bits", &json))
        }
        (ColumnType::Double, json) => json
            .as_f64()
            .map(Cell::Double)
            .ok_or_else(|| expected_error("a number", &json)),
        (_, json) => Ok(Cell::Text(to_json_text(&json, text))),
    }
}

/// Prints a value as JSON. If that would change the spelling of a number, it uses the original JSON
/// that `text` returns.
fn to_json_text<'a>(value: &Value, text: impl Fn() -> &'a str) -> String {
    fn has_double(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(has_double),
            Value::Object(map) => map.values().any(has_double),
            _ => value.is_f64(),
        }
    }
    if has_double(value) && reformats_a_number(text()) {
        forms::json::compact(text())
    } else {
        value.to_string()
    }
}
