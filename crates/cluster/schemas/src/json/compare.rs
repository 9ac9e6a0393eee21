//! Whether a reader accepts all that a writer writes: references, combinations, enums and the rarer
//! keywords.
//!
//! A pair of schemas counts as compatible while it is being compared, which ends recursion. If it
//! then turns out incompatible, the verdicts that may depend on it are discarded.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::mem::discriminant;
use std::sync::LazyLock;

use serde_json::Value;

use super::nodes::{NodeId, NodeKind, NodeRef, TRUE_SCHEMA, TypeKeywords, type_of};
use super::patterns::RegexCache;
use super::same::is_same;
use super::types::{ALL_TYPES, TypeSet, describe_types};
use super::validate::{Failure, Validator};
use crate::limits::{BREAKS_MAX, WALK_DEPTH_MAX};
use crate::outcomes::{BudgetExceeded, Incompatibility, WorkBudget};
use crate::values::{describe_value, excerpt, join_path, list_names};

/// Remembering a pair costs more than a step, so that the budget also bounds memory.
const STEPS_PER_PAIR: usize = 10;
const FIX_KEEP_BRANCHES: &str = "Give the reader a branch for each branch of the writer";
static NO_KEYWORDS: LazyLock<TypeKeywords> = LazyLock::new(TypeKeywords::default);

/// The result of work that can exhaust its [`WorkBudget`].
pub(super) type Budgeted<T = ()> = Result<T, BudgetExceeded>;
type CacheKey = (*const NodeKind, *const NodeKind, TypeSet);

/// A subschema of the reader, and the writer's subschema that it has to accept.
#[derive(Clone, Copy)]
pub(super) struct SchemaPair<'a> {
    pub(super) reader: NodeRef<'a>,
    pub(super) writer: NodeRef<'a>,
    /// Only the writer's values of these types count.
    pub(super) types: TypeSet,
    depth: usize,
}

impl<'a> SchemaPair<'a> {
    /// The pair for a property or an item.
    pub(super) fn child(self, reader: NodeId, writer: NodeId) -> SchemaPair<'a> {
        SchemaPair {
            types: ALL_TYPES,
            ..self.with_reader(reader).with_writer(writer)
        }
    }

    pub(super) fn with_reader(self, id: NodeId) -> SchemaPair<'a> {
        SchemaPair {
            reader: self.reader.node_at(id),
            ..self
        }
    }

    pub(super) fn with_writer(self, id: NodeId) -> SchemaPair<'a> {
        SchemaPair {
            writer: self.writer.node_at(id),
            ..self
        }
    }

    pub(super) fn restrict_to(self, types: TypeSet) -> SchemaPair<'a> {
        SchemaPair {
            types: self.types & types,
            ..self
        }
    }
}

/// The first incompatibilities of a pair of subschemas, with paths from that pair.
#[derive(Clone, Default)]
pub(super) struct Incompatibilities(Vec<Incompatibility>);

impl Incompatibilities {
    /// Records an incompatibility, unless the list is full.
    pub(super) fn add(&mut self, rule: &'static str, path: &str, problem: impl Display, fix: &str) {
        if self.0.len() < BREAKS_MAX {
            self.0.push(Incompatibility {
                rule,
                path: excerpt(path),
                problem: problem.to_string(),
                fix: fix.to_owned(),
            });
        }
    }

    /// Adds the incompatibilities of a nested pair, with `path_prefix` before their paths.
    pub(super) fn add_nested(&mut self, path_prefix: &str, inner: Incompatibilities) {
        for nested in inner
            .0
            .into_iter()
            .take(BREAKS_MAX.saturating_sub(self.0.len()))
        {
            self.0.push(Incompatibility {
                path: join_path(&excerpt(path_prefix), &nested.path),
                ..nested
            });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn cost(&self) -> usize {
        self.0
            .iter()
            .map(|item| 1 + (item.path.len() + item.problem.len() + item.fix.len()) / 32)
            .sum()
    }
}

pub(super) struct Comparison<'a> {
    pub(super) validator: Validator<'a>,
    cache: HashMap<CacheKey, Incompatibilities>,
    /// The pairs in `cache` that count as compatible, oldest first.
    assumed_compatible: Vec<CacheKey>,
}

/// Lists why the JSON Schema `reader` rejects values that `writer` allows. Empty if they are
/// compatible.
pub(super) fn find_incompatibilities<'a>(
    reader: NodeRef<'a>,
    writer: NodeRef<'a>,
    budget: &'a mut WorkBudget,
) -> Budgeted<Vec<Incompatibility>> {
    if is_same(reader, writer, budget)? {
        return Ok(Vec::new());
    }
    let validator = Validator {
        patterns: RegexCache::default(),
        budget,
    };
    let mut comparison = Comparison {
        validator,
        cache: HashMap::new(),
        assumed_compatible: Vec::new(),
    };
    Ok(comparison
        .compare(SchemaPair {
            reader,
            writer,
            types: ALL_TYPES,
            depth: 0,
        })?
        .0)
}

