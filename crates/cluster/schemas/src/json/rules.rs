//! The compatibility rules for objects and arrays.
//!
//! One rule lets a reader reject a value of the writer, as in Confluent's registry: a newly
//! required property passes if it has a default.

use super::bounds::{FIX_WIDEN_READER, compare_constraints};
use super::compare::{Budgeted, Comparison, Incompatibilities, SchemaPair};
use super::nodes::{NodeId, NodeKind, TRUE_SCHEMA, TypeKeywords};
use super::types::{ARRAY, OBJECT};
use crate::values::list_names;

const FIX_OPEN_OBJECT: &str = "An object is open unless it has \"additionalProperties\": false, so the writer's records \
    may already hold any value under this name. Close objects from their first version on, or give the property \
    the schema {}, or register this version with the compatibility NONE";
const FIX_ADD_DEFAULT: &str = "Give the property a default, or make it optional";

impl<'a> Comparison<'a> {
    /// Compares the keywords of the reader and the writer that apply to one JSON type each.
    pub(super) fn compare_type_keywords(
        &mut self,
        pair: SchemaPair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        compare_constraints(
            pair.types,
            &reader.constraints,
            &writer.constraints,
            incompatibilities,
        );
        let pair = pair.restrict_to(reader.types());
        if pair.types & OBJECT != 0 {
            self.compare_properties(pair, reader, writer, incompatibilities)?;
            compare_required(pair, reader, writer, incompatibilities);
            self.compare_undeclared_properties(pair, reader, writer, incompatibilities)?;
            self.compare_dependent_schemas(pair, reader, writer, incompatibilities)?;
        }

        if pair.types & ARRAY != 0 {
            self.compare_items(pair, reader, writer, incompatibilities)?;
        }
        Ok(())
    }

    /// Compares the properties that the reader or the writer declares.
    fn compare_properties(
        &mut self,
        pair: SchemaPair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        for (name, &reader_schema) in &reader.properties {
            match writer.properties.get(name) {
                Some(&writer_schema) => {
                    incompatibilities.add_nested(
                        name,
                        self.compare(pair.child(reader_schema, writer_schema))?,
                    );
                }
                None => {
                    self.check_added_property(
                        pair,
                        name,
                        reader_schema,
                        writer,
                        incompatibilities,
                    )?;
                }
            }
        }
        for (name, &writer_schema) in writer
            .properties
            .iter()
            .filter(|(name, _)| !reader.properties.contains_key(*name))
        {
            self.check_removed_property(pair, name, writer_schema, reader, incompatibilities)?;
        }
        Ok(())
    }

    /// Checks a property that only the reader declares: its schema must accept whatever the writer
    /// allows under that name.
    fn check_added_property(
        &mut self,
        pair: SchemaPair<'a>,
        name: &str,
        reader_schema: NodeId,
        writer: &'a TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let mut is_compatible = true;
        for writer_schema in self.schemas_for_undeclared(writer, name)? {
            is_compatible &= self.is_compatible(pair.child(reader_schema, writer_schema))?;
        }

        if !is_compatible && writer.is_open() {
            let problem = "the reader declares this property, and the writer's object is open";
            incompatibilities.add(
                "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                name,
                problem,
                FIX_OPEN_OBJECT,
            );
        } else if !is_compatible {
            let problem = "the reader declares this property, and the writer allows other values under its name";
            incompatibilities.add(
                "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                name,
                problem,
                FIX_OPEN_OBJECT,
            );
        }
        Ok(())
    }

