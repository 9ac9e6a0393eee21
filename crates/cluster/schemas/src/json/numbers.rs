//! Bounds, and the arithmetic and equality of JSON values.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use super::types::{ARRAY, NUMBER, OBJECT, STRING, TypeSet};

/// A keyword that bounds a number or a size.
pub(super) struct Bound {
    pub(super) keyword: &'static str,
    pub(super) types: TypeSet,
    /// The side of the bound on which the valid values are.
    pub(super) valid_side: Ordering,
    /// The compatibility rule that a reader violates by adding the bound.
    pub(super) rule_if_added: &'static str,
    /// The compatibility rule that a reader violates by tightening the bound.
    pub(super) rule_if_tightened: &'static str,
}

const fn upper_bound(keyword: &'static str, types: TypeSet, rules: [&'static str; 2]) -> Bound {
    let [rule_if_added, rule_if_tightened] = rules;
    Bound {
        keyword,
        types,
        valid_side: Ordering::Less,
        rule_if_added,
        rule_if_tightened,
    }
}

const fn lower_bound(keyword: &'static str, types: TypeSet, rules: [&'static str; 2]) -> Bound {
    let [rule_if_added, rule_if_tightened] = rules;
    Bound {
        keyword,
        types,
        valid_side: Ordering::Greater,
        rule_if_added,
        rule_if_tightened,
    }
}

/// All keywords that bound a number or a size. The exclusive form of a bound is two entries after
/// it.
pub(super) const BOUNDS: [Bound; 10] = [
    upper_bound("maximum", NUMBER, ["MAXIMUM_ADDED", "MAXIMUM_DECREASED"]),
    lower_bound("minimum", NUMBER, ["MINIMUM_ADDED", "MINIMUM_INCREASED"]),
    upper_bound(
        "exclusiveMaximum",
        NUMBER,
        ["EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"],
    ),
    lower_bound(
        "exclusiveMinimum",
        NUMBER,
        ["EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"],
    ),
    upper_bound(
        "maxLength",
        STRING,
        ["MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"],
    ),
    lower_bound(
        "minLength",
        STRING,
        ["MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"],
    ),
    upper_bound(
        "maxItems",
        ARRAY,
        ["MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"],
    ),
    lower_bound(
        "minItems",
        ARRAY,
        ["MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"],
    ),
    upper_bound(
        "maxProperties",
        OBJECT,
        ["MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"],
    ),
    lower_bound(
        "minProperties",
        OBJECT,
        ["MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"],
    ),
];

impl Bound {
    pub(super) fn is_exclusive(&self) -> bool {
        self.keyword.starts_with("exclusive")
    }

    pub(super) fn allows(&self, limit: &Number, actual: &Number) -> bool {
        let order = compare_numbers(actual, limit);
        order == self.valid_side || (order.is_eq() && !self.is_exclusive())
    }
}

fn to_f64(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

pub(super) fn is_integer(number: &Number) -> bool {
    to_f64(number).fract() == 0.0
}

/// Compares two JSON numbers exactly.
pub(super) fn compare_numbers(one: &Number, other: &Number) -> Ordering {
    // Large integers can round to the same float.
    let exact = |number: &Number| number.as_i128().unwrap_or(to_f64(number) as i128);
    let rough = to_f64(one)
        .partial_cmp(&to_f64(other))
        .unwrap_or(Ordering::Equal);
    rough.then_with(|| exact(one).cmp(&exact(other)))
}

/// Splits a number's absolute value into its decimal digits and their power of ten.
fn decimal_parts(number: &Number) -> Option<(u128, i32)> {
    if let Some(integer) = number.as_i128() {
        return Some((integer.unsigned_abs(), 0));
    }
    let text = format!("{:e}", to_f64(number).abs());
    let (digits, power) = text.split_once('e')?;
    // The text is like `1.25e3`: all but the first digit and the point are the fraction.
    let fraction_digits = i32::try_from(digits.len().saturating_sub(2)).ok()?;
    Some((
        digits.replace('.', "").parse().ok()?,
        power.parse::<i32>().ok()? - fraction_digits,
    ))
}

/// Whether `number` is a multiple of `step`. It works on decimal digits, because as floats 0.3 is
/// no multiple of 0.1.
pub(super) fn is_multiple(number: &Number, step: &Number) -> bool {
    let (Some((digits, power)), Some((step_digits @ 1.., step_power))) =
        (decimal_parts(number), decimal_parts(step))
    else {
        return false;
    };
    if power >= step_power {
        // `step_digits` has at most 64 bits, so more than 64 factors of ten cannot change whether
        // it divides the number.
        return (step_power..power)
            .take(64)
            .fold(digits % step_digits, |rest, _| rest * 10 % step_digits)
            == 0;
    }

    let scaled = 10_u128
        .checked_pow(step_power.abs_diff(power))
        .and_then(|factor| factor.checked_mul(step_digits));
    scaled.map_or(digits == 0, |divisor| digits.is_multiple_of(divisor))
}

/// A text that is equal for equal values. The order of keys does not count, and `1.0` is `1`.
pub(super) fn canonical_text(value: &Value) -> String {
    /// Normalizes a value in place, so that equal values have equal text: sorts the keys of
    /// objects, and turns `1.0` into `1`.
    fn normalize(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(normalize),
            Value::Object(map) => {
                map.sort_keys();
                map.values_mut().for_each(normalize);
            }
            Value::Number(number) if number.is_f64() && is_integer(number) => {
                if let Some(integer) = Number::from_i128(to_f64(number) as i128) {
                    *number = integer;
                }
            }
            _ => {}
        }
    }
    let mut copy = value.clone();
    normalize(&mut copy);
    copy.to_string()
}
