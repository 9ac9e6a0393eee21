//! Whether a reader accepts all that a writer writes: references, combinations, enums and the rarer keywords.
//!
//! A pair of schemas counts as compatible while it is being compared, which ends recursion. If it then turns out incompatible, the
//! verdicts that may depend on it are discarded.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::mem::discriminant;
use std::sync::LazyLock;

use serde_json::Value;

use super::nodes::{ANY, Id, Kind, NodeRef, TypeKeywords, type_of};
use super::patterns::Patterns;
use super::same::is_same;
use super::types::{ALL_TYPES, Types, type_words};
use super::validate::{Failure, Validator};
use crate::limits::{BREAKS_MAX, WALK_DEPTH_MAX};
use crate::outcomes::{Break, Budget, TooMuchWork};
use crate::values::{joined, listed, short, shown};

/// Remembering a pair costs more than a step, so that the budget also bounds memory.
const STEPS_PER_PAIR: usize = 10;
const KEEP_BRANCHES: &str = "Give the reader a branch for each branch of the writer";
static NO_KEYWORDS: LazyLock<TypeKeywords> = LazyLock::new(TypeKeywords::default);

/// The result of work that can exhaust its [`Budget`].
pub(super) type Budgeted<T = ()> = Result<T, TooMuchWork>;
type Key = (*const Kind, *const Kind, Types);

/// A subschema of the reader, and the writer's subschema that it has to accept.
#[derive(Clone, Copy)]
pub(super) struct Pair<'a> {
    pub(super) reader: NodeRef<'a>,
    pub(super) writer: NodeRef<'a>,
    /// Only the writer's values of these types count.
    pub(super) types: Types,
    depth: usize,
}

impl<'a> Pair<'a> {
    /// The pair for a property or an item.
    pub(super) fn part(self, reader: Id, writer: Id) -> Pair<'a> {
        Pair { types: ALL_TYPES, ..self.reading(reader).writing(writer) }
    }

    pub(super) fn reading(self, id: Id) -> Pair<'a> {
        Pair { reader: self.reader.to(id), ..self }
    }

    pub(super) fn writing(self, id: Id) -> Pair<'a> {
        Pair { writer: self.writer.to(id), ..self }
    }

    pub(super) fn only(self, types: Types) -> Pair<'a> {
        Pair { types: self.types & types, ..self }
    }
}

/// The first breaks of a pair, with paths from that pair.
#[derive(Clone, Default)]
pub(super) struct Breaks(Vec<Break>);

impl Breaks {
    pub(super) fn add(&mut self, rule: &'static str, step: &str, problem: impl Display, fix: &str) {
        if self.0.len() < BREAKS_MAX {
            self.0.push(Break {
                rule,
                path: short(step),
                problem: problem.to_string(),
                fix: fix.to_owned(),
            });
        }
    }

    /// Adds the breaks of a nested pair, with `step` before their paths.
    pub(super) fn nest(&mut self, step: &str, inner: Breaks) {
        for it in inner.0.into_iter().take(BREAKS_MAX.saturating_sub(self.0.len())) {
            self.0.push(Break { path: joined(&short(step), &it.path), ..it });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn weight(&self) -> usize {
        self.0.iter().map(|it| 1 + (it.path.len() + it.problem.len() + it.fix.len()) / 32).sum()
    }
}

pub(super) struct Comparison<'a> {
    pub(super) validator: Validator<'a>,
    seen: HashMap<Key, Breaks>,
    /// The pairs in `seen` that count as compatible, oldest first.
    trusted: Vec<Key>,
}

pub(super) fn breaks<'a>(
    reader: NodeRef<'a>,
    writer: NodeRef<'a>,
    budget: &'a mut Budget,
) -> Budgeted<Vec<Break>> {
    if is_same(reader, writer, budget)? {
        return Ok(Vec::new());
    }
    let validator = Validator { patterns: Patterns::default(), budget };
    let mut comparison = Comparison { validator, seen: HashMap::new(), trusted: Vec::new() };
    Ok(comparison.compare(Pair { reader, writer, types: ALL_TYPES, depth: 0 })?.0)
}

impl<'a> Comparison<'a> {
    pub(super) fn fits(&mut self, pair: Pair<'a>) -> Budgeted<bool> {
        Ok(self.compare(pair)?.is_empty())
    }

    /// Finds why the pair's reader does not accept all values of its writer. Results are cached for each pair.
    pub(super) fn compare(&mut self, pair: Pair<'a>) -> Budgeted<Breaks> {
        self.validator.budget.spend(1)?;
        let pair = Pair { depth: pair.depth + 1, ..pair.only(pair.writer.types()) };
        let mut found = Breaks::default();
        if pair.types == 0 || matches!(pair.reader.kind(), Kind::Any) {
            return Ok(found);
        }

        let key = (pair.reader.key(), pair.writer.key(), pair.types);
        if let Some(known) = self.seen.get(&key) {
            self.validator.budget.spend(known.weight())?;
            return Ok(known.clone());
        }
        if pair.depth > WALK_DEPTH_MAX {
            return Err(TooMuchWork);
        }

        self.validator
            .budget
            .spend(STEPS_PER_PAIR + pair.reader.weight() + pair.writer.weight())?;
        let older = self.trusted.len();
        self.trusted.push(key);
        self.seen.insert(key, Breaks::default());
        self.by_kind(pair, &mut found)?;

        if !found.is_empty() {
            self.trusted.drain(older..).for_each(|it| _ = self.seen.remove(&it));
            self.validator.budget.spend(found.weight())?;
            self.seen.insert(key, found.clone());
        }
        Ok(found)
    }

