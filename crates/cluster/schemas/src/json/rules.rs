//! The compatibility rules for objects and arrays.
//!
//! One rule lets a reader refuse a value of the writer, as in Confluent's registry: a newly required property passes
//! if it has a default.

use super::bounds::{WIDEN, checks};
use super::compare::{Breaks, Budgeted, Comparison, Pair};
use super::nodes::{ANY, Id, Kind, TypeKeywords};
use super::types::{ARRAY, OBJECT};
use crate::values::listed;

const OPEN_OBJECTS: &str = "An object is open unless it has \"additionalProperties\": false, so the writer's records \
    may already hold any value under this name. Close objects from their first version on, or give the property \
    the schema {}, or register this version with the compatibility NONE";
const GIVE_DEFAULT: &str = "Give the property a default, or make it optional";

impl<'a> Comparison<'a> {
    /// Compares the keywords of the reader and the writer that apply to one JSON type each.
    pub(super) fn plain(
        &mut self,
        pair: Pair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        checks(pair.types, &reader.checks, &writer.checks, found);
        let pair = pair.only(reader.types());
        if pair.types & OBJECT != 0 {
            self.properties(pair, reader, writer, found)?;
            required(pair, reader, writer, found);
            self.undeclared(pair, reader, writer, found)?;
            self.dependents(pair, reader, writer, found)?;
        }

        if pair.types & ARRAY != 0 {
            self.items(pair, reader, writer, found)?;
        }
        Ok(())
    }

    /// Compares the properties that the reader or the writer declares.
    fn properties(
        &mut self,
        pair: Pair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        for (name, &of_reader) in &reader.properties {
            match writer.properties.get(name) {
                Some(&of_writer) => {
                    found.nest(name, self.compare(pair.part(of_reader, of_writer))?);
                }
                None => self.added(pair, name, of_reader, writer, found)?,
            }
        }
        for (name, &of_writer) in
            writer.properties.iter().filter(|it| !reader.properties.contains_key(it.0))
        {
            self.removed(pair, name, of_writer, reader, found)?;
        }
        Ok(())
    }

    /// Checks a property that only the reader declares: its schema must accept whatever the writer allows under that name.
    fn added(
        &mut self,
        pair: Pair<'a>,
        name: &str,
        of_reader: Id,
        writer: &'a TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        let mut fits = true;
        for of_writer in self.covering(writer, name)? {
            fits &= self.fits(pair.part(of_reader, of_writer))?;
        }

        if !fits && writer.is_open() {
            let problem = "the reader declares this property, and the writer's object is open";
            found.add("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", name, problem, OPEN_OBJECTS);
        } else if !fits {
            let problem = "the reader declares this property, and the writer allows other values under its name";
            found.add(
                "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                name,
                problem,
                OPEN_OBJECTS,
            );
        }
        Ok(())
    }

