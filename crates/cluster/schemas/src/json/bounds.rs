//! The compatibility rules for types, bounds and patterns.

use super::compare::Breaks;
use super::nodes::Checks;
use super::numbers::{BOUNDS, is_multiple, order};
use super::types::{ALL_TYPES, ARRAY, FRACTION, INTEGER, NUMBER, STRING, Types, type_words};
use crate::values::short;

pub(super) const WIDEN: &str = "Let the reader accept at least what the writer allows";

/// Compares `type`, the bounds, `multipleOf`, `pattern` and `uniqueItems`, and adds a break to `found` wherever the reader is stricter.
/// `written` has the types that the writer can produce. A keyword counts only if both sides have its type.
pub(super) fn checks(written: Types, reader: &Checks, writer: &Checks, found: &mut Breaks) {
    let lost = written & reader.refused;
    let types = written & !reader.refused;
    if lost != 0 {
        let rule = if lost == FRACTION && reader.refused & INTEGER == 0 {
            "TYPE_NARROWED"
        } else {
            "TYPE_CHANGED"
        };
        let of_reader = type_words(ALL_TYPES & !reader.refused);
        let of_writer = type_words(written);
        found.add(
            rule,
            "",
            format_args!("the reader has {of_reader}, and the writer {of_writer}"),
            "List the writer's type among the reader's types",
        );
    }

    for (bound, limits) in BOUNDS.iter().zip(reader.bounds.iter().zip(&writer.bounds)) {
        let keyword = bound.keyword;
        match limits {
            _ if bound.types & types == 0 => {}
            (Some(of_reader), None) => found.add(
                bound.rules[0],
                "",
                format_args!("only the reader has {keyword} {of_reader}"),
                WIDEN,
            ),
            (Some(of_reader), Some(of_writer)) if order(of_reader, of_writer) == bound.side => {
                found.add(
                    bound.rules[1],
                    "",
                    format_args!(
                        "the reader's {keyword} is {of_reader}, and the writer's {of_writer}"
                    ),
                    WIDEN,
                );
            }
            _ => {}
        }
    }

    match (&reader.multiple_of, &writer.multiple_of) {
        _ if types & NUMBER == 0 => {}
        (Some(of_reader), None) => found.add(
            "MULTIPLE_OF_ADDED",
            "",
            format_args!("only the reader has multipleOf {of_reader}"),
            WIDEN,
        ),
        (Some(of_reader), Some(of_writer)) if !is_multiple(of_writer, of_reader) => {
            let rule = if is_multiple(of_reader, of_writer) {
                "MULTIPLE_OF_EXPANDED"
            } else {
                "MULTIPLE_OF_CHANGED"
            };
            found.add(
                rule,
                "",
                format_args!(
                    "the reader's multipleOf is {of_reader}, and the writer's {of_writer}"
                ),
                WIDEN,
            );
        }
        _ => {}
    }

    if types & STRING != 0
        && reader.pattern != writer.pattern
        && let Some(of_reader) = &reader.pattern
    {
        let rule = if writer.pattern.is_some() { "PATTERN_CHANGED" } else { "PATTERN_ADDED" };
        found.add(
            rule,
            "",
            format_args!("only the reader has the pattern {}", short(of_reader)),
            "Keep the writer's pattern, or use none",
        );
    }

    if types & ARRAY != 0 && reader.is_unique && !writer.is_unique {
        found.add("UNIQUE_ITEMS_ADDED", "", "only the reader requires unique items", WIDEN);
    }
}