    /// Checks a property that only the writer declares: the reader's patterns or
    /// `additionalProperties` must accept it.
    fn check_removed_property(
        &mut self,
        pair: SchemaPair<'a>,
        name: &str,
        writer_schema: NodeId,
        reader: &'a TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        for reader_schema in self.schemas_for_undeclared(reader, name)? {
            if self.is_compatible(pair.child(reader_schema, writer_schema))? {
                continue;
            }

            let (rule, problem) = if reader_rejects_all(pair.with_reader(reader_schema)) {
                (
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    "its object is closed",
                )
            } else {
                (
                    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "allows fewer values under its name",
                )
            };

            let problem =
                format_args!("the reader lacks this property of the writer, and {problem}");
            incompatibilities.add(
                rule,
                name,
                problem,
                "Declare the property in the reader; it can be optional",
            );
            break;
        }
        Ok(())
    }

    /// The subschemas of `object` that may apply to a property `name` that is not among its
    /// `properties`. They are those of the matching `patternProperties`, or else
    /// `additionalProperties`.
    ///
    /// A pattern that cannot be evaluated may or may not match. So its subschema is included, but
    /// it does not rule out `additionalProperties`.
    fn schemas_for_undeclared(
        &mut self,
        object: &'a TypeKeywords,
        name: &str,
    ) -> Budgeted<Vec<NodeId>> {
        let mut ids = Vec::new();
        let mut is_matched = false;
        for (pattern, &id) in &object.pattern_properties {
            let matches = self.is_match(pattern, name)?;
            is_matched |= matches == Some(true);
            if matches != Some(false) {
                ids.push(id);
            }
        }
        if !is_matched {
            ids.push(object.additional_properties);
        }
        Ok(ids)
    }

    fn is_match(&mut self, pattern: &'a str, name: &str) -> Budgeted<Option<bool>> {
        self.validator
            .patterns
            .is_match(pattern, name, self.validator.budget)
    }

    /// Compares `patternProperties` and `additionalProperties`.
    fn compare_undeclared_properties(
        &mut self,
        pair: SchemaPair<'a>,
        reader: &'a TypeKeywords,
        writer: &'a TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        for (pattern, &reader_schema) in &reader.pattern_properties {
            match writer.pattern_properties.get(pattern) {
                Some(&writer_schema) => {
                    incompatibilities.add_nested(
                        pattern,
                        self.compare(pair.child(reader_schema, writer_schema))?,
                    );
                }
                None if self.new_pattern_accepts_all(pair, pattern, reader_schema, writer)? => {}
                None => {
                    let problem = "the reader adds this pattern, and the writer allows other values under such names";
                    incompatibilities.add(
                        "PATTERN_PROPERTY_ADDED",
                        pattern,
                        problem,
                        FIX_WIDEN_READER,
                    );
                }
            }
        }

        for (pattern, &writer_schema) in writer
            .pattern_properties
            .iter()
            .filter(|(pattern, _)| !reader.pattern_properties.contains_key(*pattern))
        {
            if !self.is_compatible(pair.child(reader.additional_properties, writer_schema))? {
                let problem =
                    "the reader lacks this pattern, and allows fewer values under such names";
                incompatibilities.add(
                    "PATTERN_PROPERTY_REMOVED",
                    pattern,
                    problem,
                    FIX_WIDEN_READER,
                );
            }
        }

        let rules = [
            "ADDITIONAL_PROPERTIES_REMOVED",
            "ADDITIONAL_PROPERTIES_NARROWED",
        ];
        self.compare_additional(
            pair.child(reader.additional_properties, writer.additional_properties),
            rules,
            "*",
            "undeclared properties",
            incompatibilities,
        )
    }

    /// Checks an entry of `patternProperties` that only the reader has. Returns whether its
    /// `reader_schema` accepts every property of the writer that `pattern` may match.
    fn new_pattern_accepts_all(
        &mut self,
        pair: SchemaPair<'a>,
        pattern: &'a str,
        reader_schema: NodeId,
        writer: &TypeKeywords,
    ) -> Budgeted<bool> {
        // The names under the writer's own patterns and `additionalProperties` are unknown, so any
        // of them may match.
        let mut writer_schemas = Vec::from_iter(
            writer
                .pattern_properties
                .values()
                .copied()
                .chain([writer.additional_properties]),
        );
        // A pattern that cannot be evaluated (`None`) may match too.
        for (name, &writer_schema) in &writer.properties {
            writer_schemas
                .extend((self.is_match(pattern, name)? != Some(false)).then_some(writer_schema));
        }
        let mut is_compatible = true;
        for writer_schema in writer_schemas {
            is_compatible &= self.is_compatible(pair.child(reader_schema, writer_schema))?;
        }
        Ok(is_compatible)
    }

    /// Compares the schemas for additional properties or items, which `description` names in
    /// messages. It reports `removed_rule` if the reader allows none of them, and `narrowed_rule`
    /// if only the reader restricts them.
    fn compare_additional(
        &mut self,
        pair: SchemaPair<'a>,
        [removed_rule, narrowed_rule]: [&'static str; 2],
        path: &str,
        description: &str,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let result = self.compare(pair)?;
        if result.is_empty() {
            return Ok(());
        }

        if reader_rejects_all(pair) {
            incompatibilities.add(
                removed_rule,
                "",
                format_args!("the writer allows {description}, and the reader does not"),
                FIX_WIDEN_READER,
            );
        } else if matches!(pair.writer.kind(), NodeKind::Any) {
            incompatibilities.add(
                narrowed_rule,
                "",
                format_args!("only the reader has a schema for {description}"),
                FIX_WIDEN_READER,
            );
        } else {
            incompatibilities.add_nested(path, result);
        }
        Ok(())
    }

    /// Compares the schemas that apply to an object if it has a certain property.
    fn compare_dependent_schemas(
        &mut self,
        pair: SchemaPair<'a>,
        reader: &TypeKeywords,
        writer: &TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        for (name, &reader_schema) in &reader.dependent_schemas {
            let writer_schema = writer.dependent_schemas.get(name).copied();
            let result = self.compare(
                pair.child(reader_schema, writer_schema.unwrap_or(TRUE_SCHEMA))
                    .restrict_to(OBJECT),
            )?;
            if writer_schema.is_some() {
                incompatibilities.add_nested("", result);
            } else if !result.is_empty() {
                let problem = "only the reader has a schema that depends on this property";
                incompatibilities.add("DEPENDENCY_SCHEMA_ADDED", name, problem, FIX_WIDEN_READER);
            }
        }
        Ok(())
    }

    /// Compares arrays: each position of their tuples, and then the items after those.
    fn compare_items(
        &mut self,
        pair: SchemaPair<'a>,
        reader: &TypeKeywords,
        writer: &TypeKeywords,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let length = reader.prefix_items.len().max(writer.prefix_items.len());
        for index in 0..length {
            let item = pair.child(reader.item_schema(index), writer.item_schema(index));
            let path = format!("[{index}]");
            let result = self.compare(item)?;
            let (rule, side) = match (
                index < reader.prefix_items.len(),
                index < writer.prefix_items.len(),
            ) {
                _ if result.is_empty() => continue,
                (true, true) => {
                    incompatibilities.add_nested(&path, result);
                    continue;
                }
                (true, _) if writer.items == TRUE_SCHEMA => {
                    ("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", "reader")
                }
                (true, _) => (
                    "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "reader",
                ),
                _ if reader_rejects_all(item) => {
                    ("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", "writer")
                }
                _ => (
                    "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "writer",
                ),
            };

            let problem = format_args!(
                "only the {side} declares this item, and the writer allows more values for it"
            );
            incompatibilities.add(rule, &path, problem, FIX_WIDEN_READER);
        }

        let (rules, description) = match length {
            0 => (["TYPE_CHANGED", "SCHEMA_ADDED"], "items"),
            _ => (
                ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"],
                "further items",
            ),
        };
        self.compare_additional(
            pair.child(reader.items, writer.items),
            rules,
            "[]",
            description,
            incompatibilities,
        )
    }
}

