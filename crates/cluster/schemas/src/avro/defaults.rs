//! Which defaults Java's parser accepts.
//!
//! It is lax: any string passes for an enum or a fixed type, and any branch of a union may match.

use serde_json::Value;

use super::types::{Field, Id, Kind, Types};
use crate::limits::WALK_DEPTH_MAX;
use crate::outcomes::Budget;
use crate::values::shown;

/// JSON has no number for these.
pub(super) const NOT_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// Returns a field's default. For a float or a double, a finite number in a string becomes that number.
pub(super) fn read(kind: &Kind, json: &Value) -> Value {
    let text = if matches!(kind, Kind::Float | Kind::Double) { json.as_str() } else { None };
    let number = text.and_then(|it| it.trim().parse::<f64>().ok()).filter(|it| it.is_finite());
    number.map_or_else(|| json.clone(), Value::from)
}

/// Fails if a field's default does not fit its type. `owner` is the field's record, once its definition has ended.
pub(super) fn check(
    types: &Types,
    owner: Option<Id>,
    field: &Field,
    budget: &mut Budget,
) -> Result<(), String> {
    let Some(default) = &field.default else { return Ok(()) };
    if (Check { types, owner, budget }).field(field, default, 0)? {
        return Ok(());
    }

    let default = shown(default);
    let it = types.get(field.id);
    Err(match it.kind {
        Kind::Forward(_) => {
            format!("the default is {default}, but its type is not defined before it")
        }
        _ => format!("the default is {default}, which does not fit the type {}", it.described()),
    })
}

struct Check<'a> {
    types: &'a Types,
    owner: Option<Id>,
    budget: &'a mut Budget,
}

impl Check<'_> {
    /// Whether `value` is a valid default for a field. `NaN` and the infinities are valid only as the field's own default.
    fn field(&mut self, field: &Field, value: &Value, depth: usize) -> Result<bool, String> {
        let is_float = matches!(self.types.kind(field.id), Kind::Float | Kind::Double);
        let is_own = field.default.as_ref().is_some_and(|it| std::ptr::eq(it, value));
        if is_float && is_own && NOT_FINITE.iter().any(|it| value == it) {
            return Ok(true);
        }
        self.fits(field.id, value, depth)
    }

    /// Whether `value` is a valid default for the type `id`.
    fn fits(&mut self, id: Id, value: &Value, depth: usize) -> Result<bool, String> {
        if depth > WALK_DEPTH_MAX || self.budget.spend(1).is_err() {
            return Err("the default is too deep or too large to check".to_owned());
        }
        Ok(match (self.types.kind(id), value) {
            (Kind::Null, Value::Null)
            | (Kind::Boolean, Value::Bool(_))
            | (Kind::Float | Kind::Double, Value::Number(_))
            | (Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Fixed(_), Value::String(_))
            | (Kind::Forward(_), Value::Object(_)) => true,
            (Kind::Int, _) => value.as_i64().is_some_and(|it| i32::try_from(it).is_ok()),
            (Kind::Long, _) => value.is_i64(),
            (Kind::Array(id), Value::Array(items)) => self.all(*id, items.iter(), depth)?,
            (Kind::Map(id), Value::Object(map)) => self.all(*id, map.values(), depth)?,
            (Kind::Union(branches), _) => {
                for &branch in branches {
                    if self.fits(branch, value, depth + 1)? {
                        return Ok(true);
                    }
                }
                false
            }
            (Kind::Record(record), Value::Object(_))
                if self.owner.is_some_and(|it| (record.first_inner..=id).contains(&it)) =>
            {
                return Err("the default holds a value of a record around the field".to_owned());
            }
            (Kind::Record(record), Value::Object(map)) => {
                for field in &record.fields {
                    let value = map.get(&field.name).or(field.default.as_ref());
                    if !value.map_or(Ok(false), |it| self.field(field, it, depth + 1))? {
                        return Ok(false);
                    }
                }
                true
            }
            _ => false,
        })
    }

    /// Whether each of `values` is a valid default for the type `id`.
    fn all<'v>(
        &mut self,
        id: Id,
        values: impl Iterator<Item = &'v Value>,
        depth: usize,
    ) -> Result<bool, String> {
        for value in values {
            if !self.fits(id, value, depth + 1)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
