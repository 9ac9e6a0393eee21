//! Computes the value of a constant from its source text, and writes it with its unit.
//!
//! Knows numbers, `<<`, `+`, `*`, parentheses, other constants of the file, and a `Duration` of
//! seconds or milliseconds.

/// A constant as its source file has it.
pub(super) struct Constant<'a> {
    pub name: &'a str,
    pub expression: &'a str,
    pub comment: Vec<&'a str>,
    pub is_internal: bool,
}

/// Each unit with its size, the largest first.
type Units = &'static [(u64, &'static str)];

const BYTES: Units = &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")];
const MILLISECONDS: Units = &[
    (86_400_000, " days"),
    (3_600_000, " h"),
    (60_000, " min"),
    (1_000, " s"),
    (1, " ms"),
];
const SECONDS: Units = &[(1, " s")];
const COUNT: Units = &[(1, "")];

/// Evaluates a constant, and formats it in the largest unit that divides it, such as `4 MiB`. The
/// kind of unit follows from its type or its name. `None` if it cannot be evaluated.
pub(super) fn format_value(constant: &Constant<'_>, constants: &[Constant<'_>]) -> Option<String> {
    let has_word = |word| constant.name.split('_').any(|part| part == word);
    let units = if constant.expression.starts_with("Duration::") || has_word("MS") {
        MILLISECONDS
    } else if has_word("SECONDS") {
        SECONDS
    } else if has_word("BYTES") {
        BYTES
    } else {
        COUNT
    };

    let value = evaluate(constant.expression, constants)?;
    // "24 h" avoids "1 days".
    let fits =
        |size: u64, unit: &str| value.is_multiple_of(size) && (unit != " days" || value > size);
    let (size, unit) = units.iter().find(|(size, unit)| fits(*size, unit))?;
    Some(format!("{}{unit}", with_commas(value / size)))
}

/// Evaluates a Rust expression of integers, `<<`, `+`, `*`, durations and other `constants`. A
/// `Duration` counts in milliseconds. `None` for anything else.
fn evaluate(text: &str, constants: &[Constant<'_>]) -> Option<u64> {
    let text = text.trim();
    // The operator that binds least is split first.
    if let Some((left, right)) = split_outside_parentheses(text, "<<") {
        return evaluate(left, constants)?
            .checked_shl(evaluate(right, constants)?.try_into().ok()?);
    }
    if let Some((left, right)) = split_outside_parentheses(text, "+") {
        return evaluate(left, constants)?.checked_add(evaluate(right, constants)?);
    }
    if let Some((left, right)) = split_outside_parentheses(text, "*") {
        return evaluate(left, constants)?.checked_mul(evaluate(right, constants)?);
    }

    match text.strip_suffix(')').and_then(|call| call.split_once('(')) {
        Some(("" | "Duration::from_millis", inner)) => evaluate(inner, constants),
        Some(("Duration::from_secs", inner)) => evaluate(inner, constants)?.checked_mul(1_000),
        Some(_) => None,
        None => match constants.iter().find(|constant| constant.name == text) {
            Some(other) => evaluate(other.expression, constants),
            None => text.replace('_', "").parse().ok(),
        },
    }
}

fn split_outside_parentheses<'a>(text: &'a str, operator: &str) -> Option<(&'a str, &'a str)> {
    text.rmatch_indices(operator)
        .map(|(index, _)| (&text[..index], &text[index + operator.len()..]))
        .find(|(left, _)| left.matches('(').count() == left.matches(')').count())
}

fn with_commas(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}
