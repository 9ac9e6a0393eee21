//! From JSON to Avro's binary form.
//!
//! It accepts what the decoder produces, and also numbers for logical types and wrapped unions such
//! as `{"int": 1}`. A value that can be read both ways counts as unwrapped, unless the decoder
//! needs that wrapper.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use serde_json::{Map, Value};

use super::defaults::NOT_FINITE;
use super::logical::{parse_uuid, sign_extend};
use super::schema::Schema;
use super::types::{LogicalType, Record, Type, TypeId, TypeKind, Types};
use crate::digits::{Float, RoundedNumbers};
use crate::limits::{DECODED_BYTES_MAX, DEPTH_MAX};
use crate::outcomes::{BYTES_PER_STEP, ValidationError, WorkBudget, expected_error};
use crate::values::{as_integer, list_names, too_deep_message};

/// Encodes JSON as Avro binary. `rounded` has the original text of the numbers that lost digits
/// when the JSON was parsed.
pub(super) fn encode(
    schema: &Schema,
    value: &Value,
    rounded: &RoundedNumbers<'_>,
) -> Result<Vec<u8>, ValidationError> {
    let mut encoder = Encoder {
        rounded_numbers: Some(rounded),
        ..Encoder::new(schema)
    };
    encoder.write_value(schema.root, value, 0)?;
    Ok(encoder.out)
}

