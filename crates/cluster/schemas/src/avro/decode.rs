//! From Avro's binary form to JSON for people: bytes are base64, and logical types are text.
//!
//! A union is unwrapped if its value shows the branch.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::encode::Encoder;
use super::logical::format_uuid;
use super::schema::Schema;
use super::types::{Enum, LogicalType, Record, Type, TypeId, TypeKind, Types};
use crate::limits::{BYTES_PER_VALUE, DEPTH_MAX, values_max};
use crate::outcomes::ValidationError;
use crate::values::too_deep_message;

pub(super) struct Decoder<'a> {
    pub(super) types: &'a Types,
    /// Tells which branch a value would take.
    encoder: Encoder<'a>,
    rest: &'a [u8],
    is_top_level_bytes: bool,
    value_count: usize,
    values_max: usize,
    /// The text that came from the schema and not from the payload.
    schema_text_bytes: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(schema: &'a Schema, payload: &'a [u8]) -> Decoder<'a> {
        let is_top_level_bytes = schema.is_top_level_bytes();
        Decoder {
            types: &schema.types,
            encoder: Encoder::new(schema),
            rest: payload,
            is_top_level_bytes,
            value_count: 0,
            values_max: values_max(payload.len()),
            schema_text_bytes: 0,
        }
    }

    /// Fails if bytes are left over. Avro has no tags, so they are often the only sign of a wrong
    /// schema.
    pub(super) fn finish(self) -> Result<(), ValidationError> {
        match self.rest.len() {
            0 => Ok(()),
            len => Err(ValidationError::at_path(
                "",
                format!("the payload has {len} bytes after its value"),
            )),
        }
    }

    pub(super) fn decode_value(
        &mut self,
        id: TypeId,
        depth: usize,
    ) -> Result<Value, ValidationError> {
        let branch = self.read_branch(id)?;
        self.decode_branch(id, branch, depth)
    }

    /// Decodes an Avro value of the type `id` to JSON. If that type is a union,
    /// [`Decoder::read_branch`] has already read its index, and `branch` is the chosen type.
    ///
    /// A union's value is normally bare. It is wrapped, as in `{"int": 1}`, if the encoder would
    /// otherwise pick another branch for it.
    pub(super) fn decode_branch(
        &mut self,
        id: TypeId,
        branch: &'a Type,
        depth: usize,
    ) -> Result<Value, ValidationError> {
        let types = self.types;
        let value = self.decode_non_union(branch, depth)?;
        let TypeKind::Union(branches) = types.kind(id) else {
            return Ok(value);
        };
        let is_optional = branches.len() == 2
            && branches
                .iter()
                .any(|id| matches!(types.kind(*id), TypeKind::Null));
        let branch_id = || {
            branches
                .iter()
                .find(|id| std::ptr::eq(types.get(**id), branch))
        };

        // A union of null and one other type is never ambiguous.
        if is_optional
            || !branch_id()
                .is_some_and(|id| self.encoder.needs_wrapper(branches, *id, &value, depth))
        {
            return Ok(value);
        }

        // The wrapper's key is not in the payload, but counts towards the limit on the decoded
        // size.
        self.charge_schema_text(branch.full_name())?;
        Ok(Value::Object(Map::from_iter([(
            branch.full_name().to_owned(),
            value,
        )])))
    }

    /// The type of the next value. For a union, this reads the number of the branch.
    pub(super) fn read_branch(&mut self, id: TypeId) -> Result<&'a Type, ValidationError> {
        let ty = self.types.get(id);
        let TypeKind::Union(branches) = &ty.kind else {
            return Ok(ty);
        };
        Ok(self
            .types
            .get(*self.read_indexed(branches, "the union has no branch")?))
    }

    /// Decodes a value of a type that is not a union, within the limits on depth and on the number
    /// of values.
    pub(super) fn decode_non_union(
        &mut self,
        ty: &'a Type,
        depth: usize,
    ) -> Result<Value, ValidationError> {
        self.value_count += 1;
        if self.value_count > self.values_max {
            return Err(ValidationError::at_path(
                "",
                format!("it decodes to more than {} values", self.values_max),
            ));
        }

        if depth >= DEPTH_MAX && ty.kind.is_composite() {
            return Err(ValidationError::at_path("", too_deep_message()));
        }

        match &ty.kind {
            TypeKind::Array(items) => self.decode_array(*items, depth + 1),
            TypeKind::Map(values) => self.decode_map(*values, depth + 1),
            TypeKind::Record(record) => self.decode_record(record, depth + 1),
            _ => self.decode_scalar(ty),
        }
    }

    /// Decodes a value without nested values to JSON. Times, decimals and UUIDs become text, and
    /// other bytes become Base64.
    fn decode_scalar(&mut self, ty: &'a Type) -> Result<Value, ValidationError> {
        Ok(match &ty.kind {
            TypeKind::Boolean => self.read_boolean()?.into(),
            TypeKind::Int | TypeKind::Long => {
                let number = if let TypeKind::Int = ty.kind {
                    self.read_int()?.into()
                } else {
                    self.read_long()?
                };
                let text = ty.logical.and_then(|logical| logical.format_time(number));
                text.map_or(number.into(), Value::String)
            }
            // Converting through text keeps 0.1 from becoming 0.10000000149011612.
            TypeKind::Float => {
                float_to_json(self.read_float()?.to_string().parse().unwrap_or(f64::NAN))
            }
            TypeKind::Double => float_to_json(self.read_double()?),
            TypeKind::String => self.read_string()?.into(),
            TypeKind::Enum(definition) => self.read_symbol(definition)?.into(),
            TypeKind::Bytes | TypeKind::Fixed(_) => {
                match (self.read_bytes(&ty.kind)?, ty.logical) {
                    (bytes, Some(LogicalType::Decimal(decimal))) => {
                        let text = decimal.format(bytes);
                        let text = text.ok_or_else(|| {
                            ValidationError::at_path("", "the decimal has too many digits")
                        })?;
                        self.charge_schema_text(&text)?;
                        text.into()
                    }
                    (bytes, Some(LogicalType::Uuid)) => format_uuid(bytes).into(),
                    (bytes, _) => STANDARD.encode(bytes).into(),
                }
            }
            _ => Value::Null,
        })
    }

    fn decode_record(
        &mut self,
        record: &'a Record,
        depth: usize,
    ) -> Result<Value, ValidationError> {
        // Most records are small, and get their exact capacity. The map of a large one grows as its
        // fields are decoded.
        let mut object = Map::with_capacity(record.fields.len().min(16));
        for field in &record.fields {
            // Field names are not in the payload, but count towards the limit on the decoded size.
            self.charge_schema_text(&field.name)?;
            let value = self
                .decode_value(field.type_id, depth)
                .map_err(|error| error.in_field(&field.name))?;
            object.insert(field.name.clone(), value);
        }
        Ok(Value::Object(object))
    }

    /// Decodes an Avro array with items of the type `item_type`. It is a series of blocks that ends
    /// with an empty one.
    fn decode_array(&mut self, item_type: TypeId, depth: usize) -> Result<Value, ValidationError> {
        let mut items = Vec::new();
        while let count @ 1.. = self.read_block_count()? {
            for _ in 0..count {
                items.push(
                    self.decode_value(item_type, depth)
                        .map_err(|error| error.in_item(items.len()))?,
                );
            }
        }
        Ok(Value::Array(items))
    }

    /// Decodes an Avro map with values of the type `value_type`. It is a series of blocks that ends
    /// with an empty one.
    fn decode_map(&mut self, value_type: TypeId, depth: usize) -> Result<Value, ValidationError> {
        let mut object = Map::new();
        while let count @ 1.. = self.read_block_count()? {
            for _ in 0..count {
                let key = self.read_string()?;
                object.insert(
                    key.to_owned(),
                    self.decode_value(value_type, depth)
                        .map_err(|error| error.in_field(key))?,
                );
            }
        }
        Ok(Value::Object(object))
    }

    /// The count of the next block's items. After a negative count comes the block's size in bytes.
    fn read_block_count(&mut self) -> Result<u64, ValidationError> {
        let count = self.read_long()?;
        if count < 0 {
            self.read_long()?;
        }
        Ok(count.unsigned_abs())
    }

    /// Counts text that comes from the schema towards the limit of the decoded size, so that a
    /// small payload cannot expand without bound.
    fn charge_schema_text(&mut self, text: &str) -> Result<(), ValidationError> {
        self.schema_text_bytes += text.len();
        let bytes_max = self.values_max * BYTES_PER_VALUE;
        if self.schema_text_bytes > bytes_max {
            return Err(ValidationError::at_path(
                "",
                format!("it decodes to more than {bytes_max} bytes"),
            ));
        }
        Ok(())
    }

    /// Reads an index, and returns that item of `list`. `error_prefix` begins the error for an
    /// index out of range.
    fn read_indexed<T>(
        &mut self,
        list: &'a [T],
        error_prefix: &str,
    ) -> Result<&'a T, ValidationError> {
        let number = self.read_long()?;
        let item = usize::try_from(number)
            .ok()
            .and_then(|index| list.get(index));
        item.ok_or_else(|| ValidationError::at_path("", format!("{error_prefix} number {number}")))
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], ValidationError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(truncated_error)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn read_boolean(&mut self) -> Result<bool, ValidationError> {
        match self.take()? {
            [byte @ 2..=255] => Err(ValidationError::at_path(
                "",
                format!("the byte {byte} is no boolean"),
            )),
            [byte] => Ok(byte == 1),
        }
    }

    /// Reads an Avro `long`, which is a zigzag varint.
    pub(super) fn read_long(&mut self) -> Result<i64, ValidationError> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take()?;
            // The tenth byte may only carry the 64th bit.
            if shift == 63 && byte > 1 {
                break;
            }
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(ValidationError::at_path(
            "",
            "a number has more than 64 bits",
        ))
    }

    pub(super) fn read_int(&mut self) -> Result<i32, ValidationError> {
        let number = self.read_long()?;
        i32::try_from(number)
            .map_err(|_| ValidationError::at_path("", format!("{number} does not fit an int")))
    }

    pub(super) fn read_float(&mut self) -> Result<f32, ValidationError> {
        self.take().map(f32::from_le_bytes)
    }

    pub(super) fn read_double(&mut self) -> Result<f64, ValidationError> {
        self.take().map(f64::from_le_bytes)
    }

    /// Reads the bytes of a `fixed`, `bytes` or `string` value.
    pub(super) fn read_bytes(&mut self, kind: &TypeKind) -> Result<&'a [u8], ValidationError> {
        let len = match kind {
            TypeKind::Fixed(size) => *size,
            // In Confluent's framing, a top-level `bytes` has no length in front.
            _ if self.is_top_level_bytes => self.rest.len(),
            _ => usize::try_from(self.read_long()?)
                .map_err(|_| ValidationError::at_path("", "a length is negative"))?,
        };
        self.rest.split_off(..len).ok_or_else(truncated_error)
    }

    pub(super) fn read_string(&mut self) -> Result<&'a str, ValidationError> {
        let bytes = self.read_bytes(&TypeKind::String)?;
        str::from_utf8(bytes).map_err(|_| ValidationError::at_path("", "the string is not UTF-8"))
    }

    pub(super) fn read_symbol(&mut self, definition: &'a Enum) -> Result<&'a str, ValidationError> {
        let symbol = self.read_indexed(&definition.symbols, "the enum has no symbol")?;
        self.charge_schema_text(symbol).map(|()| symbol.as_str())
    }
}

fn truncated_error() -> ValidationError {
    ValidationError::at_path("", "the payload ends too early")
}

fn float_to_json(number: f64) -> Value {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ => number.into(),
    }
}
