//! Whether a value fits a schema, and if not, which field does not.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use serde_json::{Map, Number, Value};

use super::nodes::{
    Constraints, FALSE_SCHEMA, NodeId, NodeKind, NodeRef, TRUE_SCHEMA, TypeKeywords, type_of,
};
use super::numbers::{BOUNDS, canonical_text, is_multiple};
use super::patterns::RegexCache;
use super::types::{ALL_TYPES, ARRAY, OBJECT, describe_types};
use crate::limits::WALK_DEPTH_MAX;
use crate::outcomes::{
    BYTES_PER_STEP, BudgetExceeded, ValidationError, WorkBudget, expected_error,
};
use crate::values::{describe_value, excerpt, list_names};

/// A failed attempt builds a message, which costs more than a step.
const STEPS_PER_FAILURE: usize = 5;

pub(super) enum Failure {
    Invalid(ValidationError),
    /// There is no verdict, so `not` and `anyOf` must pass this on.
    Undecidable(ValidationError),
    TooMuchWork,
}

impl From<BudgetExceeded> for Failure {
    fn from(_: BudgetExceeded) -> Failure {
        Failure::TooMuchWork
    }
}

impl Failure {
    fn map(self, locate: impl FnOnce(ValidationError) -> ValidationError) -> Failure {
        match self {
            Failure::Invalid(error) => Failure::Invalid(locate(error)),
            Failure::Undecidable(error) => Failure::Undecidable(locate(error)),
            Failure::TooMuchWork => self,
        }
    }
}

type ValidationResult<T = ()> = Result<T, Failure>;
/// The positions of the value's properties or items that a keyword has evaluated.
type EvaluatedIndexes = Vec<usize>;

fn fail<T>(problem: impl Display) -> ValidationResult<T> {
    Err(Failure::Invalid(ValidationError::at_path("", problem)))
}

fn fail_expected(what: impl Display, value: &Value) -> ValidationResult {
    Err(Failure::Invalid(expected_error(what, value)))
}

pub(super) fn validate(schema: NodeRef<'_>, value: &Value) -> Result<(), ValidationError> {
    let mut validator = Validator {
        patterns: RegexCache::default(),
        budget: &mut WorkBudget::default(),
    };
    validator
        .validate_value(schema, value, 0)
        .map_err(|failure| match failure {
            Failure::Invalid(error) | Failure::Undecidable(error) => error,
            Failure::TooMuchWork => {
                ValidationError::at_path("", "checking it takes too many steps, or goes too deep")
            }
        })
}

pub(super) struct Validator<'a> {
    pub(super) patterns: RegexCache<'a>,
    pub(super) budget: &'a mut WorkBudget,
}

impl<'a> Validator<'a> {
    pub(super) fn validate_value(
        &mut self,
        node: NodeRef<'a>,
        value: &Value,
        depth: usize,
    ) -> ValidationResult {
        self.validate_node(node, value, &mut EvaluatedIndexes::new(), depth)
    }

