//! Bounds, and the arithmetic and equality of JSON values.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use super::types::{ARRAY, NUMBER, OBJECT, STRING, Types};

/// A keyword that bounds a number or a size.
pub(super) struct Bound {
    pub(super) keyword: &'static str,
    pub(super) types: Types,
    /// The side of the bound on which the valid values are.
    pub(super) side: Ordering,
    /// The rules for a bound that is new, and for one that is tighter.
    pub(super) rules: [&'static str; 2],
}

const fn max(keyword: &'static str, types: Types, rules: [&'static str; 2]) -> Bound {
    Bound { keyword, types, side: Ordering::Less, rules }
}

const fn min(keyword: &'static str, types: Types, rules: [&'static str; 2]) -> Bound {
    Bound { keyword, types, side: Ordering::Greater, rules }
}

/// All keywords that bound a number or a size. The exclusive form of a bound is two entries after it.
pub(super) const BOUNDS: [Bound; 10] = [
    max("maximum", NUMBER, ["MAXIMUM_ADDED", "MAXIMUM_DECREASED"]),
    min("minimum", NUMBER, ["MINIMUM_ADDED", "MINIMUM_INCREASED"]),
    max("exclusiveMaximum", NUMBER, ["EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"]),
    min("exclusiveMinimum", NUMBER, ["EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"]),
    max("maxLength", STRING, ["MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"]),
    min("minLength", STRING, ["MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"]),
    max("maxItems", ARRAY, ["MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"]),
    min("minItems", ARRAY, ["MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"]),
    max("maxProperties", OBJECT, ["MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"]),
    min("minProperties", OBJECT, ["MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"]),
];

impl Bound {
    pub(super) fn is_exclusive(&self) -> bool {
        self.keyword.starts_with("exclusive")
    }

    pub(super) fn allows(&self, limit: &Number, found: &Number) -> bool {
        let order = order(found, limit);
        order == self.side || (order.is_eq() && !self.is_exclusive())
    }
}

fn float(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

pub(super) fn is_whole(number: &Number) -> bool {
    float(number).fract() == 0.0
}

/// Compares two JSON numbers exactly.
pub(super) fn order(one: &Number, other: &Number) -> Ordering {
    // Large integers can round to the same float.
    let exact = |it: &Number| it.as_i128().unwrap_or(float(it) as i128);
    let rough = float(one).partial_cmp(&float(other)).unwrap_or(Ordering::Equal);
    rough.then_with(|| exact(one).cmp(&exact(other)))
}

/// Splits a number's absolute value into its decimal digits and their power of ten.
fn decimal(number: &Number) -> Option<(u128, i32)> {
    if let Some(whole) = number.as_i128() {
        return Some((whole.unsigned_abs(), 0));
    }
    let text = format!("{:e}", float(number).abs());
    let (digits, power) = text.split_once('e')?;
    let places = i32::try_from(digits.len().saturating_sub(2)).ok()?;
    Some((digits.replace('.', "").parse().ok()?, power.parse::<i32>().ok()? - places))
}

/// Whether `number` is a multiple of `of`. It works on decimal digits, because as floats 0.3 is no multiple of 0.1.
pub(super) fn is_multiple(number: &Number, of: &Number) -> bool {
    let (Some((digits, power)), Some((unit @ 1.., unit_power))) = (decimal(number), decimal(of))
    else {
        return false;
    };
    if power >= unit_power {
        // A unit has at most 64 bits, so more factors of ten change nothing.
        return (unit_power..power).take(64).fold(digits % unit, |rest, _| rest * 10 % unit) == 0;
    }

    let scaled =
        10_u128.checked_pow(unit_power.abs_diff(power)).and_then(|it| it.checked_mul(unit));
    scaled.map_or(digits == 0, |it| digits.is_multiple_of(it))
}

/// A text that is equal for equal values. The order of keys does not count, and `1.0` is `1`.
pub(super) fn canonical(value: &Value) -> String {
    /// Normalizes a value in place, so that equal values have equal text: sorts the keys of objects, and turns `1.0` into `1`.
    fn level(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(level),
            Value::Object(map) => {
                map.sort_keys();
                map.values_mut().for_each(level);
            }
            Value::Number(it) if it.is_f64() && is_whole(it) => {
                if let Some(whole) = Number::from_i128(float(it) as i128) {
                    *it = whole;
                }
            }
            _ => {}
        }
    }
    let mut copy = value.clone();
    level(&mut copy);
    copy.to_string()
}