impl<'a> Comparison<'a> {
    pub(super) fn is_compatible(&mut self, pair: SchemaPair<'a>) -> Budgeted<bool> {
        Ok(self.compare(pair)?.is_empty())
    }

    /// Lists why the reader's JSON subschema in `pair` rejects values that the writer's allows.
    /// Empty if they are compatible.
    ///
    /// Results are cached. A pair counts as compatible while it is being compared, which ends the
    /// recursion of recursive schemas.
    pub(super) fn compare(&mut self, pair: SchemaPair<'a>) -> Budgeted<Incompatibilities> {
        self.validator.budget.spend(1)?;
        let pair = SchemaPair {
            depth: pair.depth + 1,
            ..pair.restrict_to(pair.writer.types())
        };
        let mut incompatibilities = Incompatibilities::default();
        // The writer allows no value of the JSON types in question, or the reader accepts anything.
        if pair.types == 0 || matches!(pair.reader.kind(), NodeKind::Any) {
            return Ok(incompatibilities);
        }

        let key = (pair.reader.identity(), pair.writer.identity(), pair.types);
        if let Some(cached) = self.cache.get(&key) {
            self.validator.budget.spend(cached.cost())?;
            return Ok(cached.clone());
        }
        if pair.depth > WALK_DEPTH_MAX {
            return Err(BudgetExceeded);
        }

        self.validator
            .budget
            .spend(STEPS_PER_PAIR + pair.reader.cost() + pair.writer.cost())?;
        let earlier_assumptions = self.assumed_compatible.len();
        self.assumed_compatible.push(key);
        self.cache.insert(key, Incompatibilities::default());
        self.compare_by_kind(pair, &mut incompatibilities)?;

        if !incompatibilities.is_empty() {
            // The results since then may rest on the assumption that this pair is compatible, so
            // they are discarded.
            self.assumed_compatible
                .drain(earlier_assumptions..)
                .for_each(|key| _ = self.cache.remove(&key));
            self.validator.budget.spend(incompatibilities.cost())?;
            self.cache.insert(key, incompatibilities.clone());
        }
        Ok(incompatibilities)
    }

