//! Tables of named values, and arrays.

use std::borrow::Cow;

use crate::reader::{Malformed, Reader, put_long_string, put_short_string};

/// The deepest nesting of tables and arrays. It is limited because the check recurses.
const DEPTH_MAX: usize = 32;

/// One value.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// No value.
    Void,
    /// True or false.
    Bool(bool),
    /// An integer, and the AMQP type tag for its width. [`Value::long`] makes the widest.
    Integer(i64, u8),
    /// A floating-point number of 32 bits.
    Float(f32),
    /// A floating-point number of 64 bits.
    Double(f64),
    /// The number of decimal places, and the digits.
    Decimal(u8, u32),
    /// Seconds since 1970.
    Time(u64),
    /// A string. It need not be UTF-8.
    Text(&'a [u8]),
    /// Bytes.
    Bytes(&'a [u8]),
    /// Values.
    Array(Array<'a>),
    /// Named values.
    Table(Table<'a>),
}

/// Named values, in order. Names may repeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table<'a>(&'a [u8]);

/// Values, in order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Array<'a>(&'a [u8]);

/// A table or an array that is being written.
#[derive(Clone, Debug, Default)]
pub struct TableBuilder(Vec<u8>);

impl<'a> Value<'a> {
    /// A number of 64 bits.
    #[must_use]
    pub fn long(number: i64) -> Value<'a> {
        Value::Integer(number, b'l')
    }

    /// A string.
    #[must_use]
    pub fn text(text: &'a str) -> Value<'a> {
        Value::Text(text.as_bytes())
    }

    /// The number, whatever its width.
    #[must_use]
    pub fn as_integer(self) -> Option<i64> {
        if let Value::Integer(number, _) = self {
            Some(number)
        } else {
            None
        }
    }

    /// The string, if it is UTF-8.
    #[must_use]
    pub fn as_text(self) -> Option<&'a str> {
        if let Value::Text(text) = self {
            str::from_utf8(text).ok()
        } else {
            None
        }
    }

    /// The values of an array. Any other value has none.
    #[must_use]
    pub fn items(self) -> Array<'a> {
        if let Value::Array(array) = self {
            array
        } else {
            Array::default()
        }
    }

    /// Converts an AMQP field value to bytes, for a protocol whose headers have no types. Numbers
    /// and booleans become text. Returns `None` for an array, a table or void.
    #[must_use]
    pub fn to_untyped_bytes(self) -> Option<Cow<'a, [u8]>> {
        let text = match self {
            Value::Text(bytes) | Value::Bytes(bytes) => return Some(bytes.into()),
            Value::Void | Value::Array(_) | Value::Table(_) => return None,
            Value::Bool(value) => value.to_string(),
            Value::Integer(value, _) => value.to_string(),
            Value::Float(value) => value.to_string(),
            Value::Double(value) => value.to_string(),
            Value::Decimal(scale, value) => {
                (f64::from(value) / 10_f64.powi(scale.into())).to_string()
            }
            Value::Time(value) => value.to_string(),
        };
        Some(text.into_bytes().into())
    }

    /// RabbitMQ's name for the type of this AMQP field value.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            Value::Void => "void",
            Value::Bool(_) => "bool",
            Value::Integer(_, b'b') => "byte",
            Value::Integer(_, b'B') => "unsignedbyte",
            Value::Integer(_, b's') => "short",
            Value::Integer(_, b'u') => "unsignedshort",
            Value::Integer(_, b'I') => "signedint",
            Value::Integer(_, b'i') => "unsignedint",
            Value::Integer(..) => "long",
            Value::Float(_) => "float",
            Value::Double(_) => "double",
            Value::Decimal(..) => "decimal",
            Value::Time(_) => "timestamp",
            Value::Text(_) => "longstr",
            Value::Bytes(_) => "binary",
            Value::Array(_) => "array",
            Value::Table(_) => "table",
        }
    }

    /// Reads an AMQP 0-9-1 field value: a one-byte type tag, as RabbitMQ defines them, and the
    /// value. Does not check the content of arrays and tables.
    fn read(reader: &mut Reader<'a>) -> Result<Value<'a>, Malformed> {
        let tag = reader.u8()?;
        let integer = |number: i64| Value::Integer(number, tag);
        Ok(match tag {
            b'V' => Value::Void,
            b't' => Value::Bool(reader.u8()? != 0),
            b'b' => integer(reader.u8()?.cast_signed().into()),
            b'B' => integer(reader.u8()?.into()),
            b's' => integer(reader.u16()?.cast_signed().into()),
            b'u' => integer(reader.u16()?.into()),
            b'I' => integer(reader.u32()?.cast_signed().into()),
            b'i' => integer(reader.u32()?.into()),
            b'l' | b'L' => integer(reader.u64()?.cast_signed()),
            b'f' => Value::Float(f32::from_bits(reader.u32()?)),
            b'd' => Value::Double(f64::from_bits(reader.u64()?)),
            b'D' => Value::Decimal(reader.u8()?, reader.u32()?),
            b'T' => Value::Time(reader.u64()?),
            b'S' => Value::Text(reader.long_string()?),
            b'x' => Value::Bytes(reader.long_string()?),
            b'A' => Value::Array(Array(reader.long_string()?)),
            b'F' => Value::Table(Table(reader.long_string()?)),
            _ => return Err(Malformed("a field has an unknown type")),
        })
    }

    /// Checks that the content of an AMQP field array or table is well-formed, and nested at most
    /// `depth` deep. Other values always pass.
    fn validate(self, depth: usize) -> Result<(), Malformed> {
        let (mut reader, has_names) = match self {
            Value::Array(Array(bytes)) => (Reader(bytes), false),
            Value::Table(Table(bytes)) => (Reader(bytes), true),
            _ => return Ok(()),
        };
        let depth = depth
            .checked_sub(1)
            .ok_or(Malformed("a table is nested more than 32 deep"))?;

        while !reader.0.is_empty() {
            if has_names {
                reader.short_string()?;
            }
            Value::read(&mut reader)?.validate(depth)?;
        }
        Ok(())
    }

    /// Appends an AMQP 0-9-1 field value to `out`: its one-byte type tag, and the encoded value.
    fn write(self, out: &mut Vec<u8>) {
        let mut put = |tag: u8, bytes: &[u8]| {
            out.push(tag);
            match tag {
                // Strings, byte arrays, arrays and tables have a length prefix.
                b'S' | b'x' | b'A' | b'F' => put_long_string(out, bytes),
                _ => out.extend_from_slice(bytes),
            }
        };
        match self {
            Value::Void => put(b'V', &[]),
            Value::Bool(value) => put(b't', &[value.into()]),
            Value::Integer(value, tag @ (b'b' | b'B')) => put(tag, &value.to_be_bytes()[7..]),
            Value::Integer(value, tag @ (b's' | b'u')) => put(tag, &value.to_be_bytes()[6..]),
            Value::Integer(value, tag @ (b'I' | b'i')) => put(tag, &value.to_be_bytes()[4..]),
            Value::Integer(value, _) => put(b'l', &value.to_be_bytes()),
            Value::Float(value) => put(b'f', &value.to_be_bytes()),
            Value::Double(value) => put(b'd', &value.to_be_bytes()),
            Value::Decimal(scale, value) => {
                put(b'D', &[&[scale][..], &value.to_be_bytes()].concat());
            }
            Value::Time(value) => put(b'T', &value.to_be_bytes()),
            Value::Text(value) => put(b'S', value),
            Value::Bytes(value) => put(b'x', value),
            Value::Array(value) => put(b'A', value.0),
            Value::Table(value) => put(b'F', value.0),
        }
    }
}