pub(super) struct Encoder<'a> {
    types: &'a Types,
    rounded_numbers: Option<&'a RoundedNumbers<'a>>,
    out: Vec<u8>,
    is_top_level_bytes: bool,
    /// The value comes from the schema, where bytes are characters up to 255 and logical types do
    /// not count.
    is_encoding_default: bool,
    /// Trying the branches of nested unions can take exponential time.
    budget: WorkBudget,
    is_over_budget: bool,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(schema: &'a Schema) -> Encoder<'a> {
        Encoder {
            types: &schema.types,
            rounded_numbers: None,
            out: Vec::new(),
            is_top_level_bytes: schema.is_top_level_bytes(),
            is_encoding_default: false,
            budget: WorkBudget::default(),
            is_over_budget: false,
        }
    }

    /// Whether the Avro decoder must wrap a union's JSON `value` in an object that names its
    /// `branch`, as in `{"int": 1}`. It must if the encoder would pick another of the `branches`
    /// for the bare value, or would take the value itself for a wrapper.
    pub(super) fn needs_wrapper(
        &mut self,
        branches: &[TypeId],
        branch: TypeId,
        value: &Value,
        depth: usize,
    ) -> bool {
        let types = self.types;
        // The encoder tries branches in this order: by how well they suit the value (lower is
        // better), and then by position.
        let precedence = |id: TypeId| {
            Some((
                branch_rank(types.get(id), value)?,
                branches.iter().position(|other| *other == id),
            ))
        };
        let Some(branch_precedence) = precedence(branch) else {
            return true;
        };
        // Without the budget to check, wrap: that is never ambiguous.
        if self.spend(branches.len()).is_err() {
            return true;
        }

        // Of two named types with the same rank, both get a wrapper.
        let is_named = |id: TypeId| types.get(id).named.is_some();
        let is_rival = |id: TypeId| {
            let is_alike =
                |rank: u8| rank == branch_precedence.0 && is_named(id) && is_named(branch);
            id != branch
                && precedence(id)
                    .is_some_and(|rival| rival < branch_precedence || is_alike(rival.0))
        };
        branches
            .iter()
            .any(|id| is_rival(*id) && self.can_encode(*id, value, depth))
            || self.is_wrapper(branches, value, depth)
            || self.is_over_budget
    }

    /// Whether `value` is an object such as `{"int": 1}` that the decoder would produce as the
    /// wrapper of one of `branches`.
    fn is_wrapper(&mut self, branches: &[TypeId], value: &Value, depth: usize) -> bool {
        let Some((key, inner)) = only_entry(value) else {
            return false;
        };
        let named_branch = branches
            .iter()
            .find(|id| self.types.get(**id).full_name() == key);
        named_branch.is_some_and(|id| {
            self.needs_wrapper(branches, *id, inner, depth) && self.can_encode(*id, inner, depth)
        })
    }

    /// Whether `value` can be encoded as the type `id`. It leaves the output unchanged.
    fn can_encode(&mut self, id: TypeId, value: &Value, depth: usize) -> bool {
        let start = self.out.len();
        let is_encodable = self.write_value(id, value, depth).is_ok();
        self.out.truncate(start);
        is_encodable
    }

    /// Charges `steps` to the work budget. Fails from then on once the budget is used up or the
    /// output is too large.
    fn spend(&mut self, steps: usize) -> Result<(), ValidationError> {
        self.is_over_budget |=
            self.budget.spend(steps).is_err() || self.out.len() > DECODED_BYTES_MAX;
        if self.is_over_budget {
            Err(ValidationError::at_path("", "it is too large to encode"))
        } else {
            Ok(())
        }
    }

    /// Appends the Avro encoding of `value` as the type `id`, and charges its size to the work
    /// budget.
    fn write_value(
        &mut self,
        id: TypeId,
        value: &Value,
        depth: usize,
    ) -> Result<(), ValidationError> {
        self.spend(1 + value.as_str().map_or(0, |text| text.len() / BYTES_PER_STEP))?;
        let ty = self.types.get(id);
        match (&ty.kind, value) {
            (TypeKind::Union(branches), _) => return self.write_union(branches, value, depth),
            (kind, _) if depth >= DEPTH_MAX && kind.is_composite() => {
                return Err(ValidationError::at_path("", too_deep_message()));
            }
            (TypeKind::Record(record), Value::Object(object)) => {
                return self.write_record(record, object, depth + 1);
            }
            (TypeKind::Array(id), Value::Array(items)) => {
                self.write_count(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.write_value(*id, item, depth + 1)
                        .map_err(|error| error.in_item(index))?;
                }
                // An empty block ends the array. For an empty array, the count was that block.
                if !items.is_empty() {
                    self.out.push(0);
                }
            }
            (TypeKind::Map(id), Value::Object(object)) => {
                self.write_count(object.len());
                for (key, item) in object {
                    self.spend(key.len() / BYTES_PER_STEP)?;
                    self.write_bytes(key.as_bytes());
                    self.write_value(*id, item, depth + 1)
                        .map_err(|error| error.in_field(key))?;
                }
                if !object.is_empty() {
                    self.out.push(0);
                }
            }
            _ => {
                let before = self.out.len();
                self.write_scalar(ty, value)
                    .ok_or_else(|| expected_error(self.describe_expected(ty), value))?;
                self.spend((self.out.len() - before) / BYTES_PER_STEP)?;
            }
        }
        Ok(())
    }

    /// Appends the fields of a record in the schema's order, with defaults for the missing ones. An
    /// unknown field is an error.
    fn write_record(
        &mut self,
        record: &Record,
        object: &Map<String, Value>,
        depth: usize,
    ) -> Result<(), ValidationError> {
        self.spend(
            object
                .keys()
                .map(|key| 1 + key.len() / BYTES_PER_STEP)
                .sum(),
        )?;
        let unknown_key = object
            .keys()
            .find(|key| !record.positions.contains_key(*key));
        // Java's parser accepts extra keys in a default.
        if !self.is_encoding_default
            && let Some(key) = unknown_key
        {
            let field_names = list_names(record.fields.iter().map(|field| &field.name));
            return Err(ValidationError::at_path(
                "",
                format!("there is no such field; the fields are {field_names}"),
            )
            .in_field(key));
        }

        for field in &record.fields {
            self.spend(field.name.len() / BYTES_PER_STEP)?;
            let result = match (object.get(&field.name), &field.default) {
                (Some(value), _) => self.write_value(field.type_id, value, depth),
                (None, Some(default)) => {
                    let was_encoding_default =
                        std::mem::replace(&mut self.is_encoding_default, true);
                    let result = self.write_value(field.type_id, default, depth);
                    self.is_encoding_default = was_encoding_default;
                    result
                }
                (None, None) => Err(ValidationError::at_path(
                    "",
                    "the field is missing, and it has no default",
                )),
            };
            result.map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }

    /// Appends the index of the first union branch that can encode `value`, and then the value. It
    /// tries the branches from the best [`branch_rank`] to the worst, and then the branch that a
    /// wrapper such as `{"int": 1}` names.
    fn write_union(
        &mut self,
        branches: &[TypeId],
        value: &Value,
        depth: usize,
    ) -> Result<(), ValidationError> {
        self.spend(branches.len())?;
        let types = self.types;
        let indexed_branches = || branches.iter().copied().enumerate();
        let ranked = indexed_branches().filter_map(|(index, id)| {
            Some((branch_rank(types.get(id), value)?, (index, id), value))
        });
        let mut candidates = Vec::from_iter(ranked);
        if !self.is_encoding_default {
            // A branch that keeps all digits comes before one that rounds them.
            let has_choice = candidates.len() > 1;
            candidates.sort_by_key(|&(rank, (_, id), _)| {
                (has_choice && self.loses_digits(id, value), rank)
            });
        }

        let wrapped = only_entry(value)
            .filter(|_| !self.is_encoding_default)
            .and_then(|(key, inner)| {
                let by_full_name =
                    indexed_branches().find(|&(_, id)| types.get(id).full_name() == key);
                Some((
                    0,
                    by_full_name.or_else(|| {
                        indexed_branches().find(|&(_, id)| types.get(id).short_name() == key)
                    })?,
                    inner,
                ))
            });
        // The decoder would have produced this wrapper, so it must not be read as a record or a
        // map.
        if wrapped.is_some() && !candidates.is_empty() && self.is_wrapper(branches, value, depth) {
            candidates.clear();
        }

        candidates.extend(wrapped);
        let start = self.out.len();
        let mut best_error = None;
        for (_, (branch_index, id), candidate_value) in candidates {
            self.write_count(branch_index);
            let Err(error) = self.write_value(id, candidate_value, depth) else {
                return Ok(());
            };
            self.out.truncate(start);
            // A wrapper says which branch was meant. Otherwise the likeliest one came first.
            if best_error.is_none() || self.is_over_budget || !std::ptr::eq(candidate_value, value)
            {
                best_error = Some(error);
            }
        }

        let names = || list_names(branches.iter().map(|&id| types.get(id).full_name()));
        Err(best_error.unwrap_or_else(|| expected_error(format!("one of {}", names()), value)))
    }

    /// Appends a value of a type that has no nested values. `None` if the value is invalid for the
    /// type.
    fn write_scalar(&mut self, ty: &Type, value: &Value) -> Option<()> {
        match &ty.kind {
            TypeKind::Null => value.as_null()?,
            TypeKind::Boolean => self.out.push(value.as_bool()?.into()),
            TypeKind::Int => {
                self.write_long(i32::try_from(self.to_integer(ty, value)?).ok()?.into());
            }
            TypeKind::Long => self.write_long(self.to_integer(ty, value)?),
            TypeKind::Float => self.out.extend(self.to_float::<f32>(value)?.to_le_bytes()),
            TypeKind::Double => self.out.extend(self.to_float::<f64>(value)?.to_le_bytes()),
            TypeKind::String => self.write_bytes(value.as_str()?.as_bytes()),
            TypeKind::Enum(definition) => {
                self.write_count(*definition.positions.get(value.as_str()?)?);
            }
            TypeKind::Bytes if self.is_top_level_bytes => self.out = self.to_bytes(ty, value)?,
            TypeKind::Bytes => self.write_bytes(&self.to_bytes(ty, value)?),
            TypeKind::Fixed(size) => {
                self.out.extend(
                    self.to_bytes(ty, value)
                        .filter(|bytes| bytes.len() == *size)?,
                );
            }
            _ => return None,
        }
        Some(())
    }

    /// Whether the type `id` is a float or a double that would lose digits of `value`.
    fn loses_digits(&self, id: TypeId, value: &Value) -> bool {
        match (self.types.kind(id), self.rounded_numbers, value) {
            (TypeKind::Float, Some(rounded), Value::Number(number)) => {
                !rounded.is_lossless_as::<f32>(number)
            }
            (TypeKind::Double, Some(rounded), Value::Number(number)) => {
                !rounded.is_lossless_as::<f64>(number)
            }
            _ => false,
        }
    }

    /// Converts a JSON number to a finite float. NaN and the infinities have to be given as
    /// strings.
    fn to_float<T: Float>(&self, value: &Value) -> Option<T> {
        match (
            value,
            self.rounded_numbers.filter(|_| !self.is_encoding_default),
        ) {
            (Value::Number(number), Some(rounded)) => rounded.to_nearest_float(number),
            (Value::Number(number), None) => number
                .to_string()
                .parse()
                .ok()
                .filter(|float: &T| (*float).into().is_finite()),
            _ => value
                .as_str()
                .filter(|text| NOT_FINITE.contains(text))?
                .parse()
                .ok(),
        }
    }

    /// Converts JSON to the integer of an Avro `int` or `long`. A string has to be the date or time
    /// of a logical type. `None` if the value does not fit, or if the number lost digits when the
    /// JSON was parsed.
    fn to_integer(&self, ty: &Type, value: &Value) -> Option<i64> {
        match value {
            Value::String(text) => ty.logical?.parse_time(text),
            Value::Number(number)
                if self
                    .rounded_numbers
                    .is_some_and(|rounded| rounded.was_rounded(number)) =>
            {
                None
            }
            _ => as_integer(value)?.try_into().ok(),
        }
    }

    /// Converts JSON to the bytes of an Avro `bytes` or `fixed` value. The JSON is a decimal or a
    /// UUID for those logical types, and otherwise Base64. `None` if it is invalid.
    fn to_bytes(&self, ty: &Type, value: &Value) -> Option<Vec<u8>> {
        match ty.logical {
            // In a schema's default, each character up to U+00FF stands for one byte.
            _ if self.is_encoding_default => value
                .as_str()?
                .chars()
                .map(|char| char.try_into().ok())
                .collect(),
            Some(LogicalType::Decimal(decimal)) => {
                let bytes = match value {
                    Value::Number(number) => decimal.parse(&match self.rounded_numbers {
                        Some(rounded) => rounded.original_text(number)?,
                        None => number.to_string(),
                    })?,
                    _ => decimal.parse(value.as_str()?)?,
                };
                match ty.kind {
                    // A fixed decimal is padded to its size. A huge size is not allocated, and the
                    // caller then rejects the length.
                    TypeKind::Fixed(size) if size <= DECODED_BYTES_MAX => sign_extend(&bytes, size),
                    _ => Some(bytes),
                }
            }
            Some(LogicalType::Uuid) => parse_uuid(value.as_str()?),
            _ => STANDARD_PAD_INDIFFERENT.decode(value.as_str()?).ok(),
        }
    }

    /// Describes the values that a type accepts, for an error message.
    fn describe_expected(&self, ty: &Type) -> String {
        match (&ty.kind, ty.logical) {
            (_, _) if self.is_encoding_default => format!("a default that fits {}", ty.describe()),
            (_, Some(logical)) => logical.describe(),
            (TypeKind::Enum(definition), _) => {
                format!("one of {}", list_names(&definition.symbols))
            }
            (TypeKind::Float | TypeKind::Double, _) => {
                format!("a number that fits {}", ty.describe())
            }
            (TypeKind::Bytes, _) => "bytes in base64".to_owned(),
            (TypeKind::Fixed(size), _) => format!("{size} bytes in base64"),
            _ => ty.describe(),
        }
    }

    /// Appends an Avro `long`, which is a zigzag varint.
    fn write_long(&mut self, number: i64) {
        let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
        loop {
            let [low, ..] = zigzag.to_le_bytes();
            zigzag >>= 7;
            if zigzag == 0 {
                return self.out.push(low);
            }
            self.out.push(low | 0x80);
        }
    }

    fn write_count(&mut self, count: usize) {
        self.write_long(count.try_into().unwrap_or(i64::MAX));
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_count(bytes.len());
        self.out.extend(bytes);
    }
}

fn only_entry(value: &Value) -> Option<(&String, &Value)> {
    value
        .as_object()
        .filter(|object| object.len() == 1)?
        .iter()
        .next()
}

/// Whether the decoder prints exactly `text` for a value of this logical type. The encoder also
/// accepts other spellings, such as another scale of a decimal.
fn prints_as(logical: LogicalType, text: &str) -> bool {
    let printed = match logical {
        // This runs for each branch of a union and has no limit on its work, so it skips long
        // texts.
        _ if text.len() > 64 => None,
        LogicalType::Decimal(decimal) => {
            decimal.parse(text).and_then(|bytes| decimal.format(&bytes))
        }
        _ => logical
            .parse_time(text)
            .and_then(|number| logical.format_time(number)),
    };
    printed.is_some_and(|printed| printed == text)
}

/// Ranks how well a branch of an Avro union suits a bare JSON `value`. The encoder tries lower
/// ranks first. Exact matches rank lowest, and conversions, such as from text to a timestamp, rank
/// higher. `None` if the branch cannot take the value.
fn branch_rank(branch: &Type, value: &Value) -> Option<u8> {
    let is_logical = branch.logical.is_some();
    Some(match (&branch.kind, value) {
        (TypeKind::Null, Value::Null)
        | (TypeKind::Boolean, Value::Bool(_))
        | (TypeKind::Array(_), Value::Array(_))
        | (TypeKind::Enum(_), Value::String(_)) => 0,
        (TypeKind::Record(record), Value::Object(object))
            if record.fields.len() == object.len() =>
        {
            0
        }
        (TypeKind::Map(_), Value::Object(_)) | (TypeKind::String, Value::String(_)) => 1,
        (TypeKind::Record(_), Value::Object(_)) => 2,
        (TypeKind::Int | TypeKind::Long, Value::Number(number)) if !number.is_f64() => {
            if is_logical { 1 } else { 0 }
        }
        (TypeKind::Double, Value::Number(_)) => 2,
        (TypeKind::Float, Value::Number(_)) => 3,
        (TypeKind::Int | TypeKind::Long, Value::Number(_)) => 4,
        (TypeKind::Bytes | TypeKind::Fixed(_), Value::Number(_)) if is_logical => 4,
        (_, Value::String(text))
            if branch
                .logical
                .is_some_and(|logical| prints_as(logical, text)) =>
        {
            2
        }
        (TypeKind::Int | TypeKind::Long, Value::String(_)) if is_logical => 3,
        (TypeKind::Float | TypeKind::Double, Value::String(text))
            if NOT_FINITE.contains(&text.as_str()) =>
        {
            2
        }
        (TypeKind::Bytes | TypeKind::Fixed(_), Value::String(_)) => {
            if is_logical {
                3
            } else {
                4
            }
        }
        _ => return None,
    })
}