    /// Chooses the comparison for the kinds of the two nodes. The order of the cases matters.
    fn by_kind(&mut self, pair: Pair<'a>, found: &mut Breaks) -> Budgeted {
        match (pair.reader.kind(), pair.writer.kind()) {
            (Kind::All(parts), _) => self.all_parts(pair, parts, found),
            (_, Kind::Enum(values)) => self.values(pair, values, found),
            (_, Kind::Union { branches, is_exclusive }) => {
                self.all_branches(pair, branches, *is_exclusive, found)
            }
            (Kind::Union { branches, .. }, _) => self.some_branch(pair, branches, found),
            (_, Kind::All(parts)) => self.some_part(pair, parts, found),
            (Kind::Unevaluated { .. }, _) => self.rare(pair, found),
            (_, Kind::Unevaluated { inner, .. }) => self.some_part(pair, &[*inner], found),
            (Kind::TypeKeywords(reader), Kind::TypeKeywords(writer)) => {
                self.plain(pair, reader, writer, found)
            }
            (Kind::TypeKeywords(reader), _) => self.plain(pair, reader, &NO_KEYWORDS, found),
            _ => self.rare(pair, found),
        }
    }

    /// Compares a reader with `allOf`: each of its `parts` must accept the writer.
    fn all_parts(&mut self, pair: Pair<'a>, parts: &[Id], found: &mut Breaks) -> Budgeted {
        for &part in parts {
            found.nest("", self.compare(pair.reading(part))?);
        }
        if matches!(pair.writer.kind(), Kind::All(it) if it.len() < parts.len())
            && !found.is_empty()
        {
            let problem = "the reader has more conditions than the writer";
            found.add("PRODUCT_TYPE_EXTENDED", "", problem, "Add no part to allOf");
        }
        Ok(())
    }

    /// Compares a writer with `allOf`. Its values meet all `parts`, so one part that the reader accepts is enough. Otherwise this
    /// reports the breaks of the closest part.
    fn some_part(&mut self, pair: Pair<'a>, parts: &[Id], found: &mut Breaks) -> Budgeted {
        let mut closest = Breaks::default();
        let mut is_closest_alike = false;
        for &part in if parts.is_empty() { &[ANY] } else { parts } {
            let breaks = self.compare(pair.writing(part))?;
            if breaks.is_empty() {
                return Ok(());
            }
            let is_alike =
                discriminant(pair.reader.kind()) == discriminant(pair.writer.to(part).kind());
            if closest.is_empty()
                || (is_alike, closest.0.len()) > (is_closest_alike, breaks.0.len())
            {
                is_closest_alike = is_alike;
                closest = breaks;
            }
        }

        found.nest("", closest);
        Ok(())
    }

    /// Compares a writer with `anyOf` or `oneOf`: the reader must accept each of its `branches`.
    fn all_branches(
        &mut self,
        pair: Pair<'a>,
        branches: &[Id],
        is_exclusive: bool,
        found: &mut Breaks,
    ) -> Budgeted {
        let (reader_branches, wants_one) = match pair.reader.kind() {
            Kind::Union { branches, is_exclusive } => (branches.as_slice(), *is_exclusive),
            _ => (&[][..], false),
        };
        if wants_one && !is_exclusive && reader_branches.len() > 1 && branches.len() > 1 {
            let problem = "the reader has oneOf where the writer has anyOf";
            found.add("COMBINED_TYPE_CHANGED", "", problem, "Use anyOf in the reader");
            return Ok(());
        }

        let mut inner = Breaks::default();
        for (index, &branch) in branches.iter().enumerate() {
            // Most branches keep their index, and trying that one first keeps long lists cheap.
            match reader_branches.get(index) {
                Some(&peer) if self.fits(pair.reading(peer).writing(branch))? => {}
                _ => inner.nest("", self.compare(pair.writing(branch))?),
            }
        }

        if !inner.is_empty() && !reader_branches.is_empty() {
            let rule = if reader_branches.len() < branches.len() {
                "SUM_TYPE_NARROWED"
            } else {
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED"
            };
            found.add(
                rule,
                "",
                "no branch of the reader accepts one of the writer's",
                KEEP_BRANCHES,
            );
        }

        found.nest("", inner);
        Ok(())
    }