    /// Checks a property that only the writer declares: the reader's patterns or `additionalProperties` must accept it.
    fn removed(
        &mut self,
        pair: Pair<'a>,
        name: &str,
        of_writer: Id,
        reader: &'a TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        for of_reader in self.covering(reader, name)? {
            if self.fits(pair.part(of_reader, of_writer))? {
                continue;
            }

            let (rule, problem) = if is_never(pair.reading(of_reader)) {
                ("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", "its object is closed")
            } else {
                (
                    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "allows fewer values under its name",
                )
            };

            let problem =
                format_args!("the reader lacks this property of the writer, and {problem}");
            found.add(
                rule,
                name,
                problem,
                "Declare the property in the reader; it can be optional",
            );
            break;
        }
        Ok(())
    }

    /// The schemas that may apply to an undeclared property.
    fn covering(&mut self, object: &'a TypeKeywords, name: &str) -> Budgeted<Vec<Id>> {
        let mut ids = Vec::new();
        let mut is_matched = false;
        for (pattern, &id) in &object.patterns {
            let finds = self.finds(pattern, name)?;
            is_matched |= finds == Some(true);
            if finds != Some(false) {
                ids.push(id);
            }
        }
        if !is_matched {
            ids.push(object.additional);
        }
        Ok(ids)
    }

    fn finds(&mut self, pattern: &'a str, name: &str) -> Budgeted<Option<bool>> {
        self.validator.patterns.finds(pattern, name, self.validator.budget)
    }

    /// Compares `patternProperties` and `additionalProperties`.
    fn undeclared(
        &mut self,
        pair: Pair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        for (pattern, &of_reader) in &reader.patterns {
            match writer.patterns.get(pattern) {
                Some(&of_writer) => {
                    found.nest(pattern, self.compare(pair.part(of_reader, of_writer))?);
                }
                None if self.takes_all(pair, pattern, of_reader, writer)? => {}
                None => {
                    let problem = "the reader adds this pattern, and the writer allows other values under such names";
                    found.add("PATTERN_PROPERTY_ADDED", pattern, problem, WIDEN);
                }
            }
        }

        for (pattern, &of_writer) in
            writer.patterns.iter().filter(|it| !reader.patterns.contains_key(it.0))
        {
            if !self.fits(pair.part(reader.additional, of_writer))? {
                let problem =
                    "the reader lacks this pattern, and allows fewer values under such names";
                found.add("PATTERN_PROPERTY_REMOVED", pattern, problem, WIDEN);
            }
        }

        let rules = ["ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED"];
        self.rest(
            pair.part(reader.additional, writer.additional),
            rules,
            "*",
            "undeclared properties",
            found,
        )
    }

    /// Whether a new pattern's schema accepts each property of the writer that it may match.
    fn takes_all(
        &mut self,
        pair: Pair<'a>,
        pattern: &'a str,
        of_reader: Id,
        writer: &TypeKeywords,
    ) -> Budgeted<bool> {
        let mut others =
            Vec::from_iter(writer.patterns.values().copied().chain([writer.additional]));
        for (name, &of_writer) in &writer.properties {
            others.extend((self.finds(pattern, name)? != Some(false)).then_some(of_writer));
        }
        let mut fits = true;
        for of_writer in others {
            fits &= self.fits(pair.part(of_reader, of_writer))?;
        }
        Ok(fits)
    }

    /// Compares the additional properties or items, which `what` names. The break has the rule `none` if the reader allows none of
    /// them, and `fewer` if only the reader restricts them.
    fn rest(
        &mut self,
        pair: Pair<'a>,
        [none, fewer]: [&'static str; 2],
        step: &str,
        what: &str,
        found: &mut Breaks,
    ) -> Budgeted {
        let breaks = self.compare(pair)?;
        if breaks.is_empty() {
            return Ok(());
        }

        if is_never(pair) {
            found.add(
                none,
                "",
                format_args!("the writer allows {what}, and the reader does not"),
                WIDEN,
            );
        } else if matches!(pair.writer.kind(), Kind::Any) {
            found.add(fewer, "", format_args!("only the reader has a schema for {what}"), WIDEN);
        } else {
            found.nest(step, breaks);
        }
        Ok(())
    }

    /// Compares the schemas that apply to an object if it has a certain property.
    fn dependents(
        &mut self,
        pair: Pair<'a>,
        reader: &TypeKeywords,
        writer: &TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        for (name, &of_reader) in &reader.dependents {
            let of_writer = writer.dependents.get(name).copied();
            let breaks =
                self.compare(pair.part(of_reader, of_writer.unwrap_or(ANY)).only(OBJECT))?;
            if of_writer.is_some() {
                found.nest("", breaks);
            } else if !breaks.is_empty() {
                let problem = "only the reader has a schema that depends on this property";
                found.add("DEPENDENCY_SCHEMA_ADDED", name, problem, WIDEN);
            }
        }
        Ok(())
    }

    /// Compares arrays: each position of their tuples, and then the items after those.
    fn items(
        &mut self,
        pair: Pair<'a>,
        reader: &TypeKeywords,
        writer: &TypeKeywords,
        found: &mut Breaks,
    ) -> Budgeted {
        let length = reader.prefix.len().max(writer.prefix.len());
        for index in 0..length {
            let item = pair.part(reader.item(index), writer.item(index));
            let step = format!("[{index}]");
            let breaks = self.compare(item)?;
            let (rule, side) = match (index < reader.prefix.len(), index < writer.prefix.len()) {
                _ if breaks.is_empty() => continue,
                (true, true) => {
                    found.nest(&step, breaks);
                    continue;
                }
                (true, _) if writer.items == ANY => ("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", "reader"),
                (true, _) => ("ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", "reader"),
                _ if is_never(item) => ("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", "writer"),
                _ => ("ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", "writer"),
            };

            let problem = format_args!(
                "only the {side} declares this item, and the writer allows more values for it"
            );
            found.add(rule, &step, problem, WIDEN);
        }

        let (rules, what) = match length {
            0 => (["TYPE_CHANGED", "SCHEMA_ADDED"], "items"),
            _ => (["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"], "further items"),
        };
        self.rest(pair.part(reader.items, writer.items), rules, "[]", what, found)
    }
}

fn is_never(pair: Pair<'_>) -> bool {
    matches!(pair.reader.kind(), Kind::Never)
}

/// Adds a break for each property that only the reader requires, always or together with another property. A property with a default
/// may become required.
fn required(pair: Pair<'_>, reader: &TypeKeywords, writer: &TypeKeywords, found: &mut Breaks) {
    for name in reader.checks.required.difference(&writer.checks.required) {
        let own = reader.properties.get(name);
        if own.is_some_and(|&id| pair.reader.to(id).has_default()) {
            continue;
        }

        let is_new = own.is_some() && !writer.properties.contains_key(name) && !writer.is_open();
        let rule = if is_new {
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
        } else {
            "REQUIRED_ATTRIBUTE_ADDED"
        };
        found.add(
            rule,
            name,
            "the reader requires this property, and the writer can leave it out",
            GIVE_DEFAULT,
        );
    }
    for (name, own) in &reader.checks.needs {
        let other = writer.checks.needs.get(name);
        let rule = match other {
            _ if own.is_empty() => continue,
            None => "DEPENDENCY_ARRAY_ADDED",
            Some(other) if own.is_subset(other) => continue,
            Some(other) if other.is_subset(own) => "DEPENDENCY_ARRAY_EXTENDED",
            Some(_) => "DEPENDENCY_ARRAY_CHANGED",
        };

        let new = listed(own.iter().filter(|it| other.is_none_or(|other| !other.contains(*it))));
        found.add(
            rule,
            name,
            format_args!("with this property, only the reader requires {new}"),
            WIDEN,
        );
    }
}
