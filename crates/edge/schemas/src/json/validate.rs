//! Whether a value fits a schema, and if not, which field does not.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use serde_json::{Map, Number, Value};

use super::nodes::{ANY, At, Checks, Id, Kind, NEVER, Plain, type_of};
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
    fn map(self, place: impl FnOnce(Misfit) -> Misfit) -> Failure {
        match self {
            Failure::Misfit(it) => Failure::Misfit(place(it)),
            Failure::Unchecked(it) => Failure::Unchecked(place(it)),
            Failure::TooMuchWork => self,
        }
    }
}

type Outcome<T = ()> = Result<T, Failure>;
/// The positions of the value's properties or items that a keyword has evaluated.
type Marks = Vec<usize>;

fn fail<T>(problem: impl Display) -> Outcome<T> {
    Err(Failure::Misfit(Misfit::at("", problem)))
}

fn wants(what: impl Display, value: &Value) -> Outcome {
    Err(Failure::Misfit(expected(what, value)))
}

pub(super) fn validate(schema: At<'_>, value: &Value) -> Result<(), Misfit> {
    let mut it = Validator { patterns: Patterns::default(), budget: &mut Budget::default() };
    it.value(schema, value, 0).map_err(|failure| match failure {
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
    pub(super) fn value(&mut self, at: At<'a>, value: &Value, depth: usize) -> Outcome {
        self.check(at, value, &mut Marks::new(), depth)
    }

    fn check(&mut self, at: At<'a>, value: &Value, marks: &mut Marks, depth: usize) -> Outcome {
        self.budget.spend(1)?;
        if depth > WALK_DEPTH_MAX {
            return Err(Failure::TooMuchWork);
        }

        let depth = depth + 1;
        match at.kind() {
            Kind::Any | Kind::Ref(_) => Ok(()),
            Kind::Never => fail("the schema allows no value here"),
            Kind::Plain(plain) => {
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
            Kind::Not(id) => match self.attempt(at.to(*id), value, &mut Marks::new(), depth)? {
                None => fail("it fits the schema under \"not\""),
                Some(_) => Ok(()),
            },
            Kind::If([condition, then, otherwise]) => {
                let holds = self.attempt(at.to(*condition), value, marks, depth)?.is_none();
                self.check(at.to(if holds { *then } else { *otherwise }), value, marks, depth)
            }
            Kind::Contains { id, min, max } => {
                self.contains(at.to(*id), (*min, *max), value, marks, depth)
            }
            Kind::PropertyNames(id) => self.names(at.to(*id), value, depth),
            Kind::Unevaluated { inner, properties, items } => {
                let mut own = Marks::new();
                self.check(at.to(*inner), value, &mut own, depth)?;
                let rest = if value.is_object() { *properties } else { *items };
                if rest != ANY {
                    self.unevaluated(at.to(rest), value, &mut own, depth)?;
                }
                self.budget.spend(own.len())?;
                marks.append(&mut own);
                Ok(())
            }
        }
    }

    /// Why the value does not fit, where that is no error yet.
    fn attempt(
        &mut self,
        at: At<'a>,
        value: &Value,
        marks: &mut Marks,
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

    fn union(
        &mut self,
        at: At<'a>,
        branches: &[Id],
        is_exclusive: bool,
        value: &Value,
        marks: &mut Marks,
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

    fn checks(&mut self, checks: &'a Checks, value: &Value) -> Outcome {
        if checks.refused & type_of(value) != 0 {
            return wants(type_words(ALL_TYPES & !checks.refused), value);
        }
        for (bound, limit) in BOUNDS.iter().zip(&checks.bounds) {
            let Some(limit) = limit.as_ref().filter(|_| bound.types & type_of(value) != 0) else {
                continue;
            };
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

    fn required(&mut self, checks: &Checks, map: &Map<String, Value>) -> Outcome {
        let mut wanted = vec![&checks.required];
        for (name, others) in &checks.needs {
            wanted.extend(self.has(map, name)?.then_some(others));
        }

        for name in wanted.into_iter().flatten() {
            if !self.has(map, name)? {
                return fail("this required property is missing")
                    .map_err(|it| it.map(|it| it.in_field(name)));
            }
        }
        Ok(())
    }

    fn object(
        &mut self,
        at: At<'a>,
        plain: &'a Plain,
        whole: &Value,
        map: &Map<String, Value>,
        marks: &mut Marks,
        depth: usize,
    ) -> Outcome {
        for (index, (name, value)) in map.iter().enumerate() {
            let place = |it: Failure| it.map(|it| it.in_field(name));
            self.budget.spend(1 + name.len() / 64)?;
            let mut ids = Vec::from_iter(plain.properties.get(name).copied());
            for (pattern, &id) in &plain.patterns {
                ids.extend(self.finds(pattern, name).map_err(place)?.then_some(id));
            }

            if ids.is_empty() && plain.additional == NEVER {
                let problem =
                    format!("the schema has no such property; it has {}", listed(&plain.order));
                return fail(if plain.order.is_empty() {
                    "the schema has no such property"
                } else {
                    &problem
                })
                .map_err(place);
            }

            if ids.is_empty() && (plain.additional != ANY || plain.evaluates & OBJECT != 0) {
                ids.push(plain.additional);
            }

            for id in ids {
                self.value(at.to(id), value, depth).map_err(place)?;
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

    fn array(
        &mut self,
        at: At<'a>,
        plain: &Plain,
        items: &[Value],
        marks: &mut Marks,
        depth: usize,
    ) -> Outcome {
        let has_rest = plain.items != ANY || plain.evaluates & ARRAY != 0;
        for (index, item) in
            items.iter().enumerate().take_while(|it| has_rest || it.0 < plain.prefix.len())
        {
            self.value(at.to(plain.item(index)), item, depth)
                .map_err(|it| it.map(|it| it.in_item(index)))?;
            marks.push(index);
        }
        Ok(())
    }

    fn contains(
        &mut self,
        at: At<'a>,
        (min, max): (u64, u64),
        value: &Value,
        marks: &mut Marks,
        depth: usize,
    ) -> Outcome {
        let Value::Array(items) = value else { return Ok(()) };
        let mut found = 0;
        for (index, item) in items.iter().enumerate() {
            if self.attempt(at, item, &mut Marks::new(), depth)?.is_none() {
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

    fn names(&mut self, at: At<'a>, value: &Value, depth: usize) -> Outcome {
        for name in value.as_object().into_iter().flat_map(Map::keys) {
            self.budget.spend(name.len() / 64)?;
            let place = |it: Misfit| Misfit::at("", format!("as a name, {it}")).in_field(name);
            self.value(at, &Value::from(name.as_str()), depth).map_err(|it| it.map(place))?;
        }
        Ok(())
    }

    fn unevaluated(
        &mut self,
        at: At<'a>,
        value: &Value,
        marks: &mut Marks,
        depth: usize,
    ) -> Outcome {
        let done = HashSet::<usize>::from_iter(marks.iter().copied());
        let properties = value.as_object().into_iter().flatten().map(|it| (Some(it.0), it.1));
        let items = value.as_array().into_iter().flatten().map(|it| (None, it));
        for (index, (name, part)) in
            properties.chain(items).enumerate().filter(|it| !done.contains(&it.0))
        {
            let place = |it: Misfit| match name {
                Some(name) => it.in_field(name),
                None => it.in_item(index),
            };
            self.value(at, part, depth).map_err(|it| it.map(place))?;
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