/// Clients choose any width for a number, so the width does not count.
impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Value::Void, Value::Void) => true,
            (Value::Bool(left), Value::Bool(other)) => left == other,
            (Value::Integer(left, _), Value::Integer(other, _)) => left == other,
            (Value::Float(left), Value::Float(other)) => left.to_bits() == other.to_bits(),
            (Value::Double(left), Value::Double(other)) => left.to_bits() == other.to_bits(),
            (Value::Decimal(a, b), Value::Decimal(c, d)) => (a, b) == (c, d),
            (Value::Time(left), Value::Time(other)) => left == other,
            (Value::Text(left) | Value::Bytes(left), Value::Text(other) | Value::Bytes(other)) => {
                left == other
            }
            (Value::Array(left), Value::Array(other)) => left.eq(other),
            (Value::Table(left), Value::Table(other)) => Iterator::eq(left, other),
            _ => false,
        }
    }
}

impl<'a> Table<'a> {
    /// Checks the entries of a table, without the length before them.
    pub fn parse(bytes: &'a [u8]) -> Result<Table<'a>, Malformed> {
        Value::Table(Table(bytes))
            .validate(DEPTH_MAX)
            .map(|()| Table(bytes))
    }

    /// Reads a table with its length.
    pub fn read(reader: &mut Reader<'a>) -> Result<Table<'a>, Malformed> {
        Table::parse(reader.long_string()?)
    }

    /// The entries as they are encoded.
    #[must_use]
    pub fn encoded(self) -> &'a [u8] {
        self.0
    }

    /// The first value with this name.
    #[must_use]
    pub fn get(mut self, name: &str) -> Option<Value<'a>> {
        self.find(|(key, _)| *key == name.as_bytes())
            .map(|(_, value)| value)
    }

