//! From JSON to Avro's binary form.
//!
//! It accepts what the decoder produces, and also numbers for logical types and wrapped unions such as `{"int": 1}`. A value that can
//! be read both ways counts as unwrapped, unless the decoder needs that wrapper.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use serde_json::{Map, Value};

use super::defaults::NOT_FINITE;
use super::logical::{uuid_bytes, widened};
use super::schema::Schema;
use super::types::{Id, Kind, Logical, Record, Type, Types};
use crate::digits::{Float, RoundedNumbers};
use crate::limits::{DECODED_BYTES_MAX, DEPTH_MAX};
use crate::outcomes::{Budget, Misfit, expected};
use crate::values::{integer, listed, too_deep};

pub(super) fn encode(
    schema: &Schema,
    value: &Value,
    rounded: &RoundedNumbers<'_>,
) -> Result<Vec<u8>, Misfit> {
    let mut encoder = Encoder { rounded: Some(rounded), ..Encoder::new(schema) };
    encoder.value(schema.root, value, 0)?;
    Ok(encoder.out)
}

pub(super) struct Encoder<'a> {
    types: &'a Types,
    rounded: Option<&'a RoundedNumbers<'a>>,
    out: Vec<u8>,
    is_raw: bool,
    /// The value comes from the schema, where bytes are characters up to 255 and logical types do not count.
    is_default: bool,
    /// Trying the branches of nested unions can take exponential time.
    budget: Budget,
    is_spent: bool,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(schema: &'a Schema) -> Encoder<'a> {
        Encoder {
            types: &schema.types,
            rounded: None,
            out: Vec::new(),
            is_raw: schema.is_raw(),
            is_default: false,
            budget: Budget::default(),
            is_spent: false,
        }
    }

    /// Whether the decoder must wrap `value`, which belongs to the union's branch `branch`, in an object with that branch's name. It
    /// must if the bare value could be encoded as another branch, or be taken for a wrapper.
    pub(super) fn needs_wrapper(
        &mut self,
        branches: &[Id],
        branch: Id,
        value: &Value,
        depth: usize,
    ) -> bool {
        let types = self.types;
        let precedence =
            |id: Id| Some((rank(types.get(id), value)?, branches.iter().position(|it| *it == id)));
        let Some(first) = precedence(branch) else { return true };
        if self.spend(branches.len()).is_err() {
            return true;
        }

        // Of two named types that look alike, both get their names.
        let is_named = |id: Id| types.get(id).named.is_some();
        let is_rival = |id: Id| {
            let is_alike = |rank: u8| rank == first.0 && is_named(id) && is_named(branch);
            id != branch && precedence(id).is_some_and(|it| it < first || is_alike(it.0))
        };
        branches.iter().any(|id| is_rival(*id) && self.fits(*id, value, depth))
            || self.is_wrapper(branches, value, depth)
            || self.is_spent
    }

    /// Whether `value` is an object such as `{"int": 1}` that the decoder would produce as the wrapper of one of `branches`.
    fn is_wrapper(&mut self, branches: &[Id], value: &Value, depth: usize) -> bool {
        let Some((key, inner)) = only_entry(value) else { return false };
        let named = branches.iter().find(|it| self.types.get(**it).full_name() == key);
        named.is_some_and(|id| {
            self.needs_wrapper(branches, *id, inner, depth) && self.fits(*id, inner, depth)
        })
    }

    /// Whether `value` can be encoded as the type `id`. It leaves the output unchanged.
    fn fits(&mut self, id: Id, value: &Value, depth: usize) -> bool {
        let start = self.out.len();
        let fits = self.value(id, value, depth).is_ok();
        self.out.truncate(start);
        fits
    }

    fn spend(&mut self, steps: usize) -> Result<(), Misfit> {
        self.is_spent |= self.budget.spend(steps).is_err() || self.out.len() > DECODED_BYTES_MAX;
        if self.is_spent { Err(Misfit::at("", "it is too large to encode")) } else { Ok(()) }
    }

    /// Appends the encoding of `value` as the type `id`.
    fn value(&mut self, id: Id, value: &Value, depth: usize) -> Result<(), Misfit> {
        self.spend(1 + value.as_str().map_or(0, |it| it.len() / 64))?;
        let ty = self.types.get(id);
        match (&ty.kind, value) {
            (Kind::Union(branches), _) => return self.union(branches, value, depth),
            (kind, _) if depth >= DEPTH_MAX && kind.has_parts() => {
                return Err(Misfit::at("", too_deep()));
            }
            (Kind::Record(record), Value::Object(object)) => {
                return self.record(record, object, depth + 1);
            }
            (Kind::Array(id), Value::Array(items)) => {
                self.count(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(*id, item, depth + 1).map_err(|it| it.in_item(index))?;
                }
                if !items.is_empty() {
                    self.out.push(0);
                }
            }
            (Kind::Map(id), Value::Object(object)) => {
                self.count(object.len());
                for (key, item) in object {
                    self.spend(key.len() / 64)?;
                    self.bytes(key.as_bytes());
                    self.value(*id, item, depth + 1).map_err(|it| it.in_field(key))?;
                }
                if !object.is_empty() {
                    self.out.push(0);
                }
            }
            _ => {
                let before = self.out.len();
                self.scalar(ty, value).ok_or_else(|| expected(self.wanted(ty), value))?;
                self.spend((self.out.len() - before) / 64)?;
            }
        }
        Ok(())
    }

    /// Appends the fields of a record in the schema's order, with defaults for the missing ones. An unknown field is an error.
    fn record(
        &mut self,
        record: &Record,
        object: &Map<String, Value>,
        depth: usize,
    ) -> Result<(), Misfit> {
        self.spend(object.keys().map(|it| 1 + it.len() / 64).sum())?;
        let unknown = object.keys().find(|it| !record.positions.contains_key(*it));
        if !self.is_default
            && let Some(key) = unknown
        {
            let known = listed(record.fields.iter().map(|it| &it.name));
            return Err(Misfit::at("", format!("there is no such field; the fields are {known}"))
                .in_field(key));
        }

        for field in &record.fields {
            self.spend(field.name.len() / 64)?;
            let written = match (object.get(&field.name), &field.default) {
                (Some(value), _) => self.value(field.id, value, depth),
                (None, Some(default)) => {
                    let outer = std::mem::replace(&mut self.is_default, true);
                    let written = self.value(field.id, default, depth);
                    self.is_default = outer;
                    written
                }
                (None, None) => Err(Misfit::at("", "the field is missing, and it has no default")),
            };
            written.map_err(|it| it.in_field(&field.name))?;
        }
        Ok(())
    }

    /// Appends the index of the first branch that can take `value`, and then the value. It tries the branches in the order of [`rank`],
    /// and then the branch that a wrapper names.
    fn union(&mut self, branches: &[Id], value: &Value, depth: usize) -> Result<(), Misfit> {
        self.spend(branches.len())?;
        let types = self.types;
        let numbered = || branches.iter().copied().enumerate();
        let plain = numbered().filter_map(|it| Some((rank(types.get(it.1), value)?, it, value)));
        let mut tries = Vec::from_iter(plain);
        if !self.is_default {
            // A branch that keeps all digits comes before one that rounds them.
            let has_choice = tries.len() > 1;
            tries.sort_by_key(|it| (has_choice && self.rounds(it.1.1, value), it.0));
        }

        let wrapped = only_entry(value).filter(|_| !self.is_default).and_then(|(key, inner)| {
            let full = numbered().find(|it| types.get(it.1).full_name() == key);
            Some((
                0,
                full.or_else(|| numbered().find(|it| types.get(it.1).short_name() == key))?,
                inner,
            ))
        });
        if wrapped.is_some() && !tries.is_empty() && self.is_wrapper(branches, value, depth) {
            tries.clear();
        }

        tries.extend(wrapped);
        let start = self.out.len();
        let mut misfit = None;
        for (_, (number, id), tried) in tries {
            self.count(number);
            let Err(error) = self.value(id, tried, depth) else { return Ok(()) };
            self.out.truncate(start);
            // A wrapper says which branch was meant. Otherwise the likeliest one came first.
            if misfit.is_none() || self.is_spent || !std::ptr::eq(tried, value) {
                misfit = Some(error);
            }
        }

        let names = || listed(branches.iter().map(|&it| types.get(it).full_name()));
        Err(misfit.unwrap_or_else(|| expected(format!("one of {}", names()), value)))
    }

    /// Appends a value of a type without parts. `None` if it does not fit.
    fn scalar(&mut self, ty: &Type, value: &Value) -> Option<()> {
        match &ty.kind {
            Kind::Null => value.as_null()?,
            Kind::Boolean => self.out.push(value.as_bool()?.into()),
            Kind::Int => self.long(i32::try_from(self.whole(ty, value)?).ok()?.into()),
            Kind::Long => self.long(self.whole(ty, value)?),
            Kind::Float => self.out.extend(self.float::<f32>(value)?.to_le_bytes()),
            Kind::Double => self.out.extend(self.float::<f64>(value)?.to_le_bytes()),
            Kind::String => self.bytes(value.as_str()?.as_bytes()),
            Kind::Enum(it) => self.count(*it.positions.get(value.as_str()?)?),
            Kind::Bytes if self.is_raw => self.out = self.binary(ty, value)?,
            Kind::Bytes => self.bytes(&self.binary(ty, value)?),
            Kind::Fixed(size) => {
                self.out.extend(self.binary(ty, value).filter(|bytes| bytes.len() == *size)?);
            }
            _ => return None,
        }
        Some(())
    }

    /// Whether the type `id` is a float or a double that would lose digits of `value`.
    fn rounds(&self, id: Id, value: &Value) -> bool {
        match (self.types.kind(id), self.rounded, value) {
            (Kind::Float, Some(it), Value::Number(number)) => !it.survives::<f32>(number),
            (Kind::Double, Some(it), Value::Number(number)) => !it.survives::<f64>(number),
            _ => false,
        }
    }

    /// Converts a JSON number to a finite float. NaN and the infinities have to be given as strings.
    fn float<T: Float>(&self, value: &Value) -> Option<T> {
        match (value, self.rounded.filter(|_| !self.is_default)) {
            (Value::Number(number), Some(rounded)) => rounded.nearest(number),
            (Value::Number(number), None) => {
                number.to_string().parse().ok().filter(|it: &T| (*it).into().is_finite())
            }
            _ => value.as_str().filter(|it| NOT_FINITE.contains(it))?.parse().ok(),
        }
    }

    /// The integer for a JSON number, or for the text of a logical date or time. `None` if parsing has rounded the number.
    fn whole(&self, ty: &Type, value: &Value) -> Option<i64> {
        match value {
            Value::String(text) => ty.logical?.time_number(text),
            Value::Number(number) if self.rounded.is_some_and(|it| it.has(number)) => None,
            _ => integer(value)?.try_into().ok(),
        }
    }

    /// The bytes for a value of the type `bytes` or `fixed`: from a default's characters, a decimal, a UUID or base64.
    fn binary(&self, ty: &Type, value: &Value) -> Option<Vec<u8>> {
        match ty.logical {
            _ if self.is_default => value.as_str()?.chars().map(|it| it.try_into().ok()).collect(),
            Some(Logical::Decimal(decimal)) => {
                let bytes = match value {
                    Value::Number(number) => decimal.bytes(&match self.rounded {
                        Some(rounded) => rounded.text_of(number)?,
                        None => number.to_string(),
                    })?,
                    _ => decimal.bytes(value.as_str()?)?,
                };
                match ty.kind {
                    Kind::Fixed(size) if size <= DECODED_BYTES_MAX => widened(&bytes, size),
                    _ => Some(bytes),
                }
            }
            Some(Logical::Uuid) => uuid_bytes(value.as_str()?),
            _ => STANDARD_PAD_INDIFFERENT.decode(value.as_str()?).ok(),
        }
    }

    /// Describes the values that a type accepts, for an error message.
    fn wanted(&self, ty: &Type) -> String {
        match (&ty.kind, ty.logical) {
            (_, _) if self.is_default => format!("a default that fits {}", ty.described()),
            (_, Some(logical)) => logical.described(),
            (Kind::Enum(it), _) => format!("one of {}", listed(&it.symbols)),
            (Kind::Float | Kind::Double, _) => format!("a number that fits {}", ty.described()),
            (Kind::Bytes, _) => "bytes in base64".to_owned(),
            (Kind::Fixed(size), _) => format!("{size} bytes in base64"),
            _ => ty.described(),
        }
    }

    fn long(&mut self, number: i64) {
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

    fn count(&mut self, count: usize) {
        self.long(count.try_into().unwrap_or(i64::MAX));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.out.extend(bytes);
    }
}

fn only_entry(value: &Value) -> Option<(&String, &Value)> {
    value.as_object().filter(|it| it.len() == 1)?.iter().next()
}

/// Whether the decoder prints exactly `text` for a value of this logical type. The encoder also accepts other spellings, such as
/// another scale of a decimal.
fn prints_as(logical: Logical, text: &str) -> bool {
    let printed = match logical {
        // Ranking has no budget, so it does not read a long text for each branch.
        _ if text.len() > 64 => None,
        Logical::Decimal(it) => it.bytes(text).and_then(|bytes| it.text(&bytes)),
        _ => logical.time_number(text).and_then(|it| logical.time_text(it)),
    };
    printed.is_some_and(|it| it == text)
}

/// How well a union's branch suits an unwrapped value: lower is better, and the lowest ranks keep the value as it is. `None` if the
/// branch cannot take it.
fn rank(branch: &Type, value: &Value) -> Option<u8> {
    let is_logical = branch.logical.is_some();
    Some(match (&branch.kind, value) {
        (Kind::Null, Value::Null)
        | (Kind::Boolean, Value::Bool(_))
        | (Kind::Array(_), Value::Array(_))
        | (Kind::Enum(_), Value::String(_)) => 0,
        (Kind::Record(record), Value::Object(object)) if record.fields.len() == object.len() => 0,
        (Kind::Map(_), Value::Object(_)) | (Kind::String, Value::String(_)) => 1,
        (Kind::Record(_), Value::Object(_)) => 2,
        (Kind::Int | Kind::Long, Value::Number(number)) if !number.is_f64() => is_logical.into(),
        (Kind::Double, Value::Number(_)) => 2,
        (Kind::Float, Value::Number(_)) => 3,
        (Kind::Int | Kind::Long, Value::Number(_)) => 4,
        (Kind::Bytes | Kind::Fixed(_), Value::Number(_)) if is_logical => 4,
        (_, Value::String(text)) if branch.logical.is_some_and(|it| prints_as(it, text)) => 2,
        (Kind::Int | Kind::Long, Value::String(_)) if is_logical => 3,
        (Kind::Float | Kind::Double, Value::String(text))
            if NOT_FINITE.contains(&text.as_str()) =>
        {
            2
        }
        (Kind::Bytes | Kind::Fixed(_), Value::String(_)) => 4 - u8::from(is_logical),
        _ => return None,
    })
}
