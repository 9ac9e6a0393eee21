//! From Avro's binary form to JSON for people: bytes are base64, and logical types are text.
//!
//! A union is unwrapped if its value shows the branch.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::encode::Encoder;
use super::logical::uuid_text;
use super::schema::Schema;
use super::types::{Enum, Id, Kind, Logical, Record, Type, Types};
use crate::limits::{BYTES_PER_VALUE, DEPTH_MAX, values_max};
use crate::outcomes::Misfit;
use crate::values::too_deep;

pub(super) struct Decoder<'a> {
    pub(super) types: &'a Types,
    /// Tells which branch a value would take.
    encoder: Encoder<'a>,
    rest: &'a [u8],
    is_raw: bool,
    values: usize,
    values_max: usize,
    /// The text that came from the schema and not from the payload.
    text_bytes: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(schema: &'a Schema, payload: &'a [u8]) -> Decoder<'a> {
        let is_raw = schema.is_raw();
        Decoder {
            types: &schema.types,
            encoder: Encoder::new(schema),
            rest: payload,
            is_raw,
            values: 0,
            values_max: values_max(payload.len()),
            text_bytes: 0,
        }
    }

    /// Fails if bytes are left over. Avro has no tags, so they are often the only sign of a wrong schema.
    pub(super) fn finish(self) -> Result<(), Misfit> {
        match self.rest.len() {
            0 => Ok(()),
            len => Err(Misfit::at("", format!("the payload has {len} bytes after its value"))),
        }
    }

    pub(super) fn value(&mut self, id: Id, depth: usize) -> Result<Value, Misfit> {
        let it = self.branch(id)?;
        self.of_branch(id, it, depth)
    }

    /// Decodes a value of the type `id`, for which [`Decoder::branch`] has returned `branch`. Wraps a union's value in an object with
    /// the branch's name if it would otherwise be encoded as another branch.
    pub(super) fn of_branch(
        &mut self,
        id: Id,
        branch: &'a Type,
        depth: usize,
    ) -> Result<Value, Misfit> {
        let types = self.types;
        let value = self.of_type(branch, depth)?;
        let Kind::Union(branches) = types.kind(id) else { return Ok(value) };
        let is_optional =
            branches.len() == 2 && branches.iter().any(|it| matches!(types.kind(*it), Kind::Null));
        let branch_id = || branches.iter().find(|id| std::ptr::eq(types.get(**id), branch));

        if is_optional
            || !branch_id()
                .is_some_and(|id| self.encoder.needs_wrapper(branches, *id, &value, depth))
        {
            return Ok(value);
        }

        self.count(branch.full_name())?;
        Ok(Value::Object(Map::from_iter([(branch.full_name().to_owned(), value)])))
    }

    /// The type of the next value. For a union, this reads the number of the branch.
    pub(super) fn branch(&mut self, id: Id) -> Result<&'a Type, Misfit> {
        let it = self.types.get(id);
        let Kind::Union(branches) = &it.kind else { return Ok(it) };
        Ok(self.types.get(*self.one_of(branches, "the union has no branch")?))
    }

    /// Decodes a value of a type that is not a union, within the limits on depth and on the number of values.
    pub(super) fn of_type(&mut self, ty: &'a Type, depth: usize) -> Result<Value, Misfit> {
        self.values += 1;
        if self.values > self.values_max {
            return Err(Misfit::at(
                "",
                format!("it decodes to more than {} values", self.values_max),
            ));
        }

        if depth >= DEPTH_MAX && ty.kind.has_parts() {
            return Err(Misfit::at("", too_deep()));
        }

        match &ty.kind {
            Kind::Array(items) => self.array(*items, depth + 1),
            Kind::Map(values) => self.map(*values, depth + 1),
            Kind::Record(record) => self.record(record, depth + 1),
            _ => self.scalar(ty),
        }
    }

    /// Decodes a value without nested values to JSON. Times, decimals and UUIDs become text, and other bytes become Base64.
    fn scalar(&mut self, ty: &'a Type) -> Result<Value, Misfit> {
        Ok(match &ty.kind {
            Kind::Boolean => self.boolean()?.into(),
            Kind::Int | Kind::Long => {
                let number =
                    if let Kind::Int = ty.kind { self.int()?.into() } else { self.long()? };
                let text = ty.logical.and_then(|logical| logical.time_text(number));
                text.map_or(number.into(), Value::String)
            }
            // Converting through text keeps 0.1 from becoming 0.10000000149011612.
            Kind::Float => float(self.float()?.to_string().parse().unwrap_or(f64::NAN)),
            Kind::Double => float(self.double()?),
            Kind::String => self.string()?.into(),
            Kind::Enum(it) => self.symbol(it)?.into(),
            Kind::Bytes | Kind::Fixed(_) => match (self.bytes(&ty.kind)?, ty.logical) {
                (bytes, Some(Logical::Decimal(decimal))) => {
                    let text = decimal.text(bytes);
                    let text =
                        text.ok_or_else(|| Misfit::at("", "the decimal has too many digits"))?;
                    self.count(&text)?;
                    text.into()
                }
                (bytes, Some(Logical::Uuid)) => uuid_text(bytes).into(),
                (bytes, _) => STANDARD.encode(bytes).into(),
            },
            _ => Value::Null,
        })
    }

    fn record(&mut self, record: &'a Record, depth: usize) -> Result<Value, Misfit> {
        // Records are many and often small, and a map would otherwise start with spare room.
        let mut object = Map::with_capacity(record.fields.len().min(16));
        for field in &record.fields {
            self.count(&field.name)?;
            let value = self.value(field.id, depth).map_err(|it| it.in_field(&field.name))?;
            object.insert(field.name.clone(), value);
        }
        Ok(Value::Object(object))
    }

    fn array(&mut self, id: Id, depth: usize) -> Result<Value, Misfit> {
        let mut items = Vec::new();
        while let count @ 1.. = self.block()? {
            for _ in 0..count {
                items.push(self.value(id, depth).map_err(|it| it.in_item(items.len()))?);
            }
        }
        Ok(Value::Array(items))
    }

    fn map(&mut self, id: Id, depth: usize) -> Result<Value, Misfit> {
        let mut object = Map::new();
        while let count @ 1.. = self.block()? {
            for _ in 0..count {
                let key = self.string()?;
                object
                    .insert(key.to_owned(), self.value(id, depth).map_err(|it| it.in_field(key))?);
            }
        }
        Ok(Value::Object(object))
    }

    /// The count of the next block's items. After a negative count comes the block's size in bytes.
    fn block(&mut self) -> Result<u64, Misfit> {
        let count = self.long()?;
        if count < 0 {
            self.long()?;
        }
        Ok(count.unsigned_abs())
    }

    /// Counts text that comes from the schema towards the limit of the decoded size, so that a small payload cannot expand without
    /// bound.
    fn count(&mut self, text: &str) -> Result<(), Misfit> {
        self.text_bytes += text.len();
        let bytes_max = self.values_max * BYTES_PER_VALUE;
        if self.text_bytes > bytes_max {
            return Err(Misfit::at("", format!("it decodes to more than {bytes_max} bytes")));
        }
        Ok(())
    }

    /// Reads an index, and returns that item of `list`. `lack` begins the error for an index out of range.
    fn one_of<T>(&mut self, list: &'a [T], lack: &str) -> Result<&'a T, Misfit> {
        let number = self.long()?;
        let found = usize::try_from(number).ok().and_then(|it| list.get(it));
        found.ok_or_else(|| Misfit::at("", format!("{lack} number {number}")))
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Misfit> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(ended)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn boolean(&mut self) -> Result<bool, Misfit> {
        match self.take()? {
            [byte @ 2..=255] => Err(Misfit::at("", format!("the byte {byte} is no boolean"))),
            [byte] => Ok(byte == 1),
        }
    }

    /// Reads an Avro `long`, which is a zigzag varint.
    pub(super) fn long(&mut self) -> Result<i64, Misfit> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take()?;
            if shift == 63 && byte > 1 {
                break;
            }
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(Misfit::at("", "a number has more than 64 bits"))
    }

    pub(super) fn int(&mut self) -> Result<i32, Misfit> {
        let number = self.long()?;
        i32::try_from(number).map_err(|_| Misfit::at("", format!("{number} does not fit an int")))
    }

    pub(super) fn float(&mut self) -> Result<f32, Misfit> {
        self.take().map(f32::from_le_bytes)
    }

    pub(super) fn double(&mut self) -> Result<f64, Misfit> {
        self.take().map(f64::from_le_bytes)
    }

    pub(super) fn bytes(&mut self, kind: &Kind) -> Result<&'a [u8], Misfit> {
        let len = match kind {
            Kind::Fixed(size) => *size,
            _ if self.is_raw => self.rest.len(),
            _ => {
                usize::try_from(self.long()?).map_err(|_| Misfit::at("", "a length is negative"))?
            }
        };
        self.rest.split_off(..len).ok_or_else(ended)
    }

    pub(super) fn string(&mut self) -> Result<&'a str, Misfit> {
        let bytes = self.bytes(&Kind::String)?;
        str::from_utf8(bytes).map_err(|_| Misfit::at("", "the string is not UTF-8"))
    }

    pub(super) fn symbol(&mut self, it: &'a Enum) -> Result<&'a str, Misfit> {
        let symbol = self.one_of(&it.symbols, "the enum has no symbol")?;
        self.count(symbol).map(|()| symbol.as_str())
    }
}

fn ended() -> Misfit {
    Misfit::at("", "the payload ends too early")
}

fn float(number: f64) -> Value {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ => number.into(),
    }
}
