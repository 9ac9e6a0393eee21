//! Whether a value fits a schema, and if not, which field does not.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use serde_json::{Map, Number, Value};

use super::nodes::{ANY, Checks, Id, Kind, NEVER, NodeRef, TypeKeywords, type_of};
use super::numbers::{BOUNDS, canonical, is_multiple};
use super::patterns::Patterns;
use super::types::{ALL_TYPES, ARRAY, OBJECT, type_words};
use crate::limits::WALK_DEPTH_MAX;
use crate::outcomes::{Budget, Misfit, TooMuchWork, expected};
use crate::values::{listed, short, shown};

/// A failed attempt builds a message, which costs more than a step.
const STEPS_PER_FAILURE: usize = 5;

pub(super) enum Failure {
    Misfit(Misfit),
    /// There is no verdict, so `not` and `anyOf` must pass this on.
    Unchecked(Misfit),
    TooMuchWork,
}

impl From<TooMuchWork> for Failure {
    fn from(_: TooMuchWork) -> Failure {
        Failure::TooMuchWork
    }
}

impl Failure {
    fn map(self, locate: impl FnOnce(Misfit) -> Misfit) -> Failure {
        match self {
            Failure::Misfit(it) => Failure::Misfit(locate(it)),
            Failure::Unchecked(it) => Failure::Unchecked(locate(it)),
            Failure::TooMuchWork => self,
        }
    }
}

type Outcome<T = ()> = Result<T, Failure>;
/// The positions of the value's properties or items that a keyword has evaluated.
type EvaluatedIndexes = Vec<usize>;

fn fail<T>(problem: impl Display) -> Outcome<T> {
    Err(Failure::Misfit(Misfit::at("", problem)))
}

fn wants(what: impl Display, value: &Value) -> Outcome {
    Err(Failure::Misfit(expected(what, value)))
}

pub(super) fn validate(schema: NodeRef<'_>, value: &Value) -> Result<(), Misfit> {
    let mut validator = Validator { patterns: Patterns::default(), budget: &mut Budget::default() };
    validator.value(schema, value, 0).map_err(|failure| match failure {
        Failure::Misfit(it) | Failure::Unchecked(it) => it,
        Failure::TooMuchWork => {
            Misfit::at("", "checking it takes too many steps, or goes too deep")
        }
    })
}

pub(super) struct Validator<'a> {
    pub(super) patterns: Patterns<'a>,
    pub(super) budget: &'a mut Budget,
}

impl<'a> Validator<'a> {
    pub(super) fn value(&mut self, at: NodeRef<'a>, value: &Value, depth: usize) -> Outcome {
        self.check(at, value, &mut EvaluatedIndexes::new(), depth)
    }

    /// Validates `value` against the node `at`, and adds the properties or items that it has evaluated to `marks`.
    fn check(
        &mut self,
        at: NodeRef<'a>,
        value: &Value,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        self.budget.spend(1)?;
        if depth > WALK_DEPTH_MAX {
            return Err(Failure::TooMuchWork);
        }

        let depth = depth + 1;
        match at.kind() {
            Kind::Any | Kind::Ref(_) => Ok(()),
            Kind::Never => fail("the schema allows no value here"),
            Kind::TypeKeywords(plain) => {
                self.checks(&plain.checks, value)?;
                match value {
                    Value::Object(map) => self.object(at, plain, value, map, marks, depth),
                    Value::Array(items) => self.array(at, plain, items, marks, depth),
                    _ => Ok(()),
                }
            }
            Kind::Enum(values) if values.contains_key(&self.canonical(value)?) => Ok(()),
            Kind::Enum(values) => wants(format!("one of {}", listed(values.keys())), value),
            Kind::All(ids) => {
                ids.iter().try_for_each(|&id| self.check(at.to(id), value, marks, depth))
            }
            Kind::Union { branches, is_exclusive } => {
                self.union(at, branches, *is_exclusive, value, marks, depth)
            }
            Kind::Not(id) => {
                match self.attempt(at.to(*id), value, &mut EvaluatedIndexes::new(), depth)? {
                    None => fail("it fits the schema under \"not\""),
                    Some(_) => Ok(()),
                }
            }
            Kind::If([condition, then, otherwise]) => {
                let holds = self.attempt(at.to(*condition), value, marks, depth)?.is_none();
                self.check(at.to(if holds { *then } else { *otherwise }), value, marks, depth)
            }
            Kind::Contains { id, min, max } => {
                self.contains(at.to(*id), *min, *max, value, marks, depth)
            }
            Kind::PropertyNames(id) => self.names(at.to(*id), value, depth),
            Kind::Unevaluated { inner, properties, items } => {
                let mut evaluated = EvaluatedIndexes::new();
                self.check(at.to(*inner), value, &mut evaluated, depth)?;
                let rest = if value.is_object() { *properties } else { *items };
                if rest != ANY {
                    self.unevaluated(at.to(rest), value, &mut evaluated, depth)?;
                }
                self.budget.spend(evaluated.len())?;
                marks.append(&mut evaluated);
                Ok(())
            }
        }
    }

