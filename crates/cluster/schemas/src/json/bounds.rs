//! The compatibility rules for types, bounds and patterns.

use super::compare::Incompatibilities;
use super::nodes::Constraints;
use super::numbers::{BOUNDS, compare_numbers, is_multiple};
use super::types::{ALL_TYPES, ARRAY, FRACTION, INTEGER, NUMBER, STRING, TypeSet, describe_types};
use crate::values::excerpt;

pub(super) const FIX_WIDEN_READER: &str = "Let the reader accept at least what the writer allows";

/// Compares the JSON Schema keywords `type`, the bounds, `multipleOf`, `pattern` and `uniqueItems`,
/// and adds an incompatibility wherever the reader is stricter. `writer_types` is the bit set of
/// JSON types that the writer can produce. A keyword counts only if both sides allow the type that
/// it applies to.
pub(super) fn compare_constraints(
    writer_types: TypeSet,
    reader: &Constraints,
    writer: &Constraints,
    incompatibilities: &mut Incompatibilities,
) {
    let rejected_types = writer_types & reader.excluded_types;
    let common_types = writer_types & !reader.excluded_types;
    if rejected_types != 0 {
        let rule = if rejected_types == FRACTION && reader.excluded_types & INTEGER == 0 {
            "TYPE_NARROWED"
        } else {
            "TYPE_CHANGED"
        };
        let reader_value = describe_types(ALL_TYPES & !reader.excluded_types);
        let writer_value = describe_types(writer_types);
        incompatibilities.add(
            rule,
            "",
            format_args!("the reader has {reader_value}, and the writer {writer_value}"),
            "List the writer's type among the reader's types",
        );
    }

    for (bound, limits) in BOUNDS.iter().zip(reader.bounds.iter().zip(&writer.bounds)) {
        let keyword = bound.keyword;
        match limits {
            _ if bound.types & common_types == 0 => {}
            (Some(reader_value), None) => incompatibilities.add(
                bound.rule_if_added,
                "",
                format_args!("only the reader has {keyword} {reader_value}"),
                FIX_WIDEN_READER,
            ),
            (Some(reader_value), Some(writer_value))
                if compare_numbers(reader_value, writer_value) == bound.valid_side =>
            {
                incompatibilities.add(
                    bound.rule_if_tightened,
                    "",
                    format_args!(
                        "the reader's {keyword} is {reader_value}, and the writer's {writer_value}"
                    ),
                    FIX_WIDEN_READER,
                );
            }
            _ => {}
        }
    }

    match (&reader.multiple_of, &writer.multiple_of) {
        _ if common_types & NUMBER == 0 => {}
        (Some(reader_value), None) => incompatibilities.add(
            "MULTIPLE_OF_ADDED",
            "",
            format_args!("only the reader has multipleOf {reader_value}"),
            FIX_WIDEN_READER,
        ),
        (Some(reader_value), Some(writer_value)) if !is_multiple(writer_value, reader_value) => {
            let rule = if is_multiple(reader_value, writer_value) {
                "MULTIPLE_OF_EXPANDED"
            } else {
                "MULTIPLE_OF_CHANGED"
            };
            incompatibilities.add(
                rule,
                "",
                format_args!(
                    "the reader's multipleOf is {reader_value}, and the writer's {writer_value}"
                ),
                FIX_WIDEN_READER,
            );
        }
        _ => {}
    }

    if common_types & STRING != 0
        && reader.pattern != writer.pattern
        && let Some(reader_value) = &reader.pattern
    {
        let rule = if writer.pattern.is_some() {
            "PATTERN_CHANGED"
        } else {
            "PATTERN_ADDED"
        };
        incompatibilities.add(
            rule,
            "",
            format_args!("only the reader has the pattern {}", excerpt(reader_value)),
            "Keep the writer's pattern, or use none",
        );
    }

    if common_types & ARRAY != 0 && reader.unique_items && !writer.unique_items {
        incompatibilities.add(
            "UNIQUE_ITEMS_ADDED",
            "",
            "only the reader requires unique items",
            FIX_WIDEN_READER,
        );
    }
}