    /// Validates `value` against the JSON Schema `node`. Adds the indexes of the properties or
    /// items that it has evaluated to `evaluated`, which `unevaluatedProperties` and
    /// `unevaluatedItems` need.
    fn validate_node(
        &mut self,
        node: NodeRef<'a>,
        value: &Value,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        self.budget.spend(1)?;
        if depth > WALK_DEPTH_MAX {
            return Err(Failure::TooMuchWork);
        }

        let depth = depth + 1;
        match node.kind() {
            NodeKind::Any | NodeKind::Ref(_) => Ok(()),
            NodeKind::Never => fail("the schema allows no value here"),
            NodeKind::TypeKeywords(keywords) => {
                self.validate_constraints(&keywords.constraints, value)?;
                match value {
                    Value::Object(map) => {
                        self.validate_object(node, keywords, value, map, evaluated, depth)
                    }
                    Value::Array(items) => {
                        self.validate_array(node, keywords, items, evaluated, depth)
                    }
                    _ => Ok(()),
                }
            }
            NodeKind::Enum(values) if values.contains_key(&self.canonical_text(value)?) => Ok(()),
            NodeKind::Enum(values) => {
                fail_expected(format!("one of {}", list_names(values.keys())), value)
            }
            NodeKind::AllOf(ids) => ids
                .iter()
                .try_for_each(|&id| self.validate_node(node.node_at(id), value, evaluated, depth)),
            NodeKind::Union {
                branches,
                is_exclusive,
            } => self.validate_union(node, branches, *is_exclusive, value, evaluated, depth),
            NodeKind::Not(id) => {
                match self.find_mismatch(
                    node.node_at(*id),
                    value,
                    &mut EvaluatedIndexes::new(),
                    depth,
                )? {
                    None => fail("it fits the schema under \"not\""),
                    Some(_) => Ok(()),
                }
            }
            NodeKind::If([condition, then, otherwise]) => {
                let holds = self
                    .find_mismatch(node.node_at(*condition), value, evaluated, depth)?
                    .is_none();
                self.validate_node(
                    node.node_at(if holds { *then } else { *otherwise }),
                    value,
                    evaluated,
                    depth,
                )
            }
            NodeKind::Contains { id, min, max } => {
                self.validate_contains(node.node_at(*id), *min, *max, value, evaluated, depth)
            }
            NodeKind::PropertyNames(id) => {
                self.validate_property_names(node.node_at(*id), value, depth)
            }
            NodeKind::Unevaluated {
                inner,
                properties,
                items,
            } => {
                let mut inner_evaluated = EvaluatedIndexes::new();
                self.validate_node(node.node_at(*inner), value, &mut inner_evaluated, depth)?;
                let rest_schema = if value.is_object() {
                    *properties
                } else {
                    *items
                };
                if rest_schema != TRUE_SCHEMA {
                    self.validate_unevaluated(
                        node.node_at(rest_schema),
                        value,
                        &mut inner_evaluated,
                        depth,
                    )?;
                }
                self.budget.spend(inner_evaluated.len())?;
                evaluated.append(&mut inner_evaluated);
                Ok(())
            }
        }
    }

    /// Validates a value against a JSON subschema that it is allowed to fail, as under `not` or
    /// `anyOf`. Returns why the value is invalid, or `None` if it is valid.
    ///
    /// `evaluated` collects the indexes of the properties or items that were checked, for
    /// `unevaluatedProperties` and `unevaluatedItems`. A failed subschema adds none.
    fn find_mismatch(
        &mut self,
        node: NodeRef<'a>,
        value: &Value,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult<Option<ValidationError>> {
        let before = evaluated.len();
        match self.validate_node(node, value, evaluated, depth) {
            Err(Failure::Invalid(error)) => {
                evaluated.truncate(before);
                // Building the error took work, which grows with the length of its text.
                self.budget
                    .spend(STEPS_PER_FAILURE + (error.path.len() + error.problem.len()) / 16)?;
                Ok(Some(error))
            }
            other => other.map(|()| None),
        }
    }

    /// Validates JSON Schema's `anyOf`, or `oneOf` if `is_exclusive`. It does not stop at the first
    /// match. Each matching branch adds the properties or items that it checked to `evaluated`,
    /// which `unevaluatedProperties` and `unevaluatedItems` need.
    fn validate_union(
        &mut self,
        node: NodeRef<'a>,
        branches: &[NodeId],
        is_exclusive: bool,
        value: &Value,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        self.budget.spend(branches.len())?;
        let mut match_count = 0;
        let mut mismatches = Vec::new();
        for branch in branches
            .iter()
            .map(|&id| node.node_at(id))
            .filter(|branch| branch.types() & type_of(value) != 0)
        {
            match self.find_mismatch(branch, value, evaluated, depth)? {
                Some(error) => mismatches.push(error),
                None => match_count += 1,
            }
        }

        match (match_count, mismatches.as_slice()) {
            (2.., _) if is_exclusive => fail(format!(
                "it fits {match_count} branches of oneOf, and must fit one"
            )),
            (1.., _) => Ok(()),
            (_, []) => fail_expected(describe_types(node.types()), value),
            (_, [only]) => Err(Failure::Invalid(only.clone())),
            (_, [first, ..]) => fail(format!(
                "it fits no branch; in the first of its type, {first}"
            )),
        }
    }

    /// Validates the keywords that hold no subschema, such as `type`, the bounds and `required`.
    fn validate_constraints(
        &mut self,
        constraints: &'a Constraints,
        value: &Value,
    ) -> ValidationResult {
        if constraints.excluded_types & type_of(value) != 0 {
            return fail_expected(
                describe_types(ALL_TYPES & !constraints.excluded_types),
                value,
            );
        }
        for (bound, limit) in BOUNDS.iter().zip(&constraints.bounds) {
            let Some(limit) = limit else { continue };
            if bound.types & type_of(value) == 0 {
                continue;
            }
            let actual = match value {
                Value::Number(number) => number.clone(),
                Value::String(text) => {
                    // Counting characters is cheap, so it costs few steps of the work budget.
                    self.budget
                        .spend(text.len() / 256)
                        .map(|()| text.chars().count())?
                        .into()
                }
                Value::Array(items) => items.len().into(),
                _ => Number::from(value.as_object().map_or(0, Map::len)),
            };
            if !bound.allows(limit, &actual) {
                return fail(format!("{} is {limit}, found {actual}", bound.keyword));
            }
        }
        match (value, &constraints.multiple_of, &constraints.pattern) {
            (Value::Number(number), Some(unit), _) if !is_multiple(number, unit) => {
                fail_expected(format!("a multiple of {unit}"), value)
            }
            (Value::String(text), _, Some(pattern)) if !self.is_match(pattern, text)? => {
                fail_expected(format!("the pattern {}", excerpt(pattern)), value)
            }
            (Value::Array(items), ..) if constraints.unique_items => {
                self.validate_unique_items(items)
            }
            (Value::Object(map), ..) => self.validate_required(constraints, map),
            _ => Ok(()),
        }
    }

    fn validate_unique_items(&mut self, items: &[Value]) -> ValidationResult {
        let mut seen = HashMap::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(first) = seen.insert(self.canonical_text(item)?, index) {
                return fail(format!(
                    "the items must be unique, and {} is at {first} and {index}",
                    describe_value(item)
                ));
            }
        }
        Ok(())
    }