    /// Validates a value where a mismatch is no error yet, as under `not` or `anyOf`. Returns the mismatch, and then leaves `marks`
    /// unchanged.
    fn attempt(
        &mut self,
        at: NodeRef<'a>,
        value: &Value,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome<Option<Misfit>> {
        let before = marks.len();
        match self.check(at, value, marks, depth) {
            Err(Failure::Misfit(misfit)) => {
                marks.truncate(before);
                self.budget
                    .spend(STEPS_PER_FAILURE + (misfit.path.len() + misfit.problem.len()) / 16)?;
                Ok(Some(misfit))
            }
            other => other.map(|()| None),
        }
    }

    /// Validates `anyOf`, or `oneOf` if `is_exclusive`. It tries every branch of the value's type, because each can evaluate
    /// properties.
    fn union(
        &mut self,
        at: NodeRef<'a>,
        branches: &[Id],
        is_exclusive: bool,
        value: &Value,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        self.budget.spend(branches.len())?;
        let mut fitting = 0;
        let mut misfits = Vec::new();
        for branch in
            branches.iter().map(|&id| at.to(id)).filter(|it| it.types() & type_of(value) != 0)
        {
            match self.attempt(branch, value, marks, depth)? {
                Some(misfit) => misfits.push(misfit),
                None => fitting += 1,
            }
        }

        match (fitting, misfits.as_slice()) {
            (2.., _) if is_exclusive => {
                fail(format!("it fits {fitting} branches of oneOf, and must fit one"))
            }
            (1.., _) => Ok(()),
            (_, []) => wants(type_words(at.types()), value),
            (_, [only]) => Err(Failure::Misfit(only.clone())),
            (_, [first, ..]) => {
                fail(format!("it fits no branch; in the first of its type, {first}"))
            }
        }
    }

    /// Validates the keywords that hold no subschema, such as `type`, the bounds and `required`.
    fn checks(&mut self, checks: &'a Checks, value: &Value) -> Outcome {
        if checks.refused & type_of(value) != 0 {
            return wants(type_words(ALL_TYPES & !checks.refused), value);
        }
        for (bound, limit) in BOUNDS.iter().zip(&checks.bounds) {
            let Some(limit) = limit else { continue };
            if bound.types & type_of(value) == 0 {
                continue;
            }
            let found = match value {
                Value::Number(it) => it.clone(),
                Value::String(it) => {
                    self.budget.spend(it.len() / 256).map(|()| it.chars().count())?.into()
                }
                Value::Array(it) => it.len().into(),
                _ => Number::from(value.as_object().map_or(0, Map::len)),
            };
            if !bound.allows(limit, &found) {
                return fail(format!("{} is {limit}, found {found}", bound.keyword));
            }
        }
        match (value, &checks.multiple_of, &checks.pattern) {
            (Value::Number(it), Some(unit), _) if !is_multiple(it, unit) => {
                wants(format!("a multiple of {unit}"), value)
            }
            (Value::String(it), _, Some(pattern)) if !self.finds(pattern, it)? => {
                wants(format!("the pattern {}", short(pattern)), value)
            }
            (Value::Array(items), ..) if checks.is_unique => self.unique(items),
            (Value::Object(map), ..) => self.required(checks, map),
            _ => Ok(()),
        }
    }

    fn unique(&mut self, items: &[Value]) -> Outcome {
        let mut seen = HashMap::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(first) = seen.insert(self.canonical(item)?, index) {
                return fail(format!(
                    "the items must be unique, and {} is at {first} and {index}",
                    shown(item)
                ));
            }
        }
        Ok(())
    }

    /// Fails if the object lacks a property that `required` or `dependentRequired` demands.
    fn required(&mut self, checks: &Checks, map: &Map<String, Value>) -> Outcome {
        let mut wanted = vec![&checks.required];
        for (name, others) in &checks.needs {
            wanted.extend(self.has(map, name)?.then_some(others));
        }

        for name in wanted.into_iter().flatten() {
            if !self.has(map, name)? {
                return fail("this required property is missing")
                    .map_err(|failure| failure.map(|misfit| misfit.in_field(name)));
            }
        }
        Ok(())
    }

