//! Whether a reader can read what a writer writes, by the rules of Java's `SchemaCompatibility`.
//!
//! The first pass visits pairs of types in Java's order, because a pair in progress counts as
//! compatible and so the order can decide. The second pass turns the mismatches into messages.

use std::collections::{HashMap, HashSet};

use super::schema::Schema;
use super::types::{Enum, Field, Record, Type, TypeId, TypeKind, Types};
use crate::limits::{BREAKS_MAX, WALK_DEPTH_MAX};
use crate::outcomes::{BYTES_PER_STEP, BudgetExceeded, Incompatibility, WorkBudget};
use crate::values::{excerpt, join_path, list_names};

/// Remembering a pair costs more than a step, so that the budget also bounds memory.
const STEPS_PER_PAIR: usize = 10;

/// The reader's type and the writer's.
type TypePair = (TypeId, TypeId);

#[derive(Clone, Copy)]
enum Mismatch<'a> {
    Type,
    Name,
    Size(usize, usize),
    Symbols(&'a Enum, &'a Enum),
    MissingDefault(&'a Field),
    /// The writer's type that no branch reads.
    MissingBranch(TypeId),
    /// A pair of nested types has mismatches. The text is its segment of the field path.
    Nested(&'a str, TypePair),
}

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    budget: &'a mut WorkBudget,
    /// The cached result for each pair of composite types. A pair in progress has no mismatches
    /// yet.
    mismatches_by_pair: HashMap<TypePair, Vec<Mismatch<'a>>>,
    /// The first field whose name and aliases match several of the writer's. Java fails on it, even
    /// within a branch that it only tries.
    ambiguous_alias: Option<Incompatibility>,
}

/// Lists why `reader` cannot read what `writer` writes. Empty if they are compatible.
pub(super) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    budget: &mut WorkBudget,
) -> Result<Vec<Incompatibility>, BudgetExceeded> {
    let pair = (reader.root, writer.root);
    let reader = &reader.types;
    let writer = &writer.types;
    let mut comparison = Comparison {
        reader,
        writer,
        budget,
        mismatches_by_pair: HashMap::new(),
        ambiguous_alias: None,
    };
    comparison.can_read(pair, 0)?;
    // Java fails on an ambiguous alias whatever else matches, so it is the only result.
    if let Some(ambiguous) = comparison.ambiguous_alias {
        return Ok(vec![ambiguous]);
    }

    let root_path = reader
        .get(pair.0)
        .named
        .as_ref()
        .map_or(String::new(), |named| excerpt(named.name.simple_name()));
    comparison.describe_mismatches(pair, root_path)
}

impl<'a> Comparison<'a> {
    /// Whether the reader's Avro type in `pair` can read the writer's. Results for records, arrays,
    /// maps and unions are cached, which also ends the recursion of recursive types. Fails if the
    /// comparison takes too much work or goes too deep.
    fn can_read(&mut self, pair: TypePair, depth: usize) -> Result<bool, BudgetExceeded> {
        self.budget.spend(1)?;
        if depth > WALK_DEPTH_MAX {
            return Err(BudgetExceeded);
        }
        if !(self.reader.kind(pair.0).is_composite() && self.writer.kind(pair.1).is_composite()) {
            return Ok(self.find_mismatches(pair, depth + 1)?.is_empty());
        }
        if let Some(mismatches) = self.mismatches_by_pair.get(&pair) {
            return Ok(mismatches.is_empty());
        }

        // A recursive type finds this empty entry, and so counts as compatible with itself.
        self.mismatches_by_pair.insert(pair, Vec::new());
        let mut mismatches = self.find_mismatches(pair, depth + 1)?;
        // No more than this many incompatibilities are ever reported.
        mismatches.truncate(BREAKS_MAX);
        mismatches.shrink_to_fit();
        self.budget.spend(STEPS_PER_PAIR + mismatches.len())?;
        let is_readable = mismatches.is_empty();
        self.mismatches_by_pair.insert(pair, mismatches);
        Ok(is_readable)
    }

    /// Finds the incompatibilities of one pair of types, by Avro's rules of schema resolution.
    fn find_mismatches(
        &mut self,
        pair: TypePair,
        depth: usize,
    ) -> Result<Vec<Mismatch<'a>>, BudgetExceeded> {
        let reader = self.reader.get(pair.0);
        let writer = self.writer.get(pair.1);
        let mut mismatches = Vec::new();
        if reader.kind.type_name() == writer.kind.type_name()
            && !self.names_match(reader, writer)?
        {
            mismatches.push(Mismatch::Name);
        }