    /// Fails if the object lacks a property that `required` or `dependentRequired` demands.
    fn validate_required(
        &mut self,
        constraints: &Constraints,
        map: &Map<String, Value>,
    ) -> ValidationResult {
        let mut required_sets = vec![&constraints.required];
        for (name, dependents) in &constraints.dependent_required {
            required_sets.extend(self.has_property(map, name)?.then_some(dependents));
        }

        for name in required_sets.into_iter().flatten() {
            if !self.has_property(map, name)? {
                return fail("this required property is missing")
                    .map_err(|failure| failure.map(|error| error.in_field(name)));
            }
        }
        Ok(())
    }

    /// Validates each property of `object`, whose entries are `map`, and then the schemas that
    /// depend on its properties. Adds the indexes of the properties that a subschema applied to to
    /// `evaluated`.
    fn validate_object(
        &mut self,
        node: NodeRef<'a>,
        keywords: &'a TypeKeywords,
        object: &Value,
        map: &Map<String, Value>,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        for (index, (name, value)) in map.iter().enumerate() {
            let locate = |failure: Failure| failure.map(|error| error.in_field(name));
            self.budget.spend(1 + name.len() / BYTES_PER_STEP)?;
            let mut subschemas = Vec::from_iter(keywords.properties.get(name).copied());
            for (pattern, &id) in &keywords.pattern_properties {
                subschemas.extend(self.is_match(pattern, name).map_err(locate)?.then_some(id));
            }

            if subschemas.is_empty() && keywords.additional_properties == FALSE_SCHEMA {
                let problem = format!(
                    "the schema has no such property; it has {}",
                    list_names(&keywords.property_order)
                );
                return fail(if keywords.property_order.is_empty() {
                    "the schema has no such property"
                } else {
                    &problem
                })
                .map_err(locate);
            }

            // An absent `additionalProperties` evaluates nothing. An explicit `true` does, which
            // `fully_evaluated_types` records.
            if subschemas.is_empty()
                && (keywords.additional_properties != TRUE_SCHEMA
                    || keywords.fully_evaluated_types & OBJECT != 0)
            {
                subschemas.push(keywords.additional_properties);
            }

            for id in subschemas {
                self.validate_value(node.node_at(id), value, depth)
                    .map_err(locate)?;
                evaluated.push(index);
            }
        }
        for (name, &id) in &keywords.dependent_schemas {
            if self.has_property(map, name)? {
                self.validate_node(node.node_at(id), object, evaluated, depth)?;
            }
        }
        Ok(())
    }