    /// Compares a reader with `anyOf` or `oneOf`: each JSON type of the writer must be accepted by one of the `branches`. Different
    /// types may use different branches.
    fn some_branch(&mut self, pair: Pair<'a>, branches: &[Id], found: &mut Breaks) -> Budgeted {
        if let Kind::All(parts) = pair.writer.kind() {
            for &part in parts {
                if self.fits(pair.writing(part))? {
                    return Ok(());
                }
            }
        }

        let mut missing = 0;
        'types: for bit in (0..Types::BITS).map(|it| 1 << it).filter(|it| pair.types & it != 0) {
            let mut first = None;
            for &branch in branches.iter().filter(|&&it| pair.reader.to(it).types() & bit != 0) {
                let breaks = self.compare(pair.reading(branch).only(bit))?;
                if breaks.is_empty() {
                    continue 'types;
                }
                first.get_or_insert(breaks);
            }
            match first {
                Some(breaks) if found.is_empty() => found.nest("", breaks),
                Some(_) => {}
                None => missing |= bit,
            }
        }

        if missing != 0 {
            let problem = format!("no branch of the reader accepts {}", type_words(missing));
            found.add("TYPE_CHANGED", "", problem, KEEP_BRANCHES);
        }
        Ok(())
    }

    /// Compares a writer with `enum` or `const`: the reader must accept each of its `values`.
    fn values(
        &mut self,
        pair: Pair<'a>,
        values: &BTreeMap<String, Value>,
        found: &mut Breaks,
    ) -> Budgeted {
        let mut written = values.iter().filter(|it| type_of(it.1) & pair.types != 0);
        if let Kind::Enum(reader_values) = pair.reader.kind() {
            let lost = Vec::from_iter(
                written.map(|it| it.0).filter(|it| !reader_values.contains_key(*it)),
            );
            let is_subset = reader_values.keys().all(|it| values.contains_key(it));
            let rule = if is_subset { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
            if !lost.is_empty() {
                let problem = format!("the reader lacks the writer's {}", listed(lost));
                found.add(rule, "", problem, "Keep every value of the writer in the reader's enum");
            }
            return Ok(());
        }
        written.try_for_each(|(_, value)| {
            match self.validator.value(pair.reader, value, pair.depth) {
                Ok(()) => {}
                Err(Failure::TooMuchWork) => return Err(TooMuchWork),
                Err(Failure::Misfit(why) | Failure::Unchecked(why)) => {
                    let problem =
                        format!("the reader refuses the writer's {}: {why}", shown(value));
                    found.add("TYPE_CHANGED", "", problem, "Let the reader accept this value");
                }
            }
            Ok(())
        })
    }

    /// Compares a reader with a rarer keyword, such as `not`, `if` or `contains`. The writer needs the same keyword, and mostly with
    /// the same subschema.
    fn rare(&mut self, pair: Pair<'a>, found: &mut Breaks) -> Budgeted {
        let (rule, keyword) = match (pair.reader.kind(), pair.writer.kind()) {
            (Kind::Not(reader), Kind::Not(writer)) => {
                let inner = pair.part(*reader, *writer);
                if !self.fits(Pair { reader: inner.writer, writer: inner.reader, ..inner })? {
                    let problem = "the reader's \"not\" refuses more than the writer's";
                    found.add("NOT_TYPE_EXTENDED", "", problem, "Let it refuse the same or less");
                }
                return Ok(());
            }
            (
                Kind::Contains { id, min, max },
                Kind::Contains { id: other, min: low, max: high },
            ) if is_same(pair.reader.to(*id), pair.writer.to(*other), self.validator.budget)? => {
                let rules =
                    [(min > low, "MIN_CONTAINS_INCREASED"), (max < high, "MAX_CONTAINS_DECREASED")];
                for (_, rule) in rules.into_iter().filter(|it| it.0) {
                    let problem =
                        "the reader has a tighter bound on the items that fit \"contains\"";
                    found.add(rule, "", problem, "Keep the writer's bound, or loosen it");
                }
                return Ok(());
            }
            (Kind::Never, _) => {
                found.add(
                    "TYPE_CHANGED",
                    "",
                    "the reader allows no value",
                    "Keep the writer's schema here",
                );
                return Ok(());
            }
            (Kind::Not(_), _) => ("TYPE_CHANGED", "\"not\""),
            (Kind::Enum(_), _) => ("TYPE_CHANGED", "enum or const"),
            (Kind::If(_), _) => ("KEYWORD_CHANGED", "if, then and else"),
            (Kind::Contains { .. }, _) => ("KEYWORD_CHANGED", "\"contains\""),
            (Kind::PropertyNames(_), _) => ("KEYWORD_CHANGED", "propertyNames"),
            _ => ("KEYWORD_CHANGED", "a schema with unevaluatedProperties or unevaluatedItems"),
        };
        if !is_same(pair.reader, pair.writer, self.validator.budget)? {
            let problem = format!(
                "the reader adds or changes {keyword}, which may refuse the writer's values"
            );
            found.add(
                rule,
                "",
                problem,
                "Keep this part as the writer has it, or leave it out of the reader",
            );
        }
        Ok(())
    }
}