        match (&reader.kind, &writer.kind) {
            (TypeKind::Union(reader_branches), TypeKind::Union(branches)) => {
                for &branch in branches {
                    if !self.can_read((pair.0, branch), depth)? {
                        self.add_missing_branch(reader_branches, branch, &mut mismatches)?;
                    }
                }
            }
            (_, TypeKind::Union(branches)) => {
                for &branch in branches {
                    mismatches.extend(self.compare_nested("", (pair.0, branch), depth)?);
                }
            }
            (TypeKind::Union(reader_branches), _) => {
                for &branch in reader_branches {
                    if self.can_read((branch, pair.1), depth)? {
                        return Ok(mismatches);
                    }
                }
                self.add_missing_branch(reader_branches, pair.1, &mut mismatches)?;
            }
            (TypeKind::Array(reader_def), TypeKind::Array(writer_def))
            | (TypeKind::Map(reader_def), TypeKind::Map(writer_def)) => {
                mismatches.extend(self.compare_nested("[]", (*reader_def, *writer_def), depth)?);
            }
            (TypeKind::Record(reader_def), TypeKind::Record(writer_def)) => {
                for field in &reader_def.fields {
                    mismatches.extend(self.compare_field(field, writer_def, pair, depth)?);
                }
            }
            (TypeKind::Enum(reader_def), TypeKind::Enum(writer_def)) => {
                self.budget.spend(
                    writer_def
                        .symbols
                        .iter()
                        .map(|symbol| name_cost(symbol))
                        .sum(),
                )?;
                if reader_def.default.is_none()
                    && missing_symbols(reader_def, writer_def).next().is_some()
                {
                    mismatches.push(Mismatch::Symbols(reader_def, writer_def));
                }
            }
            (TypeKind::Fixed(reader_def), TypeKind::Fixed(writer_def))
                if reader_def != writer_def =>
            {
                mismatches.push(Mismatch::Size(*reader_def, *writer_def));
            }
            // Avro's type promotions.
            (TypeKind::Long, TypeKind::Int)
            | (TypeKind::Float, TypeKind::Int | TypeKind::Long)
            | (TypeKind::Double, TypeKind::Int | TypeKind::Long | TypeKind::Float)
            | (TypeKind::Bytes, TypeKind::String)
            | (TypeKind::String, TypeKind::Bytes) => {}
            (reader_def, writer_def) if reader_def.type_name() == writer_def.type_name() => {}
            _ => mismatches.push(Mismatch::Type),
        }
        Ok(mismatches)
    }

    /// Compares a nested pair of reader and writer types. `None` if they are compatible. Otherwise
    /// the mismatch adds `path_segment` to the field path.
    fn compare_nested(
        &mut self,
        path_segment: &'a str,
        pair: TypePair,
        depth: usize,
    ) -> Result<Option<Mismatch<'a>>, BudgetExceeded> {
        Ok((!self.can_read(pair, depth)?).then_some(Mismatch::Nested(path_segment, pair)))
    }

    /// Records that no branch of the reader's union can read `writer_type`. Java only says that a
    /// branch is missing. The cause is usually in the branch of the same name, so that branch's
    /// mismatches are added.
    fn add_missing_branch(
        &mut self,
        branches: &[TypeId],
        writer_type: TypeId,
        mismatches: &mut Vec<Mismatch<'a>>,
    ) -> Result<(), BudgetExceeded> {
        let name = self.writer.get(writer_type).short_name();
        // Charge the search by name to the limit on the comparison's work.
        self.budget.spend(branches.len() * name_cost(name))?;
        let same_named_branch = branches
            .iter()
            .find(|&&branch| self.reader.get(branch).short_name() == name);
        mismatches.push(Mismatch::MissingBranch(writer_type));
        mismatches
            .extend(same_named_branch.map(|&branch| Mismatch::Nested("", (branch, writer_type))));
        Ok(())
    }

    /// Whether the reader's type has the writer's name, or an alias for it. Types without names
    /// always match.
    fn names_match(&mut self, reader: &Type, writer: &Type) -> Result<bool, BudgetExceeded> {
        let (Some(reader_name), Some(writer_name)) = (&reader.named, &writer.named) else {
            return Ok(true);
        };
        // Charge the comparisons of names to the limit on the comparison's work.
        self.budget.spend(
            name_cost(&reader_name.name.0)
                + (1 + reader_name.aliases.len()) * name_cost(&writer_name.name.0),
        )?;
        // In Java, no alias leads from a namespace to a type without one.
        let can_use_alias =
            reader_name.name.namespace().is_empty() || !writer_name.name.namespace().is_empty();
        Ok(
            reader_name.name.simple_name() == writer_name.name.simple_name()
                || (can_use_alias && reader_name.aliases.contains(&writer_name.name)),
        )
    }

    /// Compares one of the reader's fields with the writer's field of the same name or alias.
    /// Without one, it needs a default. Returns the mismatch, if any.
    ///
    /// A field that matches several of the writer's is recorded separately, because that fails the
    /// whole comparison.
    fn compare_field(
        &mut self,
        field: &'a Field,
        writer: &'a Record,
        record_types: TypePair,
        depth: usize,
    ) -> Result<Option<Mismatch<'a>>, BudgetExceeded> {
        let names = || [&field.name].into_iter().chain(&field.aliases);
        self.budget
            .spend(names().map(|name| name_cost(name)).sum())?;
        let mut writer_fields = names().filter_map(|name| writer.field(name));
        match (writer_fields.next(), writer_fields.next()) {
            (Some(first), None) => {
                self.compare_nested(&field.name, (field.type_id, first.type_id), depth)
            }
            (None, _) => Ok(field
                .default
                .is_none()
                .then_some(Mismatch::MissingDefault(field))),
            (Some(first), Some(second)) => {
                let record = self.reader.get(record_types.0);
                self.ambiguous_alias.get_or_insert_with(|| Incompatibility {
                    rule: "AMBIGUOUS_FIELD_ALIAS",
                    path: join_path(&excerpt(record.short_name()), &excerpt(&field.name)),
                    problem: format!(
                        "the reader's field and its aliases match both {} and {} of the writer",
                        excerpt(&first.name),
                        excerpt(&second.name)
                    ),
                    fix: format!("Remove the alias {}", excerpt(&second.name)),
                });
                Ok(None)
            }
        }
    }

    /// Turns the mismatches that the comparison of two Avro schemas has recorded into at most
    /// [`BREAKS_MAX`] messages. It walks depth-first from the `root` pair of types, whose field
    /// path is `path`, and describes each pair once.
    fn describe_mismatches(
        &mut self,
        root: TypePair,
        path: String,
    ) -> Result<Vec<Incompatibility>, BudgetExceeded> {
        let mut incompatibilities = Vec::new();
        let mut explained = HashSet::new();
        let mut pending = vec![(Mismatch::Nested("", root), root, path)];
        while incompatibilities.len() < BREAKS_MAX
            && let Some((mismatch, pair, path)) = pending.pop()
        {
            let Mismatch::Nested(path_segment, inner) = mismatch else {
                incompatibilities.extend(self.describe_mismatch(mismatch, pair, path));
                continue;
            };
            if explained.insert(inner) {
                // Only pairs of composite types are cached. The others are compared again.
                let cached = self.mismatches_by_pair.get(&inner).cloned();
                let mismatches = cached.map_or_else(|| self.find_mismatches(inner, 0), Ok)?;
                let path = join_path(&path, &excerpt(path_segment));
                self.budget.spend(mismatches.len() * name_cost(&path))?;
                pending.extend(
                    mismatches
                        .into_iter()
                        .rev()
                        .map(|mismatch| (mismatch, inner, path.clone())),
                );
            }
        }
        Ok(incompatibilities)
    }

    /// Describes a mismatch with Java's name of the rule, the problem and a fix. `None` for a
    /// mismatch that only points to nested ones.
    fn describe_mismatch(
        &self,
        mismatch: Mismatch<'_>,
        pair: TypePair,
        mut path: String,
    ) -> Option<Incompatibility> {
        let reader = self.reader.get(pair.0);
        let writer = self.writer.get(pair.1);
        let of_reader = reader.describe();
        let of_writer = writer.describe();
        let (rule, problem, fix) = match mismatch {
            Mismatch::Nested(..) => return None,
            Mismatch::Type => (
                "TYPE_MISMATCH",
                format!("the writer has {of_writer}, which the reader's {of_reader} cannot read"),
                "Keep the type, let the reader have a union of both, or add a new field with a default".to_owned(),
            ),
            Mismatch::Name => (
                "NAME_MISMATCH",
                format!("the reader has {of_reader}, and the writer {of_writer}"),
                format!("Keep the name, or give the reader's type the alias {}", excerpt(writer.full_name())),
            ),
            Mismatch::Size(of_reader, of_writer) => (
                "FIXED_SIZE_MISMATCH",
                format!("the reader has {of_reader} bytes, and the writer {of_writer}"),
                "Keep the size, or add a new field with a default".to_owned(),
            ),
            Mismatch::Symbols(of_reader, of_writer) => (
                "MISSING_ENUM_SYMBOLS",
                format!("the reader's enum lacks {}", list_names(missing_symbols(of_reader, of_writer))),
                "Keep these symbols in the reader's enum, or give that enum a \"default\"".to_owned(),
            ),
            Mismatch::MissingDefault(field) => {
                path = join_path(&path, &excerpt(&field.name));
                // An enum's own default does not help, but Java then names another rule.
                let has_enum_default = matches!(self.reader.kind(field.type_id), TypeKind::Enum(definition) if definition.default.is_some());
                (
                    if has_enum_default { "TYPE_MISMATCH" } else { "READER_FIELD_MISSING_DEFAULT_VALUE" },
                    "the reader's field has no default, and the writer lacks the field".to_owned(),
                    "Give the field a \"default\", or an alias if it was renamed".to_owned(),
                )
            }
            Mismatch::MissingBranch(written) => {
                let written = self.writer.get(written).describe();
                (
                    "MISSING_UNION_BRANCH",
                    format!("no branch of the reader's union reads the writer's {written}"),
                    format!("Keep a branch that reads {written} in the reader's union"),
                )
            }
        };
        Some(Incompatibility {
            rule,
            path,
            problem,
            fix,
        })
    }
}

/// The writer's symbols that the reader's enum lacks.
fn missing_symbols<'a>(reader: &'a Enum, writer: &'a Enum) -> impl Iterator<Item = &'a String> {
    writer
        .symbols
        .iter()
        .filter(|symbol| !reader.positions.contains_key(*symbol))
}

/// The steps for hashing or comparing a name.
fn name_cost(name: &str) -> usize {
    1 + name.len() / BYTES_PER_STEP
}
