//! Computes the value of a constant from its source text, and writes it with its unit.
//!
//! Knows numbers, `<<`, `+`, `*`, parentheses, other constants of the file, and a `Duration` of seconds or milliseconds.

use super::Constant;

/// Each unit with its size, the largest first.
type Units = &'static [(u64, &'static str)];

const BYTES: Units = &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")];
const MILLISECONDS: Units =
    &[(86_400_000, " days"), (3_600_000, " h"), (60_000, " min"), (1_000, " s"), (1, " ms")];
const SECONDS: Units = &[(1, " s")];
const COUNT: Units = &[(1, "")];

/// The unit follows from the type or the name.
pub(super) fn show(constant: &Constant<'_>, all: &[Constant<'_>]) -> Option<String> {
    let has_word = |word| constant.name.split('_').any(|it| it == word);
    let units = if constant.expression.starts_with("Duration::") || has_word("MS") {
        MILLISECONDS
    } else if has_word("SECONDS") {
        SECONDS
    } else if has_word("BYTES") {
        BYTES
    } else {
        COUNT
    };

    let value = compute(constant.expression, all)?;
    // "24 h" avoids "1 days".
    let fits =
        |size: u64, unit: &str| value.is_multiple_of(size) && (unit != " days" || value > size);
    let (size, unit) = units.iter().find(|(size, unit)| fits(*size, unit))?;
    Some(format!("{}{unit}", with_commas(value / size)))
}

/// A `Duration` counts in milliseconds.
fn compute(text: &str, all: &[Constant<'_>]) -> Option<u64> {
    let text = text.trim();
    if let Some((left, right)) = split_outside_parentheses(text, "<<") {
        return compute(left, all)?.checked_shl(compute(right, all)?.try_into().ok()?);
    }
    if let Some((left, right)) = split_outside_parentheses(text, "+") {
        return compute(left, all)?.checked_add(compute(right, all)?);
    }
    if let Some((left, right)) = split_outside_parentheses(text, "*") {
        return compute(left, all)?.checked_mul(compute(right, all)?);
    }

    match text.strip_suffix(')').and_then(|it| it.split_once('(')) {
        Some(("" | "Duration::from_millis", inner)) => compute(inner, all),
        Some(("Duration::from_secs", inner)) => compute(inner, all)?.checked_mul(1_000),
        Some(_) => None,
        None => match all.iter().find(|it| it.name == text) {
            Some(other) => compute(other.expression, all),
            None => text.replace('_', "").parse().ok(),
        },
    }
}

fn split_outside_parentheses<'a>(text: &'a str, operator: &str) -> Option<(&'a str, &'a str)> {
    text.rmatch_indices(operator)
        .map(|(at, _)| (&text[..at], &text[at + operator.len()..]))
        .find(|(left, _)| left.matches('(').count() == left.matches(')').count())
}

fn with_commas(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}