    /// Validates each property of the object `whole`, whose entries are `map`, and then the schemas that depend on its properties.
    fn object(
        &mut self,
        at: NodeRef<'a>,
        plain: &'a TypeKeywords,
        whole: &Value,
        map: &Map<String, Value>,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        for (index, (name, value)) in map.iter().enumerate() {
            let locate = |failure: Failure| failure.map(|misfit| misfit.in_field(name));
            self.budget.spend(1 + name.len() / 64)?;
            let mut ids = Vec::from_iter(plain.properties.get(name).copied());
            for (pattern, &id) in &plain.patterns {
                ids.extend(self.finds(pattern, name).map_err(locate)?.then_some(id));
            }

            if ids.is_empty() && plain.additional == NEVER {
                let problem =
                    format!("the schema has no such property; it has {}", listed(&plain.order));
                return fail(if plain.order.is_empty() {
                    "the schema has no such property"
                } else {
                    &problem
                })
                .map_err(locate);
            }

            if ids.is_empty() && (plain.additional != ANY || plain.evaluates & OBJECT != 0) {
                ids.push(plain.additional);
            }

            for id in ids {
                self.value(at.to(id), value, depth).map_err(locate)?;
                marks.push(index);
            }
        }
        for (name, &id) in &plain.dependents {
            if self.has(map, name)? {
                self.check(at.to(id), whole, marks, depth)?;
            }
        }
        Ok(())
    }

    /// Validates the items of an array against their subschemas, and adds the indexes of the evaluated ones to `marks`.
    fn array(
        &mut self,
        at: NodeRef<'a>,
        plain: &TypeKeywords,
        items: &[Value],
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        let has_rest = plain.items != ANY || plain.evaluates & ARRAY != 0;
        for (index, item) in
            items.iter().enumerate().take_while(|it| has_rest || it.0 < plain.prefix.len())
        {
            self.value(at.to(plain.item(index)), item, depth)
                .map_err(|failure| failure.map(|misfit| misfit.in_item(index)))?;
            marks.push(index);
        }
        Ok(())
    }

    /// Validates `contains`: between `min` and `max` items of an array must fit the node `at`.
    fn contains(
        &mut self,
        at: NodeRef<'a>,
        min: u64,
        max: u64,
        value: &Value,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        let Value::Array(items) = value else { return Ok(()) };
        let mut found = 0;
        for (index, item) in items.iter().enumerate() {
            if self.attempt(at, item, &mut EvaluatedIndexes::new(), depth)?.is_none() {
                marks.push(index);
                found += 1;
            }
        }

        let (side, limit) = if found < min { ("least", min) } else { ("most", max) };
        if (min..=max).contains(&found) {
            return Ok(());
        }
        fail(format!("at {side} {limit} of the items must fit \"contains\", found {found}"))
    }

    /// Validates each property name of an object against the node `at`.
    fn names(&mut self, at: NodeRef<'a>, value: &Value, depth: usize) -> Outcome {
        for name in value.as_object().into_iter().flat_map(Map::keys) {
            self.budget.spend(name.len() / 64)?;
            let locate = |it: Misfit| Misfit::at("", format!("as a name, {it}")).in_field(name);
            self.value(at, &Value::from(name.as_str()), depth).map_err(|it| it.map(locate))?;
        }
        Ok(())
    }

    /// Validates the properties or items that are not in `marks` against the node `at`, and marks them.
    fn unevaluated(
        &mut self,
        at: NodeRef<'a>,
        value: &Value,
        marks: &mut EvaluatedIndexes,
        depth: usize,
    ) -> Outcome {
        let done = HashSet::<usize>::from_iter(marks.iter().copied());
        let properties = value.as_object().into_iter().flatten().map(|it| (Some(it.0), it.1));
        let items = value.as_array().into_iter().flatten().map(|it| (None, it));
        for (index, (name, part)) in
            properties.chain(items).enumerate().filter(|it| !done.contains(&it.0))
        {
            let locate = |it: Misfit| match name {
                Some(name) => it.in_field(name),
                None => it.in_item(index),
            };
            self.value(at, part, depth).map_err(|it| it.map(locate))?;
            marks.push(index);
        }
        Ok(())
    }

    fn has(&mut self, map: &Map<String, Value>, name: &str) -> Outcome<bool> {
        self.budget.spend(1 + name.len() / 64)?;
        Ok(map.contains_key(name))
    }

    fn canonical(&mut self, value: &Value) -> Outcome<String> {
        let text = canonical(value);
        self.budget.spend(1 + text.len() / if value.is_string() { 64 } else { 4 })?;
        Ok(text)
    }

    fn finds(&mut self, pattern: &'a str, text: &str) -> Outcome<bool> {
        self.patterns.finds(pattern, text, self.budget)?.ok_or_else(|| {
            let why = "it is too large, or needs look-around, back-references or Unicode classes";
            Failure::Unchecked(Misfit::at(
                "",
                format!("cannot check the pattern {}: {why}", short(pattern)),
            ))
        })
    }
}
