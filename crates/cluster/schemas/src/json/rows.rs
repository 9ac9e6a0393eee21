//! JSON payloads as rows. A payload must fit the columns' types, and nothing else of the schema.
//!
//! A column of doubles has the nearest one. All other cells have every digit, for which they may need the payload's text.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};

use serde_json::Value;
use serde_json::value::RawValue;

use super::nodes::{Kind, NEVER, NodeRef};
use super::types::{ALL_TYPES, BOOLEAN, FRACTION, INTEGER, NULL, NUMBER, OBJECT, STRING, Types};
use crate::digits::{is_respelled, shows};
use crate::outcomes::{Misfit, expected};
use crate::table::{Cell, Column, ColumnType};
use crate::values::{integer, short};

#[derive(Debug)]
pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    /// The columns of the declared properties. Empty if the whole value is the one column.
    places: HashMap<String, usize>,
}

impl Table {
    /// The table for a schema: a column for each declared property, and one for all others if the object is open. Any other schema has
    /// the one column `value`.
    pub(super) fn of(root: NodeRef<'_>) -> Table {
        let column = |name: &str, types| Column { name: name.to_owned(), kind: kind_of(types) };
        let (properties, is_open) = properties(root);
        if properties.is_empty() || root.types() & OBJECT == 0 {
            return Table { columns: vec![column("value", root.types())], places: HashMap::new() };
        }

        let mut columns = Vec::from_iter(properties.iter().map(|it| column(it.0, it.1)));
        let places: HashMap<_, _> = columns.iter().map(|it| it.name.clone()).zip(0..).collect();
        if is_open {
            let mut name = "other_properties".to_owned();
            while places.contains_key(&name) {
                name.push('_');
            }
            columns.push(column(&name, OBJECT));
        }
        Table { columns, places }
    }

    /// Converts a payload into cells. `text` is the JSON that `value` was parsed from.
    pub(super) fn row(&self, value: Value, text: &str) -> Result<Vec<Cell>, Misfit> {
        if let (true, [only]) = (self.places.is_empty(), self.columns.as_slice()) {
            return Ok(vec![cell(only.kind, value, || text)?]);
        }

        let mut cells = vec![Cell::Null; self.columns.len()];
        let map = match value {
            Value::Object(map) => map,
            Value::Null => return Ok(cells),
            _ => return Err(expected("an object", &value)),
        };
        let texts: LazyCell<HashMap<String, &RawValue>, _> =
            LazyCell::new(|| serde_json::from_str(text).unwrap_or_default());

        let mut others = Vec::new();
        let mut first_other = None;
        for (name, value) in map {
            let text = || texts.get(&name).map_or("", |it| it.get());
            match self.places.get(&name) {
                Some(&at) => {
                    cells[at] = cell(self.columns[at].kind, value, text)
                        .map_err(|it| it.in_field(&name))?;
                }
                None => {
                    others.push(format!("{}:{}", Value::from(&*name), printed(&value, text)));
                    first_other.get_or_insert(name);
                }
            }
        }

        match (&first_other, cells.get_mut(self.places.len())) {
            (None, _) => {}
            (Some(_), Some(last)) => *last = Cell::Text(format!("{{{}}}", others.join(","))),
            (Some(name), None) => {
                return Err(Misfit::at("", "the schema has no such property").in_field(name));
            }
        }
        Ok(cells)
    }
}

/// The properties that every object of the schema declares, with their types, and whether it can have others.
fn properties(root: NodeRef<'_>) -> (Vec<(&str, Types)>, bool) {
    let mut found = Vec::new();
    let mut indexes = HashMap::new();
    let mut is_open = true;
    let mut pending = vec![root];
    let mut seen = HashSet::new();
    while let Some(at) = pending.pop() {
        match at.kind() {
            _ if !seen.insert(at.key()) => {}
            Kind::All(parts) => pending.extend(parts.iter().rev().map(|&id| at.to(id))),
            Kind::Unevaluated { inner, .. } => pending.push(at.to(*inner)),
            Kind::Union { branches, .. } => {
                let mut others =
                    branches.iter().map(|&id| at.to(id)).filter(|it| it.types() != NULL);
                // Only a union with a single branch beside null has certain properties.
                if let Some(only) = others.next()
                    && others.next().is_none()
                {
                    pending.push(only);
                }
            }
            Kind::TypeKeywords(plain) => {
                is_open &= plain.additional != NEVER || !plain.patterns.is_empty();
                for (name, &id) in
                    plain.order.iter().filter_map(|it| plain.properties.get_key_value(it))
                {
                    let index = *indexes.entry(name).or_insert(found.len());
                    if index == found.len() {
                        found.push((name.as_str(), ALL_TYPES));
                    }
                    found[index].1 &= at.to(id).types();
                }
            }
            _ => {}
        }
    }
    (found, is_open)
}

fn kind_of(types: Types) -> ColumnType {
    match types & !NULL {
        BOOLEAN => ColumnType::Boolean,
        INTEGER => ColumnType::Long,
        FRACTION | NUMBER => ColumnType::Double,
        STRING => ColumnType::Text,
        _ => ColumnType::Json,
    }
}

/// Converts a value into a cell of the type `kind`. `text` returns the value's original JSON, which has all its digits.
fn cell<'a>(kind: ColumnType, value: Value, text: impl Fn() -> &'a str) -> Result<Cell, Misfit> {
    match (kind, value) {
        (_, Value::Null) => Ok(Cell::Null),
        (ColumnType::Boolean, Value::Bool(it)) => Ok(Cell::Boolean(it)),
        (ColumnType::Boolean, other) => Err(expected("true or false", &other)),
        (ColumnType::Text, Value::String(it)) => Ok(Cell::Text(it)),
        (ColumnType::Text, other) => Err(expected("a string", &other)),
        (ColumnType::Long, it)
            if it.is_f64() && !it.as_f64().is_some_and(|it| shows(it, text().trim())) =>
        {
            Err(Misfit::at("", format!("expected an integer of 64 bits, found {}", short(text()))))
        }
        (ColumnType::Long, it) => {
            let long = integer(&it).and_then(|it| it.try_into().ok());
            long.map(Cell::Long).ok_or_else(|| expected("an integer of 64 bits", &it))
        }
        (ColumnType::Double, it) => {
            it.as_f64().map(Cell::Double).ok_or_else(|| expected("a number", &it))
        }
        (_, it) => Ok(Cell::Text(printed(&it, text))),
    }
}

/// A value as JSON, with its numbers as the text has them.
fn printed<'a>(value: &Value, text: impl Fn() -> &'a str) -> String {
    fn has_double(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(has_double),
            Value::Object(map) => map.values().any(has_double),
            _ => value.is_f64(),
        }
    }
    if has_double(value) && is_respelled(text()) {
        forms::json::compact(text())
    } else {
        value.to_string()
    }
}
