//! Whether a reader can read what a writer writes, by the rules of Java's `SchemaCompatibility`.
//!
//! The first pass visits pairs of types in Java's order, because a pair in progress counts as compatible and so the
//! order can decide. The second pass puts the faults into words.

use std::collections::{HashMap, HashSet};

use super::schema::Schema;
use super::types::{Enum, Field, Id, Kind, Record, Type, Types};
use crate::limits::{BREAKS_MAX, WALK_DEPTH_MAX};
use crate::outcomes::{Break, Budget, TooMuchWork};
use crate::values::{joined, listed, short};

/// Remembering a pair costs more than a step, so that the budget also bounds memory.
const STEPS_PER_PAIR: usize = 10;

/// The reader's type and the writer's.
type Pair = (Id, Id);

#[derive(Clone, Copy)]
enum Fault<'a> {
    Type,
    Name,
    Size(usize, usize),
    Symbols(&'a Enum, &'a Enum),
    NoDefault(&'a Field),
    /// The writer's type that no branch reads.
    NoBranch(Id),
    /// A pair of parts has faults. The text is its step in the path.
    Inside(&'a str, Pair),
}

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    budget: &'a mut Budget,
    /// A pair in progress has no faults yet.
    seen: HashMap<Pair, Vec<Fault<'a>>>,
    /// The first field whose name and aliases match several of the writer's. Java fails on it, even within a branch that it only tries.
    ambiguous: Option<Break>,
}

/// Lists why `reader` cannot read what `writer` writes. Empty if they are compatible.
pub(super) fn breaks(
    reader: &Schema,
    writer: &Schema,
    budget: &mut Budget,
) -> Result<Vec<Break>, TooMuchWork> {
    let pair = (reader.root, writer.root);
    let reader = &reader.types;
    let writer = &writer.types;
    let mut comparison =
        Comparison { reader, writer, budget, seen: HashMap::new(), ambiguous: None };
    comparison.fits(pair, 0)?;
    if let Some(ambiguous) = comparison.ambiguous {
        return Ok(vec![ambiguous]);
    }

    let top = reader.get(pair.0).named.as_ref().map_or(String::new(), |it| short(it.name.short()));
    comparison.explain(pair, top)
}

impl<'a> Comparison<'a> {
    /// Whether the reader's type of `pair` can read the writer's. Results for composite types are cached, which also ends recursion.
    fn fits(&mut self, pair: Pair, depth: usize) -> Result<bool, TooMuchWork> {
        self.budget.spend(1)?;
        if depth > WALK_DEPTH_MAX {
            return Err(TooMuchWork);
        }
        if !(self.reader.kind(pair.0).has_parts() && self.writer.kind(pair.1).has_parts()) {
            return Ok(self.faults(pair, depth + 1)?.is_empty());
        }
        if let Some(faults) = self.seen.get(&pair) {
            return Ok(faults.is_empty());
        }

        self.seen.insert(pair, Vec::new());
        let mut faults = self.faults(pair, depth + 1)?;
        faults.truncate(BREAKS_MAX);
        faults.shrink_to_fit();
        self.budget.spend(STEPS_PER_PAIR + faults.len())?;
        let fits = faults.is_empty();
        self.seen.insert(pair, faults);
        Ok(fits)
    }

    /// Finds the incompatibilities of one pair of types, by Avro's rules of schema resolution.
    fn faults(&mut self, pair: Pair, depth: usize) -> Result<Vec<Fault<'a>>, TooMuchWork> {
        let reader = self.reader.get(pair.0);
        let writer = self.writer.get(pair.1);
        let mut faults = Vec::new();
        if reader.kind.word() == writer.kind.word() && !self.names_match(reader, writer)? {
            faults.push(Fault::Name);
        }