    /// Compares a reader's and a writer's JSON subschema, with the method that suits their
    /// keywords.
    ///
    /// The order of the cases matters. The first three split a schema into members that must all
    /// pass. Only then come the cases in which one passing member is enough.
    fn compare_by_kind(
        &mut self,
        pair: SchemaPair<'a>,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        match (pair.reader.kind(), pair.writer.kind()) {
            (NodeKind::AllOf(parts), _) => {
                self.compare_reader_all_of(pair, parts, incompatibilities)
            }
            (_, NodeKind::Enum(values)) => {
                self.compare_writer_enum(pair, values, incompatibilities)
            }
            (
                _,
                NodeKind::Union {
                    branches,
                    is_exclusive,
                },
            ) => self.compare_writer_union(pair, branches, *is_exclusive, incompatibilities),
            (NodeKind::Union { branches, .. }, _) => {
                self.compare_reader_union(pair, branches, incompatibilities)
            }
            (_, NodeKind::AllOf(parts)) => {
                self.compare_writer_all_of(pair, parts, incompatibilities)
            }
            (NodeKind::Unevaluated { .. }, _) => {
                self.compare_other_keyword(pair, incompatibilities)
            }
            (_, NodeKind::Unevaluated { inner, .. }) => {
                self.compare_writer_all_of(pair, &[*inner], incompatibilities)
            }
            (NodeKind::TypeKeywords(reader), NodeKind::TypeKeywords(writer)) => {
                self.compare_type_keywords(pair, reader, writer, incompatibilities)
            }
            (NodeKind::TypeKeywords(reader), _) => {
                self.compare_type_keywords(pair, reader, &NO_KEYWORDS, incompatibilities)
            }
            _ => self.compare_other_keyword(pair, incompatibilities),
        }
    }

    /// Compares a reader with `allOf`: each of its `parts` must accept the writer.
    fn compare_reader_all_of(
        &mut self,
        pair: SchemaPair<'a>,
        parts: &[NodeId],
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        for &part in parts {
            incompatibilities.add_nested("", self.compare(pair.with_reader(part))?);
        }
        // If a part failed and the reader has more parts than the writer, also report that as the
        // likely cause.
        if matches!(pair.writer.kind(), NodeKind::AllOf(writer_parts) if writer_parts.len() < parts.len())
            && !incompatibilities.is_empty()
        {
            let problem = "the reader has more conditions than the writer";
            incompatibilities.add("PRODUCT_TYPE_EXTENDED", "", problem, "Add no part to allOf");
        }
        Ok(())
    }

    /// Compares a writer's JSON Schema `allOf` with the reader. The writer's values meet all
    /// `parts`, so it is enough that the reader accepts one part.
    ///
    /// If it accepts none, this reports the incompatibilities of the closest part. A part with the
    /// same keyword as the reader is closest, and then the one with the fewest incompatibilities.
    fn compare_writer_all_of(
        &mut self,
        pair: SchemaPair<'a>,
        parts: &[NodeId],
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let mut closest = Incompatibilities::default();
        let mut closest_is_same_kind = false;
        // An empty `allOf` allows any value, like the schema `true`.
        for &part in if parts.is_empty() {
            &[TRUE_SCHEMA]
        } else {
            parts
        } {
            let part_result = self.compare(pair.with_writer(part))?;
            if part_result.is_empty() {
                return Ok(());
            }
            let is_same_kind =
                discriminant(pair.reader.kind()) == discriminant(pair.writer.node_at(part).kind());
            let has_fewer = part_result.0.len() < closest.0.len();
            let is_closer = if is_same_kind == closest_is_same_kind {
                has_fewer
            } else {
                is_same_kind
            };
            if closest.is_empty() || is_closer {
                closest_is_same_kind = is_same_kind;
                closest = part_result;
            }
        }

        incompatibilities.add_nested("", closest);
        Ok(())
    }

    /// Compares a writer with `anyOf`, or `oneOf` if `is_exclusive`: the reader must accept each of
    /// its `branches`.
    fn compare_writer_union(
        &mut self,
        pair: SchemaPair<'a>,
        branches: &[NodeId],
        is_exclusive: bool,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let (reader_branches, reader_is_one_of) = match pair.reader.kind() {
            NodeKind::Union {
                branches,
                is_exclusive,
            } => (branches.as_slice(), *is_exclusive),
            _ => (&[][..], false),
        };
        if reader_is_one_of && !is_exclusive && reader_branches.len() > 1 && branches.len() > 1 {
            let problem = "the reader has oneOf where the writer has anyOf";
            incompatibilities.add(
                "COMBINED_TYPE_CHANGED",
                "",
                problem,
                "Use anyOf in the reader",
            );
            return Ok(());
        }

        let mut branch_results = Incompatibilities::default();
        for (index, &branch) in branches.iter().enumerate() {
            // Most branches keep their index, and trying that one first keeps long lists cheap.
            match reader_branches.get(index) {
                Some(&reader_branch)
                    if self
                        .is_compatible(pair.with_reader(reader_branch).with_writer(branch))? => {}
                _ => branch_results.add_nested("", self.compare(pair.with_writer(branch))?),
            }
        }

        if !branch_results.is_empty() && !reader_branches.is_empty() {
            let rule = if reader_branches.len() < branches.len() {
                "SUM_TYPE_NARROWED"
            } else {
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED"
            };
            incompatibilities.add(
                rule,
                "",
                "no branch of the reader accepts one of the writer's",
                FIX_KEEP_BRANCHES,
            );
        }

        incompatibilities.add_nested("", branch_results);
        Ok(())
    }

    /// Compares a reader with `anyOf` or `oneOf`: each JSON type of the writer must be accepted by
    /// one of the `branches`. Different types may use different branches.
    fn compare_reader_union(
        &mut self,
        pair: SchemaPair<'a>,
        branches: &[NodeId],
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        // A writer's values meet all parts of its `allOf`, so one accepted part is enough.
        if let NodeKind::AllOf(parts) = pair.writer.kind() {
            for &part in parts {
                if self.is_compatible(pair.with_writer(part))? {
                    return Ok(());
                }
            }
        }

        let mut missing_types = 0;
        'types: for json_type in (0..TypeSet::BITS)
            .map(|index| 1 << index)
            .filter(|bit| pair.types & bit != 0)
        {
            let mut first_failure = None;
            for &branch in branches
                .iter()
                .filter(|&&id| pair.reader.node_at(id).types() & json_type != 0)
            {
                let branch_result =
                    self.compare(pair.with_reader(branch).restrict_to(json_type))?;
                if branch_result.is_empty() {
                    continue 'types;
                }
                first_failure.get_or_insert(branch_result);
            }
            match first_failure {
                Some(branch_result) if incompatibilities.is_empty() => {
                    incompatibilities.add_nested("", branch_result);
                }
                Some(_) => {}
                None => missing_types |= json_type,
            }
        }

        if missing_types != 0 {
            let problem = format!(
                "no branch of the reader accepts {}",
                describe_types(missing_types)
            );
            incompatibilities.add("TYPE_CHANGED", "", problem, FIX_KEEP_BRANCHES);
        }
        Ok(())
    }

    /// Compares a writer with `enum` or `const`: the reader must accept each of its `values`.
    fn compare_writer_enum(
        &mut self,
        pair: SchemaPair<'a>,
        values: &BTreeMap<String, Value>,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let mut writer_values = values
            .iter()
            .filter(|(_, value)| type_of(value) & pair.types != 0);
        if let NodeKind::Enum(reader_values) = pair.reader.kind() {
            let missing_values = Vec::from_iter(
                writer_values
                    .map(|(key, _)| key)
                    .filter(|key| !reader_values.contains_key(*key)),
            );
            let is_subset = reader_values.keys().all(|key| values.contains_key(key));
            let rule = if is_subset {
                "ENUM_ARRAY_NARROWED"
            } else {
                "ENUM_ARRAY_CHANGED"
            };
            if !missing_values.is_empty() {
                let problem = format!(
                    "the reader lacks the writer's {}",
                    list_names(missing_values)
                );
                incompatibilities.add(
                    rule,
                    "",
                    problem,
                    "Keep every value of the writer in the reader's enum",
                );
            }
            return Ok(());
        }
        writer_values.try_for_each(|(_, value)| {
            match self
                .validator
                .validate_value(pair.reader, value, pair.depth)
            {
                Ok(()) => {}
                Err(Failure::TooMuchWork) => return Err(BudgetExceeded),
                Err(Failure::Invalid(error) | Failure::Undecidable(error)) => {
                    let problem = format!(
                        "the reader refuses the writer's {}: {error}",
                        describe_value(value)
                    );
                    incompatibilities.add(
                        "TYPE_CHANGED",
                        "",
                        problem,
                        "Let the reader accept this value",
                    );
                }
            }
            Ok(())
        })
    }

    /// Compares a reader with a rarer keyword, such as `not`, `if` or `contains`. The writer needs
    /// the same keyword, and mostly with the same subschema.
    fn compare_other_keyword(
        &mut self,
        pair: SchemaPair<'a>,
        incompatibilities: &mut Incompatibilities,
    ) -> Budgeted {
        let (rule, keyword) = match (pair.reader.kind(), pair.writer.kind()) {
            (NodeKind::Not(reader), NodeKind::Not(writer)) => {
                let inner = pair.child(*reader, *writer);
                // Under `not`, the roles swap: the writer must exclude all that the reader
                // excludes.
                if !self.is_compatible(SchemaPair {
                    reader: inner.writer,
                    writer: inner.reader,
                    ..inner
                })? {
                    let problem = "the reader's \"not\" refuses more than the writer's";
                    incompatibilities.add(
                        "NOT_TYPE_EXTENDED",
                        "",
                        problem,
                        "Let it refuse the same or less",
                    );
                }
                return Ok(());
            }
            (
                NodeKind::Contains { id, min, max },
                NodeKind::Contains {
                    id: writer_id,
                    min: writer_min,
                    max: writer_max,
                },
            ) if is_same(
                pair.reader.node_at(*id),
                pair.writer.node_at(*writer_id),
                self.validator.budget,
            )? =>
            {
                let rules = [
                    (min > writer_min, "MIN_CONTAINS_INCREASED"),
                    (max < writer_max, "MAX_CONTAINS_DECREASED"),
                ];
                for (_, rule) in rules.into_iter().filter(|&(is_tighter, _)| is_tighter) {
                    let problem =
                        "the reader has a tighter bound on the items that fit \"contains\"";
                    incompatibilities.add(
                        rule,
                        "",
                        problem,
                        "Keep the writer's bound, or loosen it",
                    );
                }
                return Ok(());
            }
            (NodeKind::Never, _) => {
                incompatibilities.add(
                    "TYPE_CHANGED",
                    "",
                    "the reader allows no value",
                    "Keep the writer's schema here",
                );
                return Ok(());
            }
            (NodeKind::Not(_), _) => ("TYPE_CHANGED", "\"not\""),
            (NodeKind::Enum(_), _) => ("TYPE_CHANGED", "enum or const"),
            (NodeKind::If(_), _) => ("KEYWORD_CHANGED", "if, then and else"),
            (NodeKind::Contains { .. }, _) => ("KEYWORD_CHANGED", "\"contains\""),
            (NodeKind::PropertyNames(_), _) => ("KEYWORD_CHANGED", "propertyNames"),
            _ => (
                "KEYWORD_CHANGED",
                "a schema with unevaluatedProperties or unevaluatedItems",
            ),
        };
        if !is_same(pair.reader, pair.writer, self.validator.budget)? {
            let problem = format!(
                "the reader adds or changes {keyword}, which may refuse the writer's values"
            );
            incompatibilities.add(
                rule,
                "",
                problem,
                "Keep this part as the writer has it, or leave it out of the reader",
            );
        }
        Ok(())
    }
}