fn reader_rejects_all(pair: SchemaPair<'_>) -> bool {
    matches!(pair.reader.kind(), NodeKind::Never)
}

/// Adds an incompatibility for each property that only the reader requires, by `required` or by
/// `dependentRequired`. As in Confluent's registry, a property with a default may become required.
fn compare_required(
    pair: SchemaPair<'_>,
    reader: &TypeKeywords,
    writer: &TypeKeywords,
    incompatibilities: &mut Incompatibilities,
) {
    for name in reader
        .constraints
        .required
        .difference(&writer.constraints.required)
    {
        let property = reader.properties.get(name);
        if property.is_some_and(|&id| pair.reader.node_at(id).has_default()) {
            continue;
        }

        let is_new =
            property.is_some() && !writer.properties.contains_key(name) && !writer.is_open();
        let rule = if is_new {
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
        } else {
            "REQUIRED_ATTRIBUTE_ADDED"
        };
        incompatibilities.add(
            rule,
            name,
            "the reader requires this property, and the writer can leave it out",
            FIX_ADD_DEFAULT,
        );
    }
    for (name, reader_requires) in &reader.constraints.dependent_required {
        let writer_requires = writer.constraints.dependent_required.get(name);
        let rule = match writer_requires {
            _ if reader_requires.is_empty() => continue,
            None => "DEPENDENCY_ARRAY_ADDED",
            Some(writer_requires) if reader_requires.is_subset(writer_requires) => continue,
            Some(writer_requires) if writer_requires.is_subset(reader_requires) => {
                "DEPENDENCY_ARRAY_EXTENDED"
            }
            Some(_) => "DEPENDENCY_ARRAY_CHANGED",
        };

        let newly_required = list_names(reader_requires.iter().filter(|property| {
            writer_requires.is_none_or(|writer_requires| !writer_requires.contains(*property))
        }));
        incompatibilities.add(
            rule,
            name,
            format_args!("with this property, only the reader requires {newly_required}"),
            FIX_WIDEN_READER,
        );
    }
}