    /// Encodes this AMQP field table in a canonical form, so that tables which mean the same have
    /// equal bytes. Entries are sorted by name, only the first of each name stays, and integers get
    /// 64 bits.
    #[must_use]
    pub fn normalized(self) -> Vec<u8> {
        let mut entries: Vec<_> = self.collect();
        let mut table = TableBuilder::default();
        entries.sort_by_key(|(name, _)| *name);
        entries.dedup_by_key(|(name, _)| *name);
        for (name, value) in entries {
            table.put(name, value.as_integer().map_or(value, Value::long));
        }
        table.0
    }
}

impl<'a> Iterator for Table<'a> {
    type Item = (&'a [u8], Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = Reader(self.0);
        let entry = (reader.short_string().ok()?, Value::read(&mut reader).ok()?);
        self.0 = reader.0;
        Some(entry)
    }
}

impl<'a> Iterator for Array<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let mut reader = Reader(self.0);
        let value = Value::read(&mut reader).ok()?;
        self.0 = reader.0;
        Some(value)
    }
}

impl TableBuilder {
    /// Adds an entry of a table. Only 255 bytes of its name count.
    pub fn put(&mut self, name: impl AsRef<[u8]>, value: Value<'_>) -> &mut TableBuilder {
        put_short_string(&mut self.0, name.as_ref());
        self.push(value)
    }

    /// Adds a value of an array.
    pub fn push(&mut self, value: Value<'_>) -> &mut TableBuilder {
        value.write(&mut self.0);
        self
    }

    /// What was added with [`TableBuilder::put`].
    #[must_use]
    pub fn table(&self) -> Table<'_> {
        Table(&self.0)
    }

    /// What was added with [`TableBuilder::push`].
    #[must_use]
    pub fn array(&self) -> Value<'_> {
        Value::Array(Array(&self.0))
    }
}

impl<'a> FromIterator<(&'a [u8], Value<'a>)> for TableBuilder {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], Value<'a>)>>(entries: I) -> TableBuilder {
        let mut table = TableBuilder::default();
        entries
            .into_iter()
            .for_each(|(name, value)| _ = table.put(name, value));
        table
    }
}