        match (&reader.kind, &writer.kind) {
            (Kind::Union(of_reader), Kind::Union(branches)) => {
                for &branch in branches {
                    if !self.fits((pair.0, branch), depth)? {
                        self.no_branch(of_reader, branch, &mut faults)?;
                    }
                }
            }
            (_, Kind::Union(branches)) => {
                for &branch in branches {
                    faults.extend(self.inside("", (pair.0, branch), depth)?);
                }
            }
            (Kind::Union(of_reader), _) => {
                for &branch in of_reader {
                    if self.fits((branch, pair.1), depth)? {
                        return Ok(faults);
                    }
                }
                self.no_branch(of_reader, pair.1, &mut faults)?;
            }
            (Kind::Array(of_reader), Kind::Array(of_writer))
            | (Kind::Map(of_reader), Kind::Map(of_writer)) => {
                faults.extend(self.inside("[]", (*of_reader, *of_writer), depth)?);
            }
            (Kind::Record(of_reader), Kind::Record(of_writer)) => {
                for field in &of_reader.fields {
                    faults.extend(self.field(field, of_writer, pair, depth)?);
                }
            }
            (Kind::Enum(of_reader), Kind::Enum(of_writer)) => {
                self.budget.spend(of_writer.symbols.iter().map(|it| cost(it)).sum())?;
                if of_reader.default.is_none() && missing(of_reader, of_writer).next().is_some() {
                    faults.push(Fault::Symbols(of_reader, of_writer));
                }
            }
            (Kind::Fixed(of_reader), Kind::Fixed(of_writer)) if of_reader != of_writer => {
                faults.push(Fault::Size(*of_reader, *of_writer));
            }
            (Kind::Long, Kind::Int)
            | (Kind::Float, Kind::Int | Kind::Long)
            | (Kind::Double, Kind::Int | Kind::Long | Kind::Float)
            | (Kind::Bytes, Kind::String)
            | (Kind::String, Kind::Bytes) => {}
            (of_reader, of_writer) if of_reader.word() == of_writer.word() => {}
            _ => faults.push(Fault::Type),
        }
        Ok(faults)
    }

    /// Compares a nested pair of types. If they are incompatible, returns a fault that leads to them by the path element `step`.
    fn inside(
        &mut self,
        step: &'a str,
        pair: Pair,
        depth: usize,
    ) -> Result<Option<Fault<'a>>, TooMuchWork> {
        Ok((!self.fits(pair, depth)?).then_some(Fault::Inside(step, pair)))
    }

    /// Records that none of the reader's `branches` reads the type `written`. Java only says that a branch is missing. The cause is
    /// usually in the branch of the same name, so that branch's faults are added.
    fn no_branch(
        &mut self,
        branches: &[Id],
        written: Id,
        faults: &mut Vec<Fault<'a>>,
    ) -> Result<(), TooMuchWork> {
        let name = self.writer.get(written).short_name();
        self.budget.spend(branches.len() * cost(name))?;
        let twin = branches.iter().find(|&&it| self.reader.get(it).short_name() == name);
        faults.push(Fault::NoBranch(written));
        faults.extend(twin.map(|&it| Fault::Inside("", (it, written))));
        Ok(())
    }

    /// Whether the reader's type has the writer's name, or an alias for it. Types without names always match.
    fn names_match(&mut self, reader: &Type, writer: &Type) -> Result<bool, TooMuchWork> {
        let (Some(of_reader), Some(of_writer)) = (&reader.named, &writer.named) else {
            return Ok(true);
        };
        self.budget.spend(
            cost(&of_reader.name.0) + (1 + of_reader.aliases.len()) * cost(&of_writer.name.0),
        )?;
        // In Java, no alias leads from a namespace to a type without one.
        let is_reachable = of_reader.name.space().is_empty() || !of_writer.name.space().is_empty();
        Ok(of_reader.name.short() == of_writer.name.short()
            || (is_reachable && of_reader.aliases.contains(&of_writer.name)))
    }

    /// Compares one of the reader's fields with the writer's field of the same name or alias. Without one, it needs a default.
    fn field(
        &mut self,
        field: &'a Field,
        writer: &'a Record,
        records: Pair,
        depth: usize,
    ) -> Result<Option<Fault<'a>>, TooMuchWork> {
        let names = || [&field.name].into_iter().chain(&field.aliases);
        self.budget.spend(names().map(|it| cost(it)).sum())?;
        let mut written = names().filter_map(|it| writer.field(it));
        match (written.next(), written.next()) {
            (Some(one), None) => self.inside(&field.name, (field.id, one.id), depth),
            (None, _) => Ok(field.default.is_none().then_some(Fault::NoDefault(field))),
            (Some(one), Some(other)) => {
                let record = self.reader.get(records.0);
                self.ambiguous.get_or_insert_with(|| Break {
                    rule: "AMBIGUOUS_FIELD_ALIAS",
                    path: joined(&short(record.short_name()), &short(&field.name)),
                    problem: format!(
                        "the reader's field and its aliases match both {} and {} of the writer",
                        short(&one.name),
                        short(&other.name)
                    ),
                    fix: format!("Remove the alias {}", short(&other.name)),
                });
                Ok(None)
            }
        }
    }

    /// Follows the recorded faults from the pair `top`, and turns them into at most [`BREAKS_MAX`] messages with their paths.
    fn explain(&mut self, top: Pair, path: String) -> Result<Vec<Break>, TooMuchWork> {
        let mut breaks = Vec::new();
        let mut explained = HashSet::new();
        let mut waiting = vec![(Fault::Inside("", top), top, path)];
        while breaks.len() < BREAKS_MAX
            && let Some((fault, pair, path)) = waiting.pop()
        {
            let Fault::Inside(step, inner) = fault else {
                breaks.extend(self.worded(fault, pair, path));
                continue;
            };
            if explained.insert(inner) {
                let known = self.seen.get(&inner).cloned();
                let faults = known.map_or_else(|| self.faults(inner, 0), Ok)?;
                let path = joined(&path, &short(step));
                self.budget.spend(faults.len() * cost(&path))?;
                waiting.extend(faults.into_iter().rev().map(|it| (it, inner, path.clone())));
            }
        }
        Ok(breaks)
    }

    /// Puts a fault into words: Java's name of the rule, the problem and a fix. `None` for a fault that only leads to others.
    fn worded(&self, fault: Fault<'_>, pair: Pair, mut path: String) -> Option<Break> {
        let reader = self.reader.get(pair.0);
        let writer = self.writer.get(pair.1);
        let of_reader = reader.described();
        let of_writer = writer.described();
        let (rule, problem, fix) = match fault {
            Fault::Inside(..) => return None,
            Fault::Type => (
                "TYPE_MISMATCH",
                format!("the writer has {of_writer}, which the reader's {of_reader} cannot read"),
                "Keep the type, let the reader have a union of both, or add a new field with a default".to_owned(),
            ),
            Fault::Name => (
                "NAME_MISMATCH",
                format!("the reader has {of_reader}, and the writer {of_writer}"),
                format!("Keep the name, or give the reader's type the alias {}", short(writer.full_name())),
            ),
            Fault::Size(of_reader, of_writer) => (
                "FIXED_SIZE_MISMATCH",
                format!("the reader has {of_reader} bytes, and the writer {of_writer}"),
                "Keep the size, or add a new field with a default".to_owned(),
            ),
            Fault::Symbols(of_reader, of_writer) => (
                "MISSING_ENUM_SYMBOLS",
                format!("the reader's enum lacks {}", listed(missing(of_reader, of_writer))),
                "Keep these symbols in the reader's enum, or give that enum a \"default\"".to_owned(),
            ),
            Fault::NoDefault(field) => {
                path = joined(&path, &short(&field.name));
                // An enum's own default does not help, but Java then names another rule.
                let is_enum = matches!(self.reader.kind(field.id), Kind::Enum(it) if it.default.is_some());
                (
                    if is_enum { "TYPE_MISMATCH" } else { "READER_FIELD_MISSING_DEFAULT_VALUE" },
                    "the reader's field has no default, and the writer lacks the field".to_owned(),
                    "Give the field a \"default\", or an alias if it was renamed".to_owned(),
                )
            }
            Fault::NoBranch(written) => {
                let written = self.writer.get(written).described();
                (
                    "MISSING_UNION_BRANCH",
                    format!("no branch of the reader's union reads the writer's {written}"),
                    format!("Keep a branch that reads {written} in the reader's union"),
                )
            }
        };
        Some(Break { rule, path, problem, fix })
    }
}

/// The writer's symbols that the reader's enum lacks.
fn missing<'a>(reader: &'a Enum, writer: &'a Enum) -> impl Iterator<Item = &'a String> {
    writer.symbols.iter().filter(|it| !reader.positions.contains_key(*it))
}

/// The steps for hashing or comparing a name.
fn cost(name: &str) -> usize {
    1 + name.len() / 64
}
