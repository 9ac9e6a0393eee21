//! Which defaults Java's parser accepts.
//!
//! It is lax: any string passes for an enum or a fixed type, and any branch of a union may match.

use serde_json::Value;

use super::types::{Field, TypeId, TypeKind, Types};
use crate::limits::WALK_DEPTH_MAX;
use crate::outcomes::WorkBudget;
use crate::values::describe_value;

/// JSON has no number for these.
pub(super) const NOT_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// Returns a field's default. For a float or a double, a finite number in a string becomes that
/// number.
pub(super) fn parse_default(kind: &TypeKind, json: &Value) -> Value {
    let text = if matches!(kind, TypeKind::Float | TypeKind::Double) {
        json.as_str()
    } else {
        None
    };
    let number = text
        .and_then(|text| text.trim().parse::<f64>().ok())
        .filter(|number| number.is_finite());
    number.map_or_else(|| json.clone(), Value::from)
}

/// Fails if an Avro field's default is invalid for its type. `enclosing_record` is the field's
/// record, or `None` while that is still being parsed.
pub(super) fn check_default(
    types: &Types,
    enclosing_record: Option<TypeId>,
    field: &Field,
    budget: &mut WorkBudget,
) -> Result<(), String> {
    let Some(default) = &field.default else {
        return Ok(());
    };
    if (DefaultChecker {
        types,
        enclosing_record,
        budget,
    })
    .is_valid_for_field(field, default, 0)?
    {
        return Ok(());
    }

    let default = describe_value(default);
    let field_type = types.get(field.type_id);
    Err(match field_type.kind {
        TypeKind::ForwardRef(_) => {
            format!("the default is {default}, but its type is not defined before it")
        }
        _ => format!(
            "the default is {default}, which does not fit the type {}",
            field_type.describe()
        ),
    })
}

struct DefaultChecker<'a> {
    types: &'a Types,
    enclosing_record: Option<TypeId>,
    budget: &'a mut WorkBudget,
}

impl DefaultChecker<'_> {
    /// Whether `value` is valid for an Avro field inside a default. The strings `NaN`, `Infinity`
    /// and `-Infinity` pass for a float or a double only if `value` is the default that this very
    /// field declares.
    fn is_valid_for_field(
        &mut self,
        field: &Field,
        value: &Value,
        depth: usize,
    ) -> Result<bool, String> {
        let is_float = matches!(
            self.types.kind(field.type_id),
            TypeKind::Float | TypeKind::Double
        );
        let is_declared_default = field
            .default
            .as_ref()
            .is_some_and(|default| std::ptr::eq(default, value));
        if is_float && is_declared_default && NOT_FINITE.iter().any(|text| value == text) {
            return Ok(true);
        }
        self.is_valid_default(field.type_id, value, depth)
    }

    /// Whether `value` is a valid Avro default for the type `id`. Like Java's parser, it accepts
    /// any string for an enum or a fixed type, and a match with any branch of a union.
    fn is_valid_default(
        &mut self,
        id: TypeId,
        value: &Value,
        depth: usize,
    ) -> Result<bool, String> {
        if depth > WALK_DEPTH_MAX || self.budget.spend(1).is_err() {
            return Err("the default is too deep or too large to check".to_owned());
        }
        Ok(match (self.types.kind(id), value) {
            (TypeKind::Null, Value::Null)
            | (TypeKind::Boolean, Value::Bool(_))
            | (TypeKind::Float | TypeKind::Double, Value::Number(_))
            | (
                TypeKind::String | TypeKind::Bytes | TypeKind::Enum(_) | TypeKind::Fixed(_),
                Value::String(_),
            )
            | (TypeKind::ForwardRef(_), Value::Object(_)) => true,
            (TypeKind::Int, _) => value
                .as_i64()
                .is_some_and(|integer| i32::try_from(integer).is_ok()),
            (TypeKind::Long, _) => value.is_i64(),
            (TypeKind::Array(id), Value::Array(items)) => {
                self.are_valid_defaults(*id, items.iter(), depth)?
            }
            (TypeKind::Map(id), Value::Object(map)) => {
                self.are_valid_defaults(*id, map.values(), depth)?
            }
            (TypeKind::Union(branches), _) => {
                for &branch in branches {
                    if self.is_valid_default(branch, value, depth + 1)? {
                        return Ok(true);
                    }
                }
                false
            }
            // The record is the field's own, or one that it is defined in.
            (TypeKind::Record(record), Value::Object(_))
                if self.enclosing_record.is_some_and(|record_id| {
                    (record.first_nested_type..=id).contains(&record_id)
                }) =>
            {
                return Err("the default holds a value of a record around the field".to_owned());
            }
            (TypeKind::Record(record), Value::Object(map)) => {
                for field in &record.fields {
                    let value = map.get(&field.name).or(field.default.as_ref());
                    if !value.map_or(Ok(false), |value| {
                        self.is_valid_for_field(field, value, depth + 1)
                    })? {
                        return Ok(false);
                    }
                }
                true
            }
            _ => false,
        })
    }

    /// Whether each of `values` is a valid default for the type `id`.
    fn are_valid_defaults<'v>(
        &mut self,
        id: TypeId,
        values: impl Iterator<Item = &'v Value>,
        depth: usize,
    ) -> Result<bool, String> {
        for value in values {
            if !self.is_valid_default(id, value, depth + 1)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