    /// Validates the items of an array against `prefixItems` and `items`. Adds the index of each
    /// checked item to `evaluated`, which `unevaluatedItems` needs.
    fn validate_array(
        &mut self,
        node: NodeRef<'a>,
        keywords: &TypeKeywords,
        items: &[Value],
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        // An absent `items` evaluates nothing after the prefix. An explicit `items: true` does,
        // which `fully_evaluated_types` records.
        let evaluates_all_items =
            keywords.items != TRUE_SCHEMA || keywords.fully_evaluated_types & ARRAY != 0;
        for (index, item) in items
            .iter()
            .enumerate()
            .take_while(|&(index, _)| evaluates_all_items || index < keywords.prefix_items.len())
        {
            self.validate_value(node.node_at(keywords.item_schema(index)), item, depth)
                .map_err(|failure| failure.map(|error| error.in_item(index)))?;
            evaluated.push(index);
        }
        Ok(())
    }

    /// Validates JSON Schema's `contains`: between `min` and `max` items of an array must match
    /// `node`. Adds their indexes to `evaluated`, so that `unevaluatedItems` skips them.
    fn validate_contains(
        &mut self,
        node: NodeRef<'a>,
        min: u64,
        max: u64,
        value: &Value,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        let Value::Array(items) = value else {
            return Ok(());
        };
        let mut match_count = 0;
        for (index, item) in items.iter().enumerate() {
            if self
                .find_mismatch(node, item, &mut EvaluatedIndexes::new(), depth)?
                .is_none()
            {
                evaluated.push(index);
                match_count += 1;
            }
        }

        let (side, limit) = if match_count < min {
            ("least", min)
        } else {
            ("most", max)
        };
        if (min..=max).contains(&match_count) {
            return Ok(());
        }
        fail(format!(
            "at {side} {limit} of the items must fit \"contains\", found {match_count}"
        ))
    }

    /// Validates `propertyNames`: each property name of an object must match `node`.
    fn validate_property_names(
        &mut self,
        node: NodeRef<'a>,
        value: &Value,
        depth: usize,
    ) -> ValidationResult {
        for name in value.as_object().into_iter().flat_map(Map::keys) {
            self.budget.spend(name.len() / BYTES_PER_STEP)?;
            let locate = |error: ValidationError| {
                ValidationError::at_path("", format!("as a name, {error}")).in_field(name)
            };
            self.validate_value(node, &Value::from(name.as_str()), depth)
                .map_err(|failure| failure.map(locate))?;
        }
        Ok(())
    }

    /// Validates `unevaluatedProperties` or `unevaluatedItems`: those whose index is not in
    /// `evaluated` must match `node`, and are then added to it.
    fn validate_unevaluated(
        &mut self,
        node: NodeRef<'a>,
        value: &Value,
        evaluated: &mut EvaluatedIndexes,
        depth: usize,
    ) -> ValidationResult {
        let done = HashSet::<usize>::from_iter(evaluated.iter().copied());
        let properties = value
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, child)| (Some(name), child));
        let items = value
            .as_array()
            .into_iter()
            .flatten()
            .map(|item| (None, item));
        for (index, (name, child)) in properties
            .chain(items)
            .enumerate()
            .filter(|(index, _)| !done.contains(index))
        {
            let locate = |error: ValidationError| match name {
                Some(name) => error.in_field(name),
                None => error.in_item(index),
            };
            self.validate_value(node, child, depth)
                .map_err(|failure| failure.map(locate))?;
            evaluated.push(index);
        }
        Ok(())
    }

    fn has_property(&mut self, map: &Map<String, Value>, name: &str) -> ValidationResult<bool> {
        self.budget.spend(1 + name.len() / BYTES_PER_STEP)?;
        Ok(map.contains_key(name))
    }

    fn canonical_text(&mut self, value: &Value) -> ValidationResult<String> {
        let text = canonical_text(value);
        self.budget
            .spend(1 + text.len() / if value.is_string() { BYTES_PER_STEP } else { 4 })?;
        Ok(text)
    }

    /// Whether the regular expression `pattern` matches somewhere in `text`. A pattern that cannot
    /// be compiled leaves the validation without a verdict.
    fn is_match(&mut self, pattern: &'a str, text: &str) -> ValidationResult<bool> {
        self.patterns
            .is_match(pattern, text, self.budget)?
            .ok_or_else(|| {
                let reason =
                    "it is too large, or needs look-around, back-references or Unicode classes";
                Failure::Undecidable(ValidationError::at_path(
                    "",
                    format!("cannot check the pattern {}: {reason}", excerpt(pattern)),
                ))
            })
    }
}
